"""The first post-init step: a deep health check of all started components."""

from __future__ import annotations

import trio

from novacron.component import (
    Component,
    ComponentState,
    Criticality,
    HealthDepth,
    HealthState,
    NodeView,
    Phase,
)
from novacron.errors import BootError, TransientError

RECHECK_SECONDS = 10.0


class SystemUnhealthyError(BootError, TransientError):
    """A critical component started, but fails its deep check."""

    code = "boot.system_unhealthy"


class SystemHealth(Component):
    """Runs a deep health check of all components concurrently, before READY."""

    name = "system_health"
    phase = Phase.POST_INIT
    criticality = Criticality.CRITICAL

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Check all components. Raises the retryable SystemUnhealthyError for a critical one."""
        health = await self._node.health(HealthDepth.DEEP)
        for status in self._node.components():
            result = health[status.name]
            if status.phase is Phase.POST_INIT or result.state is not HealthState.UNHEALTHY:
                continue
            if status.state is ComponentState.FAILED:
                continue  # Its start failure is already reported as a degradation.
            if status.criticality is Criticality.CRITICAL:
                raise SystemUnhealthyError(
                    f"{status.name} started but is not healthy",
                    why=result.message,
                    remedy=f"check the log of {status.name}",
                )
            warning = f"{status.name} is not healthy: {result.message}"
            self._node.warn(warning)
            nursery.start_soon(self._withdraw_warning_when_healthy, status.name, warning)

    async def _withdraw_warning_when_healthy(self, name: str, warning: str) -> None:
        """Clear the node's warning about component *name* once it is no longer degraded."""
        while True:
            await trio.sleep(RECHECK_SECONDS)
            if all(entry["name"] != name for entry in self._node.degraded()):
                self._node.withdraw_warning(warning)
                return

    async def shutdown(self) -> None:
        """Do nothing: the component holds no resources."""
