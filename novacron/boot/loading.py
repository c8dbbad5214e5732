"""Follows the components that may load after READY, for the boot report and their health."""

from __future__ import annotations

from functools import partial

import trio

from novacron.boot.health import HealthMonitor
from novacron.boot.runtime import Runtime
from novacron.boot.unit import Unit
from novacron.component import HealthDepth, JsonObject, LoadingComponent

GATHER_SECONDS = 10.0
"""How long the saved report waits for the other components after one has loaded."""


class LoadTimes:
    """When each :class:`LoadingComponent` first loaded, in seconds since the process started."""

    def __init__(self, runtime: Runtime, monitor: HealthMonitor) -> None:
        self._runtime = runtime
        self._monitor = monitor
        self._times: dict[str, float | None] = {}
        self._changed = trio.Event()
        self._ended = trio.Event()
        for unit in runtime.units.values():
            if isinstance(unit.component, LoadingComponent):
                self._times[unit.name] = None
                unit.component.on_loaded = partial(self._record, unit)

    def _record(self, unit: Unit) -> None:
        if self._times[unit.name] is None:
            self._times[unit.name] = round(self._runtime.uptime(), 6)
            self._changed.set()
            if None not in self._times.values():
                self.end()
        self._monitor.forget(unit)
        if unit.serving:
            self._runtime.spawn(self._monitor.check, unit, HealthDepth.DEEP)

    def end(self) -> None:
        """Let :meth:`next_report` wait no longer: all have loaded, or the node stops."""
        self._ended.set()
        self._changed.set()

    def added_to(self, report: JsonObject) -> JsonObject:
        """Return a copy of the boot *report* with the times so far."""
        times = self._times
        known = [time for time in times.values() if time is not None]
        return report | {
            "components": [
                record | {"loaded": times[record["name"]]} if record["name"] in times else record
                for record in report["components"]
            ],
            "all_loaded": max(known, default=None) if len(known) == len(times) else None,
        }

    async def next_report(self, saved: JsonObject) -> JsonObject | None:
        """Wait for times that *saved* lacks, and return it with them; None if no more will come."""
        while self.added_to(saved) == saved:
            if self._ended.is_set():
                return None
            self._changed = trio.Event()
            await self._changed.wait()
        with trio.move_on_after(GATHER_SECONDS):
            await self._ended.wait()
        return self.added_to(saved)
