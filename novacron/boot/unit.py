"""The engine's state for a component (:class:`Unit`) and for one run (:class:`Invocation`)."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio

from novacron.boot.events import describe_error
from novacron.boot.registry import ComponentDefinition
from novacron.component import (
    ComponentState,
    ComponentStatus,
    Health,
    HealthDepth,
    HealthState,
    JsonObject,
)
from novacron.errors import BootError, LimitError, NovaCronError, TransientError
from novacron.pacing.retry import Backoff

_log = logging.getLogger("novacron.boot")

_SERVING = (ComponentState.READY, ComponentState.DEGRADED)
UNCHECKED = Health(HealthState.UNKNOWN, "not checked yet")
FORCED_STOP_SECONDS = 1.0  # enough to close a socket or a file, too short to wait for a peer


class StartTimeoutError(BootError, TransientError):
    code = "boot.start_timeout"


class StopTimeoutError(BootError, LimitError):
    code = "boot.stop_timeout"


Start = Callable[[trio.Nursery], Awaitable[None]]
Stop = Callable[[], Awaitable[None]]


class Invocation:
    """One run of a component: *start* under a deadline, its open nursery, and *stop* exactly once.

    *stop* runs even if *start* failed, shielded, limited to *stop_timeout* seconds, and before the
    nursery is cancelled. Afterwards, ``error`` is why the run ended (None if on request),
    ``was_ready`` whether it became ready, and ``stop_error`` any shutdown failure.
    """

    def __init__(self, name: str, start: Start, stop: Stop, stop_timeout: float) -> None:
        self.name = name
        self.was_ready = False
        self.stopping = False
        self.error: BaseException | None = None
        self.stop_error: BaseException | None = None
        self.cancel_reason: Exception | None = None
        self.stop_requested = trio.Event()
        self._start = start
        self._stop = stop
        self._stop_timeout = stop_timeout
        self._start_scope = trio.CancelScope()
        self._stop_scope: trio.CancelScope | None = None

    async def run(self, deadline: float, on_ready: Callable[[], None]) -> None:
        """Start the component by the Trio *deadline* and run it; only cancellation raises."""
        began = trio.current_time()
        self._start_scope.deadline = deadline
        try:
            async with trio.open_nursery() as nursery:
                started = False
                try:
                    with self._start_scope:
                        await self._start(nursery)
                        started = True
                    if started:
                        self.was_ready = True
                        on_ready()
                        await self.stop_requested.wait()
                    else:
                        self.error = self.cancel_reason or StartTimeoutError(
                            f"{self.name} did not start in time",
                            why=f"timed out after {trio.current_time() - began:.3f} s",
                            remedy="check the log for what the component is waiting for, or raise its start timeout",
                            key=f"boot.start_timeout.{self.name}",
                        )
                except Exception as exc:
                    self.error = exc
                finally:
                    await self._shut_down()
                    nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            # The component's tasks failed; re-raise any outside cancellation.
            failures, rest = group.split(Exception)
            if failures is not None and self.error is None:
                self.error = unwrap_group(failures)
            if rest is not None:
                raise rest from None

    async def _shut_down(self) -> None:
        """Run the component's shutdown, shielded and time-limited, and record any error."""
        self.stopping = True
        with trio.CancelScope(
            shield=True, deadline=trio.current_time() + self._stop_timeout
        ) as self._stop_scope:
            try:
                await self._stop()
            except Exception as exc:
                self.stop_error = exc
        if self._stop_scope.cancelled_caught:
            self.stop_error = StopTimeoutError(
                f"{self.name} did not stop in {self._stop_timeout:g} s",
                why="the stop timed out or was forced",
                remedy="check the log for what the component is waiting for",
            )

    def extend(self, deadline: float) -> None:
        """Extend the startup deadline; an earlier *deadline* is ignored."""
        self._start_scope.deadline = max(self._start_scope.deadline, deadline)

    def cancel_start(self, reason: Exception) -> None:
        """Cancel an unfinished startup; *reason* becomes ``error``."""
        self.cancel_reason = self.cancel_reason or reason
        self._start_scope.cancel()

    def fail(self, error: Exception) -> None:
        """Stop a ready component because of an external *error*, such as failed health checks."""
        if self.error is None and not self.stop_requested.is_set():
            self.error = error
        self.stop_requested.set()

    def force(self) -> None:
        """Cancel a running shutdown, and limit a later one to :data:`FORCED_STOP_SECONDS`."""
        if self._stop_scope is not None:
            self._stop_scope.cancel()
        self._stop_timeout = min(self._stop_timeout, FORCED_STOP_SECONDS)


