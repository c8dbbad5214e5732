"""Runs components, with retries and fallbacks. Policy is left to the caller.

One task runs a component from its first attempt to its shutdown. The caller of ``launch`` (a phase
or the supervisor) gets one ``settled`` callback when startup ends; ``unit.state`` has the outcome.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from random import random

import trio

from novacron.boot import events
from novacron.boot.events import Event, describe_error
from novacron.boot.options import EngineOptions
from novacron.boot.registry import ComponentDefinition
from novacron.boot.unit import Invocation, StartTimeoutError, Unit, build_units
from novacron.component import ComponentState, Criticality, DegradableComponent
from novacron.errors import BootError, UnavailableError
from novacron.pacing.retry import Backoff

# Of a phase's remaining time. The rest is reserved for a non-critical component's fallback and
# dependents, so that its hang cannot fail critical ones.
NONCRITICAL_TIME_FRACTION = 2 / 3

Settled = Callable[[Unit], None]


class StoppedError(BootError, UnavailableError):
    """A component's startup was cancelled because the node is stopping or rolling back."""

    code = "boot.stopped"


class Runtime:
    """The units of one node and their nursery. Times are from *origin*, the process start.

    ``on_lost`` is called when a ready component ends unexpectedly.
    """

    def __init__(
        self,
        definitions: Sequence[ComponentDefinition],
        options: EngineOptions,
        publish: Callable[[Event], None],
    ) -> None:
        self.options = options
        self.publish = publish
        self.units = build_units(list(definitions), lambda: Backoff(options.retry, random))
        self.root: trio.Nursery | None = None
        self.origin = 0.0
        self.booting = True
        self.phase_deadline = math.inf
        self.closing = False  # the boot was aborted or the node is stopping: phases launch nothing
        self.on_lost: Callable[[Unit, BaseException], None] = lambda unit, error: None
        self.on_ended: Callable[[Unit], None] | None = None

    def uptime(self) -> float:
        """Return the seconds since process start."""
        return trio.current_time() - self.origin

    def start_timeout(self, unit: Unit) -> float:
        """Return the seconds that one start attempt of a component may take."""
        return self.options.start_timeout(unit.name, unit.component)

    def advance(self, unit: Unit, message: str, extend: float) -> None:
        """Extend a unit's startup deadline to *extend* seconds from now, within its phase."""
        if invocation := unit.invocation or unit.fallback:
            limit = self.phase_deadline if self.booting else math.inf
            invocation.extend(min(trio.current_time() + extend, limit))
        self.publish(events.ComponentProgress(unit.name, message, self.uptime(), extend))

    def spawn(self, task: Callable[..., Awaitable[object]], *arguments: object) -> None:
        """Start a background task in the node's root nursery."""
        assert self.root is not None
        self.root.start_soon(task, *arguments)

    def launch(self, unit: Unit, deadline: float, attempts: int, settled: Settled) -> None:
        """Start *unit* in its own task, with up to *attempts* tries before the Trio *deadline*."""
        unit.tasks += 1
        unit.stop_requested = False
        unit.stop_error = None
        self.spawn(self._run_unit_until_stopped, unit, deadline, attempts, settled)

    def launch_fallback(self, unit: Unit, deadline: float, settled: Settled) -> None:
        """Start the fallback of *unit* in its own task."""
        unit.tasks += 1
        self.spawn(self._run_unit_fallback, unit, deadline, settled)

    async def _run_unit_until_stopped(
        self, unit: Unit, deadline: float, attempts: int, settled: Settled
    ) -> None:
        """Start a component, with retries, and run it until it stops or fails."""
        try:
            await self._start_unit_with_retries(unit, deadline, attempts, settled)
        finally:
            invocation, unit.invocation = unit.invocation, None
            self._end_task(unit, invocation)

    async def _start_unit_with_retries(
        self, unit: Unit, deadline: float, attempts: int, settled: Settled
    ) -> None:
        if unit.stop_requested:
            settled(unit)
            return
        component = unit.component
        latest = deadline
        if unit.criticality is not Criticality.CRITICAL and self.booting:
            now = trio.current_time()
            latest = now + NONCRITICAL_TIME_FRACTION * (deadline - now)
        for number in range(1, attempts + 1):
            unit.tries = number
            began = self.uptime()
            if number == 1:
                unit.entered = began
                if self.booting:
                    unit.started = began
            if unit.fallback is None:
                unit.set_state(ComponentState.STARTING)
            self.publish(events.ComponentEntered(unit.name, unit.phase, number, began))
            invocation = unit.invocation = Invocation(
                unit.name,
                component.initialize,
                component.shutdown,
                self.options.stop_timeout(component),
            )

            def on_component_ready(number: int = number, began: float = began) -> None:
                self._record_start_attempt(unit, number, began, "ready", None)
                self._mark_unit_ready_and_publish(unit)
                settled(unit)

            await invocation.run(
                min(trio.current_time() + self.start_timeout(unit), latest), on_component_ready
            )
            if invocation.was_ready:
                if invocation.error is not None:
                    self._handle_ready_unit_failure(unit, invocation)
                return
            error = invocation.error or StoppedError(f"{unit.name} was stopped during startup")
            unit.record_failure(error, self.uptime())
            self._record_start_attempt(
                unit, number, began, _failed_start_outcome(invocation), error
            )
            if invocation.cancel_reason is not None:
                break
            if number < attempts and await self._sleep_before_retry(unit, error, latest):
                continue
            break
        self._handle_start_failure(unit, deadline, settled)

    async def _sleep_before_retry(self, unit: Unit, error: BaseException, latest: float) -> bool:
        """Sleep for the back-off and return True if the start should be retried before *latest*."""
        if not getattr(error, "retryable", False):
            return False
        delay = unit.backoff.next_delay(trio.current_time())
        if trio.current_time() + delay >= latest:
            return False
        if unit.fallback is None:
            unit.set_state(ComponentState.RETRYING)
        self.publish(events.ComponentRetry(unit.name, unit.tries, delay, error, self.uptime()))
        began = self.uptime()
        with trio.CancelScope() as unit.sleep_scope:
            await trio.sleep(delay)
        cancelled = unit.sleep_scope.cancelled_caught
        unit.sleep_scope = None
        unit.retry_sleep += self.uptime() - began
        return not cancelled

    def _mark_unit_ready_and_publish(self, unit: Unit) -> None:
        unit.backoff.note_ready(trio.current_time())
        now = self.uptime()
        unit.start_seconds = now - unit.entered
        if self.booting:
            unit.ready = now
        unit.mark_ready()
        self.publish(events.ComponentReady(unit.name, now, unit.start_seconds, False))

    def _handle_start_failure(self, unit: Unit, deadline: float, settled: Settled) -> None:
        """Mark a component whose last start attempt failed, and launch its fallback if any."""
        assert unit.failure_error is not None
        if unit.fallback is not None:
            # A restart attempt failed; the fallback keeps running.
            settled(unit)
            return
        unit.set_state(ComponentState.FAILED)
        if unit.stop_requested:
            settled(unit)
            return
        self.publish(events.ComponentFailed(unit.name, self.uptime(), unit.failure_error))
        if self.has_fallback(unit):
            self.launch_fallback(unit, deadline, settled)
        else:
            if unit.lost_at is None:
                unit.lost_at = self.uptime()
            settled(unit)

    def _handle_ready_unit_failure(self, unit: Unit, invocation: Invocation) -> None:
        """Record the failure of a component that had been running, and report it as lost."""
        assert invocation.error is not None
        if unit.stop_requested:
            # A failure during shutdown is a stop error, not a run-time failure.
            invocation.stop_error = invocation.stop_error or invocation.error
            return
        unit.record_failure(invocation.error, self.uptime())
        unit.start_seconds = None
        unit.lost_at = self.uptime()
        unit.set_state(ComponentState.FAILED)
        self.publish(events.ComponentLost(unit.name, self.uptime(), invocation.error))
        self.on_lost(unit, invocation.error)

    async def _run_unit_fallback(self, unit: Unit, deadline: float, settled: Settled) -> None:
        """Start and run a failed component's reduced fallback mode."""
        component = unit.component
        assert isinstance(component, DegradableComponent)
        invocation = unit.fallback = Invocation(
            unit.name,
            component.initialize_fallback,
            component.shutdown_fallback,
            self.options.stop_timeout(component),
        )
        began = self.uptime()

        def on_fallback_ready() -> None:
            """Mark the component as degraded now that its fallback is serving."""
            if unit.lost_at is None:
                unit.lost_at = began
            unit.start_seconds = None
            unit.fell_back = unit.fell_back or self.booting
            unit.set_state(ComponentState.DEGRADED)
            self.publish(
                events.ComponentReady(unit.name, self.uptime(), self.uptime() - began, True)
            )
            settled(unit)

        try:
            limit = min(trio.current_time() + self.start_timeout(unit), deadline)
            await invocation.run(limit, on_fallback_ready)
            unit.fallback = None
            if invocation.was_ready:
                if invocation.error is not None and not unit.stop_requested:
                    unit.record_failure(invocation.error, self.uptime())
                    unit.set_state(ComponentState.FAILED)
                    self.publish(events.ComponentLost(unit.name, self.uptime(), invocation.error))
                    self.on_lost(unit, invocation.error)
            else:
                if invocation.error is not None:
                    unit.record_failure(invocation.error, self.uptime())
                    self.publish(events.ComponentFailed(unit.name, self.uptime(), invocation.error))
                if unit.lost_at is None:
                    unit.lost_at = began
                unit.set_state(ComponentState.FAILED)
                settled(unit)
        finally:
            unit.fallback = None
            self._end_task(unit, invocation)

    def has_fallback(self, unit: Unit) -> bool:
        """Return whether a component may run in a reduced fallback mode when it fails."""
        return unit.criticality is Criticality.DEGRADED and isinstance(
            unit.component, DegradableComponent
        )

    def _record_start_attempt(
        self, unit: Unit, number: int, began: float, outcome: str, error: BaseException | None
    ) -> None:
        """Note the timing and outcome of a try to start a component while the node boots."""
        if self.booting:
            unit.attempts.append(
                {
                    "number": number,
                    "start": round(began, 6),
                    "end": round(self.uptime(), 6),
                    "outcome": outcome,
                    "error": None if error is None else describe_error(error),
                }
            )

    def _end_task(self, unit: Unit, invocation: Invocation | None) -> None:
        """Account for the end of a component's task; after its last one, report it as ended."""
        unit.tasks -= 1
        if invocation is not None and invocation.stop_error is not None:
            unit.stop_error = invocation.stop_error
        if unit.tasks == 0:
            if unit.stop_requested:
                unit.stopped = self.uptime()
                if unit.state is not ComponentState.FAILED:
                    unit.set_state(ComponentState.STOPPED)
                self.publish(events.ComponentStopped(unit.name, unit.stopped, unit.stop_error))
            if self.on_ended is not None:
                self.on_ended(unit)


def _failed_start_outcome(invocation: Invocation) -> str:
    """Classify a component's failed start as cancelled, timeout or failed."""
    if invocation.cancel_reason is not None:
        return "cancelled"
    return "timeout" if isinstance(invocation.error, StartTimeoutError) else "failed"
