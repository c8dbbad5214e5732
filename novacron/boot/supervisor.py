"""The supervisor: restarts and restores components that fail at run time.

* critical: stopped with its dependents and restarted in order after a back-off. If its retry budget
  is exhausted or a critical dependent fails to restart, the node stops cleanly with exit status 1.
* degraded: runs its fallback, if any, and is restarted in the background.
* warning: stays down while it is restarted in the background.

Component objects are reused across restarts; dependents are notified by ``dependency_changed``.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable

import trio

from novacron.boot import events
from novacron.boot.graph import internal_edges, topological_order
from novacron.boot.runtime import Runtime
from novacron.boot.stop import OrderedStop
from novacron.boot.unit import Unit
from novacron.component import Component, ComponentState, Criticality
from novacron.errors import InvalidError

_log = logging.getLogger("novacron.boot")

NOTIFY_TIMEOUT_SECONDS = 5.0  # the time limit for a component's ``dependency_changed``


class Supervisor:
    """Restarts components that fail at run time. *on_restored* runs before dependents are told."""

    def __init__(
        self,
        runtime: Runtime,
        stop_node: Callable[[str], None],
        on_restored: Callable[[Unit], Awaitable[None]],
    ) -> None:
        self._runtime = runtime
        self._stop_node = stop_node
        self._on_restored = on_restored
        self._restart_lock = trio.Lock()
        self._start_locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        self._nursery: trio.Nursery | None = None

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        """Supervise components until cancelled, which ends restarts but not the components."""
        async with trio.open_nursery() as self._nursery:
            self._runtime.booting = False
            self._runtime.on_lost = self.on_lost
            task_status.started()
            for unit in self._runtime.units.values():
                if unit.state in (ComponentState.DEGRADED, ComponentState.FAILED):
                    self._schedule_background_restart(unit)
            await trio.sleep_forever()

    def _spawn_unless_stopping(
        self, task: Callable[..., Awaitable[object]], *arguments: object
    ) -> None:
        # Ignore a fallback that reports after the stop has begun.
        if self._nursery is not None and not self._nursery.cancel_scope.cancel_called:
            self._nursery.start_soon(task, *arguments)

    def on_lost(self, unit: Unit, error: BaseException) -> None:
        """Restart a component that failed at run time, using its fallback meanwhile if it has one."""
        _log.error(
            "component failed at run time: %s",
            error,
            extra={"component": unit.name},
            exc_info=error,
        )
        if unit.criticality is Criticality.CRITICAL:
            self._spawn_unless_stopping(self._restart_critical_unit, unit)
            return
        if self._runtime.has_fallback(unit):
            deadline = trio.current_time() + self._runtime.start_timeout(unit)
            self._runtime.launch_fallback(unit, deadline, self._notify_dependents_soon)
        else:
            self._notify_dependents_soon(unit)
        self._schedule_background_restart(unit)

    def _notify_dependents_soon(self, unit: Unit) -> None:
        """Tell a component's dependents, in the background, that its state changed."""
        self._spawn_unless_stopping(self._notify_dependents, unit)

    def _schedule_background_restart(self, unit: Unit, *, at_once: bool = False) -> None:
        if unit.restoring:
            return
        if isinstance(unit.failure_error, InvalidError):
            _log.warning(
                "component will not be restarted; fix its configuration and restart the node",
                extra={"component": unit.name},
            )
            return
        unit.restoring = True
        self._spawn_unless_stopping(self._retry_start_with_backoff, unit, at_once)

    async def _retry_start_with_backoff(self, unit: Unit, at_once: bool) -> None:
        try:
            while True:
                if not at_once:
                    await trio.sleep(unit.backoff.next_delay(trio.current_time()))
                at_once = False
                if any(not dependency.serving for dependency in unit.requires):
                    # The task that restores the dependency will start this unit.
                    return
                if await self._start(unit, attempts=1):
                    break
        finally:
            unit.restoring = False
        await self._finish_restore(unit)

    async def _start(self, unit: Unit, attempts: int) -> bool:
        """Start *unit* unless it runs, and return whether it is fully ready.

        A component that fails together with its dependency is due for two restarts. A second
        instance beside the first would never be stopped.
        """
        async with self._start_locks[unit.name]:
            if unit.state is not ComponentState.READY:
                await self._launch(unit, attempts)
        return unit.state is ComponentState.READY

    async def _launch(self, unit: Unit, attempts: int) -> None:
        settled = trio.Event()
        budget = attempts * self._runtime.start_timeout(unit) + sum(
            self._runtime.options.retry.schedule()[: attempts - 1]
        )
        self._runtime.launch(
            unit, trio.current_time() + 1.25 * budget, attempts, lambda _: settled.set()
        )
        await settled.wait()

    async def _finish_restore(self, unit: Unit) -> None:
        """Announce a recovered component, stop its fallback, and restart its failed dependents."""
        now = self._runtime.uptime()
        seconds = now - unit.lost_at if unit.lost_at is not None else 0.0
        unit.lost_at = None
        unit.restorations += 1
        if unit.fallback is not None:
            unit.fallback.stop_requested.set()
        self._runtime.publish(events.ComponentRestored(unit.name, now, seconds))
        _log.info("failed component restored", extra={"component": unit.name, "seconds": seconds})
        await self._on_restored(unit)
        await self._notify_dependents(unit)
        self._restart_failed_dependents(unit)

    def _restart_failed_dependents(self, unit: Unit) -> None:
        for dependent in unit.required_by:
            if (
                dependent.state
                in (ComponentState.SKIPPED, ComponentState.FAILED, ComponentState.DEGRADED)
                and dependent.criticality is not Criticality.CRITICAL
                and all(dependency.serving for dependency in dependent.requires)
            ):
                self._schedule_background_restart(dependent, at_once=True)

    async def _notify_dependents(self, unit: Unit) -> None:
        """Call ``dependency_changed`` on each running component that depends on *unit*."""
        for dependent in (*unit.required_by, *unit.wanted_by):
            component = dependent.component
            if (
                not dependent.serving
                or type(component).dependency_changed is Component.dependency_changed
            ):
                continue
            try:
                with trio.fail_after(NOTIFY_TIMEOUT_SECONDS):
                    await component.dependency_changed(unit.component)
            except Exception:
                _log.exception(
                    "component failed to handle a dependency change",
                    extra={"component": dependent.name, "dependency": unit.name},
                )

    async def _restart_critical_unit(self, unit: Unit) -> None:
        """Restart a failed critical component and its dependents, one restart at a time."""
        unit.restoring = True
        try:
            async with self._restart_lock:
                if not unit.serving:
                    await self._restart_with_dependents(unit)
        finally:
            unit.restoring = False

    async def _restart_with_dependents(self, unit: Unit) -> None:
        affected = self._running_dependents(unit)
        stop = OrderedStop(self._runtime, f"{unit.name} failed", affected)
        await stop.run()
        if stop.abandoned:
            self._stop_node_for_critical_failure(
                unit, f"{stop.abandoned[0].name} could not be stopped for the restart"
            )
            return
        while True:
            delay = unit.backoff.next_delay(trio.current_time())
            if unit.backoff.exhausted:
                self._stop_node_for_critical_failure(unit, "retry budget exhausted")
                return
            await trio.sleep(delay)
            if await self._start(unit, attempts=1):
                break
        await self._finish_restore(unit)
        for dependent in affected:
            await self._restart_dependent_unit(dependent)

    async def _restart_dependent_unit(self, unit: Unit) -> None:
        """Start a component again after the dependency that it needs was restarted."""
        if any(not dependency.serving for dependency in unit.requires):
            # Whatever restores the dependency starts the components that were skipped.
            unit.set_state(ComponentState.SKIPPED)
            started = False
        else:
            started = await self._start(unit, self._runtime.options.retry.attempts)
        if started:
            await self._on_restored(unit)
            await self._notify_dependents(unit)
            self._restart_failed_dependents(unit)
        elif unit.criticality is Criticality.CRITICAL:
            self._stop_node_for_critical_failure(
                unit, "did not start again after its dependency was restarted"
            )
        else:
            self._schedule_background_restart(unit)

    def _stop_node_for_critical_failure(self, unit: Unit, why: str) -> None:
        _log.critical("stopping the node: critical component %s failed: %s", unit.name, why)
        self._stop_node(f"critical component lost: {unit.name} ({why})")

    def _running_dependents(self, unit: Unit) -> list[Unit]:
        """Return the running units that transitively require *unit*, dependencies first."""
        found: set[Unit] = set()
        pending = [unit]
        while pending:
            for dependent in pending.pop().required_by:
                if dependent not in found and dependent.tasks:
                    found.add(dependent)
                    pending.append(dependent)
        units = self._runtime.units
        edges = {
            name: [one.name for one in (*member.requires, *member.wants)]
            for name, member in units.items()
            if member in found
        }
        return [units[name] for name in topological_order(internal_edges(edges))]
