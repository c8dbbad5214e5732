"""A component as the engine holds it (:class:`Unit`), and each run of it (:class:`Invocation`)."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio

from novacron.boot.events import describe_error
from novacron.boot.registry import Definition
from novacron.component import (
    ComponentState,
    ComponentStatus,
    Health,
    HealthDepth,
    HealthState,
    JsonObject,
)
from novacron.errors import BootError, LimitError, NovaCronError, TransientError
from novacron.retry import Backoff

_log = logging.getLogger("novacron.boot")

_SERVING = (ComponentState.READY, ComponentState.DEGRADED)
UNCHECKED = Health(HealthState.UNKNOWN, "not checked yet")


FORCED_STOP = 1.0
"""Seconds: enough to close a socket or a file, too short to wait for a peer."""


class StartTimeoutError(BootError, TransientError):
    code = "boot.start_timeout"


class StopTimeoutError(BootError, LimitError):
    code = "boot.stop_timeout"


Start = Callable[[trio.Nursery], Awaitable[None]]
Stop = Callable[[], Awaitable[None]]


class Invocation:
    """One run of a component, from entering it to having shut it down.

    Runs *start* under a deadline, keeps the component's nursery open, and runs *stop* once.

    *stop* runs whatever became of *start*, shielded, for at most *stop_timeout* seconds, while the
    nursery is still open; then the nursery is cancelled. Afterwards ``error`` tells why the invocation
    ended (None: it was asked to), ``was_ready`` whether it ever served, ``stop_error`` what went
    wrong in stopping.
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
        """*deadline* is absolute, in Trio's clock. Only cancellation from outside raises."""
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
                            why=f"its deadline passed after {trio.current_time() - began:.3f} s",
                            remedy="see what it waits for in the log, or allow it longer",
                            key=f"boot.start_timeout.{self.name}",
                        )
                except Exception as exc:
                    self.error = exc
                finally:
                    await self._shut_down()
                    nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            # The component's own tasks failed; cancellation from outside stays what it is.
            failures, rest = group.split(Exception)
            if failures is not None and self.error is None:
                self.error = sole_cause(failures)
            if rest is not None:
                raise rest from None

    async def _shut_down(self) -> None:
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
                why="its deadline passed, or the stop was forced",
                remedy="see what it waits for in the log",
            )

    def extend(self, deadline: float) -> None:
        """Move the start's deadline; moving it back is not an extension and does nothing."""
        self._start_scope.deadline = max(self._start_scope.deadline, deadline)

    def cancel_start(self, reason: Exception) -> None:
        """Give up a start that has not finished; *reason* becomes ``error``."""
        self.cancel_reason = self.cancel_reason or reason
        self._start_scope.cancel()

    def fail(self, error: Exception) -> None:
        """End an invocation that is ready because of something found from outside, such as bad health."""
        if self.error is None and not self.stop_requested.is_set():
            self.error = error
        self.stop_requested.set()

    def force(self) -> None:
        """Cut short a stop under way, and leave a later one :data:`FORCED_STOP` seconds."""
        if self._stop_scope is not None:
            self._stop_scope.cancel()
        self._stop_timeout = min(self._stop_timeout, FORCED_STOP)


def sole_cause(error: BaseException) -> BaseException:
    """The one exception inside nested groups, or the group itself when there are several."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error


class Unit:
    """Mutable; only the Trio thread touches it. Times are seconds since process start."""

    # Above 30 attributes, CPython gives each instance a full dictionary.
    __slots__ = (
        "_deep_trouble",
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
        "stop_asked",
        "stop_error",
        "stopped",
        "tasks",
        "tries",
        "wanted_by",
        "wants",
    )

    def __init__(self, definition: Definition, backoff: Backoff) -> None:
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
        self.tasks = 0
        """Tasks that run this component; 0 means nothing of it runs."""
        self.stop_asked = False
        self.stop_error: BaseException | None = None
        self.sleep_scope: trio.CancelScope | None = None
        self.eligible: float | None = None
        self.started: float | None = None
        self.ready: float | None = None
        """``started`` and ``ready`` belong to the boot; the report keeps them whatever comes."""
        self.entered = 0.0
        """When the newest start began, in the boot or later."""
        self.start_seconds: float | None = None
        self.stopped: float | None = None
        self.attempts: list[JsonObject] = []
        """The attempts of the boot, for the report; those of later restorations are only counted."""
        self.tries = 0
        self.retry_sleep = 0.0
        self.fell_back = False
        """The boot left it on its fallback."""
        self.restorations = 0
        self.restoring = False
        self.lost_at: float | None = None
        self.failure: JsonObject | None = None
        self.failure_error: BaseException | None = None
        self.health = UNCHECKED
        """The answer that says most: see :meth:`note_health`."""
        self._deep_trouble = False

    @property
    def serving(self) -> bool:
        return self.state in _SERVING

    def move(self, state: ComponentState) -> None:
        self.state = state
        self.component.available = state in _SERVING

    def note_ready(self) -> None:
        """It serves in full, and nothing found out before says anything about that."""
        self._deep_trouble = False
        self.health = UNCHECKED
        self.move(ComponentState.READY)

    def note_health(self, depth: HealthDepth, health: Health) -> None:
        """Keep an answer. A shallow look that finds nothing does not take back what a deep one
        found: only the next deep look can."""
        if not self.serving:
            return
        if depth is not HealthDepth.SHALLOW:
            self._deep_trouble = health.state is not HealthState.HEALTHY
        elif self._deep_trouble and health.state is HealthState.HEALTHY:
            return
        self.health = health

    def note_failure(self, error: BaseException, at: float) -> None:
        if not isinstance(error, NovaCronError):
            # A fault of our own: the bug report needs the traceback.
            _log.error("%s met an unexpected exception", self.name, exc_info=error)
        self.failure_error = error
        self.health = Health(HealthState.UNHEALTHY, str(error))
        self.failure = {
            **describe_error(error),
            "attempt": self.tries,
            "elapsed": round(at - self.entered, 6) if self.tries else 0.0,
        }

    def request_stop(self, reason: Exception) -> None:
        """Ask everything of this component that runs to end; its tasks do the rest."""
        self.stop_asked = True
        if self.sleep_scope is not None:
            self.sleep_scope.cancel()
        for invocation in (self.invocation, self.fallback):
            if invocation is not None:
                invocation.cancel_start(reason)
                invocation.stop_requested.set()

    def force_stop(self) -> None:
        for invocation in (self.invocation, self.fallback):
            if invocation is not None:
                invocation.force()

    def status(self) -> ComponentStatus:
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
        """This unit's entry in the boot report."""
        return {
            "name": self.name,
            "phase": str(self.phase),
            "criticality": str(self.criticality),
            "requires": [unit.name for unit in self.requires],
            "wants": [unit.name for unit in self.wants],
            "state": str(self.state),
            "phase_started": _rounded(phase_started),
            "eligible": _rounded(self.eligible),
            "started": _rounded(self.started),
            "ready": _rounded(self.ready),
            "attempts": self.attempts,
            "fallback": self.fell_back,
            "retry_sleep": _rounded(self.retry_sleep),
            "stopped": _rounded(self.stopped),
        }


def _rounded(value: float | None) -> float | None:
    return None if value is None else round(value, 6)


def link(definitions: list[Definition], make_backoff: Callable[[], Backoff]) -> dict[str, Unit]:
    """Units by name, in the definitions' order, with their neighbours filled in."""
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