def unwrap_group(error: BaseException) -> BaseException:
    """Return the single exception in nested exception groups, or the group if it has several."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error


class Unit:
    """A component's mutable state (Trio thread only). Times are seconds since process start."""

    # Above 30 attributes, CPython gives each instance a full dictionary.
    __slots__ = (
        "_deep_check_failed",
        "attempts",
        "backoff",
        "component",
        "criticality",
        "eligible",
        "entered",
        "failure",
        "failure_error",
        "fallback",
        "fell_back",
        "health",
        "invocation",
        "lost_at",
        "name",
        "phase",
        "ready",
        "required_by",
        "requires",
        "restorations",
        "restoring",
        "retry_sleep",
        "sleep_scope",
        "start_seconds",
        "started",
        "state",
        "stop_error",
        "stop_requested",
        "stopped",
        "tasks",
        "tries",
        "wanted_by",
        "wants",
    )

    def __init__(self, definition: ComponentDefinition, backoff: Backoff) -> None:
        self.name = definition.name
        self.phase = definition.phase
        self.criticality = definition.criticality
        self.component = definition.component
        self.requires: list[Unit] = []
        self.wants: list[Unit] = []
        self.required_by: list[Unit] = []
        self.wanted_by: list[Unit] = []
        self.backoff = backoff
        self.state = ComponentState.PENDING
        self.invocation: Invocation | None = None
        self.fallback: Invocation | None = None
        self.tasks = 0  # how many tasks are running this component
        self.stop_requested = False
        self.stop_error: BaseException | None = None
        self.sleep_scope: trio.CancelScope | None = None
        self.eligible: float | None = None
        self.started: float | None = None  # in the boot; restarts change neither this nor `ready`
        self.ready: float | None = None
        self.entered = 0.0  # when the latest startup began, during the boot or later
        self.start_seconds: float | None = None
        self.stopped: float | None = None
        self.attempts: list[JsonObject] = []  # of the boot, for the report; later ones are counted
        self.tries = 0
        self.retry_sleep = 0.0
        self.fell_back = False  # whether the component ended the boot on its fallback
        self.restorations = 0
        self.restoring = False
        self.lost_at: float | None = None
        self.failure: JsonObject | None = None
        self.failure_error: BaseException | None = None
        self.health = UNCHECKED  # the most significant result; see record_health
        self._deep_check_failed = False

    @property
    def serving(self) -> bool:
        """Whether the component is running, fully or on its fallback."""
        return self.state in _SERVING

    def set_state(self, state: ComponentState) -> None:
        """Set the component's lifecycle state, and update its ``available`` flag."""
        self.state = state
        self.component.available = state in _SERVING

    def mark_ready(self) -> None:
        """Mark the unit as ready, and discard earlier health results."""
        self._deep_check_failed = False
        self.health = UNCHECKED
        self.set_state(ComponentState.READY)

    def record_health(self, depth: HealthDepth, health: Health) -> None:
        """Store a health result. A healthy shallow check does not override a failed deep check."""
        if not self.serving:
            return
        if depth is not HealthDepth.SHALLOW:
            self._deep_check_failed = health.state is not HealthState.HEALTHY
        elif self._deep_check_failed and health.state is HealthState.HEALTHY:
            return
        self.health = health

    def record_failure(self, error: BaseException, at: float) -> None:
        """Store *error* as the component's latest failure, and mark it unhealthy."""
        if not isinstance(error, NovaCronError):
            # A bug: the report needs the traceback.
            _log.error("unexpected exception in component %s", self.name, exc_info=error)
        self.failure_error = error
        self.health = Health(HealthState.UNHEALTHY, str(error))
        self.failure = {
            **describe_error(error),
            "attempt": self.tries,
            "elapsed": round(at - self.entered, 6) if self.tries else 0.0,
        }

    def request_stop(self, reason: Exception) -> None:
        """Ask the component and its fallback to stop, without waiting."""
        self.stop_requested = True
        if self.sleep_scope is not None:
            self.sleep_scope.cancel()
        for invocation in (self.invocation, self.fallback):
            if invocation is not None:
                invocation.cancel_start(reason)
                invocation.stop_requested.set()

    def force_stop(self) -> None:
        """Cancel the shutdown of the component and its fallback, or shorten its timeout."""
        for invocation in (self.invocation, self.fallback):
            if invocation is not None:
                invocation.force()

    def status(self) -> ComponentStatus:
        """Return a snapshot of the component's state, health and dependencies."""
        return ComponentStatus(
            name=self.name,
            phase=self.phase,
            criticality=self.criticality,
            state=self.state,
            health=self.health,
            requires=tuple(unit.name for unit in self.requires),
            wants=tuple(unit.name for unit in self.wants),
            attempts=self.tries,
            restorations=self.restorations,
            start_seconds=self.start_seconds,
            failure=self.failure,
        )

    def record(self, phase_started: float | None) -> JsonObject:
        """Return this unit's entry for the boot report."""
        return {
            "name": self.name,
            "phase": str(self.phase),
            "criticality": str(self.criticality),
            "requires": [unit.name for unit in self.requires],
            "wants": [unit.name for unit in self.wants],
            "state": str(self.state),
            "phase_started": _round_to_microseconds(phase_started),
            "eligible": _round_to_microseconds(self.eligible),
            "started": _round_to_microseconds(self.started),
            "ready": _round_to_microseconds(self.ready),
            "attempts": self.attempts,
            "fallback": self.fell_back,
            "retry_sleep": _round_to_microseconds(self.retry_sleep),
            "stopped": _round_to_microseconds(self.stopped),
        }


def _round_to_microseconds(value: float | None) -> float | None:
    return None if value is None else round(value, 6)


def build_units(
    definitions: list[ComponentDefinition], make_backoff: Callable[[], Backoff]
) -> dict[str, Unit]:
    """Create the units by name, in definition order, with their dependencies linked."""
    units = {d.name: Unit(d, make_backoff()) for d in definitions}
    for definition in definitions:
        unit = units[definition.name]
        for name in dict.fromkeys(definition.requires):
            unit.requires.append(units[name])
            units[name].required_by.append(unit)
        for name in dict.fromkeys(definition.wants):
            unit.wants.append(units[name])
            units[name].wanted_by.append(unit)
    return units
