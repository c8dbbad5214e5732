"""One boot phase: starts its units according to the schedule and signals when all are settled."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

import trio

from novacron.boot import events
from novacron.boot.graph import SCHEDULES, internal_edges
from novacron.boot.runtime import Runtime
from novacron.boot.unit import Unit
from novacron.component import ComponentState, Criticality, Phase
from novacron.errors import BootError, TransientError, UnavailableError


class DependencyFailedError(BootError, UnavailableError):
    code = "boot.dependency_failed"


class PhaseTimeoutError(BootError, TransientError):
    code = "boot.phase_timeout"


Abort = Callable[[Unit, BaseException], None]


class PhaseRun:
    """One run of a boot phase: :meth:`begin`, then wait for ``done``.

    *abort* is called, possibly repeatedly, when a critical unit fails; nothing is launched then.
    """

    def __init__(
        self, runtime: Runtime, phase: Phase, units: Sequence[Unit], deadline: float, abort: Abort
    ) -> None:
        """Prepare the phase; *deadline* is absolute, on Trio's clock."""
        self._runtime = runtime
        self._phase = phase
        self._units = {unit.name: unit for unit in units}
        self._deadline = deadline
        self._abort = abort
        self._aborted = False
        self._schedule = SCHEDULES[runtime.options.schedule](
            internal_edges({u.name: [d.name for d in (*u.requires, *u.wants)] for u in units})
        )
        self._queue: deque[Unit] = deque()
        self._starting: set[Unit] = set()
        self._unsettled = len(units)
        self._pumping = False
        self.done = trio.Event()

    def begin(self) -> None:
        """Launch the components of the boot phase that can start immediately."""
        self._queue.extend(self._units[name] for name in self._schedule.begin())
        self._launch_queued()
        if self._unsettled == 0:
            self.done.set()

    def _launch_queued(self) -> None:
        """Launch the queued units; the flag stops units that settle at once from re-entering."""
        if self._pumping:
            return
        self._pumping = True
        limit = self._runtime.options.max_concurrency
        while self._queue and len(self._starting) < limit:
            if self._aborted or self._runtime.closing:
                break
            unit = self._queue.popleft()
            unit.eligible = self._runtime.uptime()
            missing = next((d for d in unit.requires if not d.serving), None)
            self._starting.add(unit)
            if missing is None:
                self._runtime.launch(
                    unit, self._deadline, self._runtime.options.retry.attempts, self.on_settled
                )
            else:
                self._skip(unit, missing)
        self._pumping = False

    def _skip(self, unit: Unit, missing: Unit) -> None:
        """Skip a component whose required dependency is *missing*, or start its fallback."""
        error = DependencyFailedError(
            f"{unit.name} was not started",
            why=f"its dependency {missing.name} is unavailable",
            remedy=f"check why {missing.name} failed",
        )
        unit.record_failure(error, self._runtime.uptime())
        if self._runtime.has_fallback(unit):
            self._runtime.launch_fallback(unit, self._deadline, self.on_settled)
            return
        unit.set_state(ComponentState.SKIPPED)
        self._runtime.publish(
            events.ComponentSkipped(unit.name, f"{missing.name} failed", self._runtime.uptime())
        )
        self.on_settled(unit)

    def on_settled(self, unit: Unit) -> None:
        """Handle the end of a unit's startup, and launch the units that it unblocks."""
        self._starting.discard(unit)
        self._unsettled -= 1
        if (
            not unit.serving
            and unit.criticality is Criticality.CRITICAL
            and not unit.stop_requested
        ):
            self._aborted = True
            assert unit.failure_error is not None
            self._abort(unit, unit.failure_error)
        self._queue.extend(self._units[name] for name in self._schedule.settle(unit.name))
        self._launch_queued()
        if self._unsettled == 0:
            self.done.set()

    def expire(self) -> None:
        """Handle the phase deadline: launch nothing more, and fail the units that never started.

        Starting units share the deadline and end by themselves, unless they ignore cancellation; a
        critical one then aborts the boot.
        """
        self._aborted = True
        for unit in self._units.values():
            if unit in self._starting or unit.state is ComponentState.PENDING:
                error = self._build_phase_timeout_error(unit)
                if unit.failure_error is None:
                    unit.record_failure(error, self._runtime.uptime())
                if unit.state is ComponentState.PENDING:
                    unit.set_state(ComponentState.SKIPPED)
                    self._runtime.publish(
                        events.ComponentSkipped(
                            unit.name, f"phase {self._phase} timed out", self._runtime.uptime()
                        )
                    )
                if unit.criticality is Criticality.CRITICAL:
                    self._abort(unit, unit.failure_error or error)

    def _build_phase_timeout_error(self, unit: Unit) -> PhaseTimeoutError:
        """Return the error for a component that missed its startup phase's deadline."""
        entered = unit in self._starting
        why = (
            "the component was still starting and ignored cancellation"
            if entered
            else "the component was still waiting for its dependencies or for a free slot"
        )
        return PhaseTimeoutError(
            f"{unit.name} did not become ready before the deadline of phase {self._phase}",
            why=why,
            remedy="find the slow component with --analyze blame, or raise the phase deadline",
            key=f"boot.deadlines.{self._phase}",
        )

    @property
    def max_stop_seconds(self) -> float:
        """The longest stop timeout among the units that are still starting."""
        options = self._runtime.options
        return max((options.stop_timeout(u.component) for u in self._starting), default=0.0)
