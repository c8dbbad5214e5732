"""Stopping in reverse dependency order: drain, clean up, force.

Phases stop in reverse order, and within one a component stops as soon as all its dependents have.
One that exceeds its deadline does not delay the next. A rollback is the same, without draining.
"""

from __future__ import annotations

import heapq
import itertools
import logging
from collections.abc import Iterable

import trio

from novacron.boot import events
from novacron.boot.registry import PHASES
from novacron.boot.runtime import Runtime, StoppedError
from novacron.boot.unit import FORCED_STOP_SECONDS, StopTimeoutError, Unit
from novacron.component import Component, ComponentState, Phase

_log = logging.getLogger("novacron.boot")

GRACE_SECONDS = 0.25  # past the stop deadline, before abandoning a unit that ignores cancellation


class OrderedStop:
    """Stops running units in reverse dependency order. A cancelled :meth:`run` can be resumed."""

    def __init__(self, runtime: Runtime, reason: str, units: Iterable[Unit] | None = None) -> None:
        self._runtime = runtime
        self._reason = StoppedError(
            "startup was cancelled",
            why=reason,
            remedy="start the component again when the node is up",
        )
        members = list(runtime.units.values() if units is None else units)
        self._live = {unit for unit in members if unit.tasks}
        self._sequential = runtime.options.schedule == "sequential"
        self._waiting: dict[Unit, int] = {}
        self._requested: set[Unit] = set()
        self._deadlines: list[tuple[float, int, Unit]] = []
        self._tie = itertools.count()
        self._progress = trio.Event()
        self._forced = False
        self.stopped: list[str] = []  # unit names, in the order they finished stopping
        self.abandoned: list[Unit] = []

    async def run(self) -> None:
        """Stop the components phase by phase, last phase first."""
        previous, self._runtime.on_ended = self._runtime.on_ended, self._on_unit_ended
        try:
            for phase in reversed(PHASES):
                await self._stop_units_of_phase(phase)
        finally:
            self._runtime.on_ended = previous

    def force(self) -> None:
        """Cancel running shutdowns and shorten the remaining timeouts, preserving the order."""
        self._forced = True
        for unit in self._live:
            unit.force_stop()
        cut = trio.current_time() + FORCED_STOP_SECONDS + GRACE_SECONDS
        self._deadlines = [(min(at, cut), n, unit) for at, n, unit in self._deadlines]
        heapq.heapify(self._deadlines)

    async def _stop_units_of_phase(self, phase: Phase) -> None:
        """Stop the components of one boot phase, dependents first."""
        group = [unit for unit in self._live if unit.phase is phase]
        if self._sequential:
            await self._stop_units_sequentially(group)
            return
        members = set(group)
        for unit in group:
            if unit not in self._waiting:
                self._waiting[unit] = sum(
                    1 for d in {*unit.required_by, *unit.wanted_by} if d in members
                )
        for unit in group:
            if self._waiting[unit] == 0 and unit not in self._requested:
                self._request_unit_stop(unit)
        await self._wait_for_units_to_stop(members)

    async def _stop_units_sequentially(self, group: list[Unit]) -> None:
        group.sort(key=lambda unit: unit.started or 0.0)
        while group:
            unit = group.pop()
            if unit in self._live:
                self._waiting[unit] = 0
                self._request_unit_stop(unit)
                await self._wait_for_units_to_stop({unit})

    def _request_unit_stop(self, unit: Unit) -> None:
        """Ask one component of the node to stop, within its stop timeout."""
        self._requested.add(unit)
        if not unit.stop_requested:
            if unit.serving:
                unit.set_state(ComponentState.STOPPING)
            self._runtime.publish(events.ComponentStopping(unit.name, self._runtime.uptime()))
            unit.request_stop(self._reason)
        if self._forced:
            unit.force_stop()
        options = self._runtime.options
        allowed = FORCED_STOP_SECONDS if self._forced else options.stop_timeout(unit.component)
        if unit.fallback is not None and unit.invocation is not None:
            allowed *= 2
        heapq.heappush(
            self._deadlines, (trio.current_time() + allowed + GRACE_SECONDS, next(self._tie), unit)
        )

    def _on_unit_ended(self, unit: Unit) -> None:
        """Note that a component has stopped, and stop the dependencies it no longer holds."""
        if unit in self._live:
            self._mark_stopped_and_stop_dependencies(unit)

    def _mark_stopped_and_stop_dependencies(self, unit: Unit) -> None:
        self._live.discard(unit)
        self.stopped.append(unit.name)
        for dependency in {*unit.requires, *unit.wants}:
            if dependency in self._live and dependency in self._waiting:
                self._waiting[dependency] -= 1
                if self._waiting[dependency] == 0 and not self._sequential:
                    self._request_unit_stop(dependency)
        self._progress.set()

    async def _wait_for_units_to_stop(self, members: set[Unit]) -> None:
        while not members.isdisjoint(self._live):
            overdue = self._deadlines[0][0] if self._deadlines else trio.current_time() + 60
            with trio.CancelScope(deadline=overdue):
                # A unit may have ended since the test above.
                if not self._progress.is_set():
                    await self._progress.wait()
            self._progress = trio.Event()
            self._abandon_units_past_deadline()

    def _abandon_units_past_deadline(self) -> None:
        """Stop waiting for components that have exceeded their shutdown timeout."""
        now = trio.current_time()
        while self._deadlines and (
            self._deadlines[0][0] <= now or self._deadlines[0][2] not in self._live
        ):
            _, _, unit = heapq.heappop(self._deadlines)
            if unit not in self._live:
                continue
            unit.stop_error = StopTimeoutError(
                f"{unit.name} did not stop",
                why="the component ignores cancellation, probably because of a hung thread",
                remedy="report what the component was doing; the process exits without waiting for it",
            )
            self.abandoned.append(unit)
            _log.error("%s", unit.stop_error, extra={"component": unit.name})
            self._runtime.publish(
                events.ComponentStopped(unit.name, self._runtime.uptime(), unit.stop_error)
            )
            self._mark_stopped_and_stop_dependencies(unit)


async def drain(runtime: Runtime) -> None:  # the caller's cancel scope bounds the time
    """Drain components, last phase first, concurrently within a phase; log any exception."""
    for phase in reversed(PHASES):
        units = [
            unit
            for unit in runtime.units.values()
            if unit.phase is phase
            and unit.serving
            and type(unit.component).drain is not Component.drain
        ]
        async with trio.open_nursery() as nursery:
            for unit in units:
                nursery.start_soon(_drain_component, unit)


async def _drain_component(unit: Unit) -> None:
    try:
        await unit.component.drain()
    except Exception:
        _log.exception("component drain failed", extra={"component": unit.name})
