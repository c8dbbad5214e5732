"""Periodic, cached health checks of components, with a consecutive-failure threshold."""

from __future__ import annotations

import trio

from novacron.boot.options import HealthOptions
from novacron.boot.runtime import Runtime
from novacron.boot.unit import Unit
from novacron.component import Health, HealthDepth, HealthState
from novacron.errors import BootError, TransientError

TICKS_PER_DEADLINE = 20  # expected event loop wake-ups per check; fewer indicates CPU starvation
_ROUNDING_SECONDS = 1e-6  # a sum of short intervals may fall just short of the deep one


class UnhealthyError(BootError, TransientError):
    """A component that was ready failed its deep checks several times in a row."""

    code = "boot.unhealthy"


class HealthMonitor:
    """Checks each running unit in its own task, so that a hung check delays no other.

    After ``failures`` consecutive failed deep checks, it is stopped for the supervisor to restart.
    """

    def __init__(self, runtime: Runtime, options: HealthOptions) -> None:
        self._runtime = runtime
        self.options = options
        self._cached: dict[tuple[Unit, HealthDepth], tuple[float, Health]] = {}
        self._failures: dict[Unit, int] = {}
        self._reconfigured = trio.Event()

    def reconfigure(self, options: HealthOptions) -> None:
        """Apply new health check options, restarting the current intervals."""
        if options != self.options:
            self.options = options
            self._reconfigured.set()
            self._reconfigured = trio.Event()

    async def run(self) -> None:
        """Check the health of every component periodically, until cancelled."""
        now = trio.current_time()
        async with trio.open_nursery() as nursery:
            for unit in self._runtime.units.values():
                nursery.start_soon(self._check_unit_periodically, unit, now)

    async def _check_unit_periodically(self, unit: Unit, due: float) -> None:
        """Run one component's shallow and deep health checks at their intervals, forever.

        The intervals count from when a check was due, so that all units share one wake-up.
        """
        options = self.options
        next_deep = due + options.deep_interval
        while True:
            if self.options is not options:
                options, due = self.options, trio.current_time()
                next_deep = min(next_deep, due + options.deep_interval)
            interval = min(options.interval, options.deep_interval)
            due += interval * (1 + max(0.0, trio.current_time() - due) // interval)
            with trio.move_on_at(due):
                await self._reconfigured.wait()
            now = trio.current_time()
            # After a stall, counting from then would run two deep checks in a row.
            if due <= now < due + interval / 2:
                now = due
            if not unit.serving:
                self._failures.pop(unit, None)
                continue
            if now + _ROUNDING_SECONDS >= next_deep:
                next_deep = now + self.options.deep_interval
                health = await self.check(unit, HealthDepth.DEEP, fresh=True)
                self._track_failures(unit, health)
            else:
                await self.check(unit, HealthDepth.SHALLOW, fresh=True)

    def _track_failures(self, unit: Unit, health: Health) -> None:
        """Count a unit's consecutive failed deep checks, and stop it at the threshold."""
        if health.state is HealthState.UNKNOWN and unit.serving:
            return
        if health.state is not HealthState.UNHEALTHY or not unit.serving:
            self._failures.pop(unit, None)
            return
        count = self._failures.get(unit, 0) + 1
        if count < self.options.failures:
            self._failures[unit] = count
            return
        self._failures.pop(unit, None)
        if invocation := unit.invocation or unit.fallback:
            invocation.fail(
                UnhealthyError(
                    f"{unit.name} is unhealthy",
                    why=f"{count} consecutive deep health checks failed; last result: {health.message}",
                    remedy="the node restarts the component; check the log if this recurs",
                )
            )

    def forget(self, unit: Unit) -> None:
        """Discard the cached results of a unit whose health has just changed."""
        for depth in HealthDepth:
            self._cached.pop((unit, depth), None)

    async def check(self, unit: Unit, depth: HealthDepth, *, fresh: bool = False) -> Health:
        """Return a unit's health, from a cache up to ``cache`` seconds old unless *fresh*."""
        if not unit.serving:
            message = f"component is {unit.state}"
            if unit.failure is not None:
                message += f": {unit.failure['what']}"
            state = HealthState.UNKNOWN if unit.failure is None else HealthState.UNHEALTHY
            return Health(state, message)
        key = (unit, depth)
        now = trio.current_time()
        if not fresh and key in self._cached:
            checked_at, health = self._cached[key]
            if now - checked_at <= self.options.cache:
                return health
        health = await self._run_check_with_deadline(unit, depth)
        self._cached[key] = (trio.current_time(), health)
        unit.record_health(depth, health)
        return health

    async def _run_check_with_deadline(self, unit: Unit, depth: HealthDepth) -> Health:
        """Run a component's health check with a timeout, allowing for an overloaded node."""
        ticks = 0

        async def count_event_loop_wakeups() -> None:
            nonlocal ticks
            while True:
                await trio.sleep(depth.deadline / TICKS_PER_DEADLINE)
                ticks += 1

        async def run_check() -> Health:
            try:
                return await unit.component.health_check(depth)
            except Exception as exc:
                return Health(HealthState.UNHEALTHY, f"health check failed: {exc}")

        health: Health | None = None
        began = trio.current_time()
        with trio.move_on_after(depth.deadline):
            if depth is HealthDepth.SHALLOW:
                return await run_check()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(count_event_loop_wakeups)
                health = await run_check()
                nursery.cancel_scope.cancel()
        due_ticks = (trio.current_time() - began) / depth.deadline * TICKS_PER_DEADLINE
        if health is not None:
            # A check may have a shorter timeout of its own, which a starved node misses too.
            if health.state is HealthState.UNHEALTHY and due_ticks - ticks > TICKS_PER_DEADLINE / 4:
                return Health(HealthState.UNKNOWN, f"{health.message}: the node is overloaded")
            return health
        message = f"health check timed out after {depth.deadline:g} s"
        if depth is HealthDepth.SHALLOW:
            # Only a deep check timeout counts as a failure.
            return Health(HealthState.UNKNOWN, message)
        if ticks < TICKS_PER_DEADLINE * 3 // 4:
            # The whole node is starved of CPU; restarting a component would only add load.
            return Health(HealthState.UNKNOWN, f"{message}: the node is overloaded")
        return Health(HealthState.UNHEALTHY, message)

    async def check_all(self, depth: HealthDepth) -> dict[str, Health]:
        """Check all units concurrently, and return their health by name."""
        results: dict[str, Health] = {}

        async def check_unit_health(unit: Unit) -> None:
            """Check one component's health and store the result under its name."""
            results[unit.name] = await self.check(unit, depth)

        async with trio.open_nursery() as nursery:
            for unit in self._runtime.units.values():
                nursery.start_soon(check_unit_health, unit)
        return {name: results[name] for name in self._runtime.units}
