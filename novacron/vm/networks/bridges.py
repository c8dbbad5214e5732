"""The bridges that a node offers to its VMs, and the creation of taps on them."""

from __future__ import annotations

from pathlib import Path

import trio

from novacron.config.schema import VmSettings
from novacron.vm.errors import VmInvalidError
from novacron.vm.networks import tap
from novacron.vm.networks.client import NetworkServiceClient
from novacron.vm.networks.messages import PortDescriptors


def check_bridge(bridge: str, allowed: tuple[str, ...]) -> None:
    """Raise VmInvalidError unless *bridge* is allowed on this node and exists."""
    if bridge not in allowed:
        raise VmInvalidError(
            f"cannot connect a VM to {bridge}",
            why="this node allows " + (", ".join(allowed) or "no bridge"),
            remedy="add the bridge to the configuration and restart the node, or omit --bridge to use NAT",
            key="vm.bridges",
        )
    tap.check_exists(bridge)


class Bridges:
    """Opens taps through ``vm.network_service``, or directly (as root) if that is unset."""

    def __init__(self, settings: VmSettings) -> None:
        self._allowed = settings.bridges
        path = settings.network_service
        self._service = NetworkServiceClient(Path(path)) if path else None

    async def open_tap(self, bridge: str) -> int:
        """Create a tap on *bridge*; the caller closes the returned descriptor. Raises VmError."""
        # At every start: a VM that was imported or migrated here has passed no check of this node.
        check_bridge(bridge, self._allowed)
        if self._service is None:
            return await trio.to_thread.run_sync(tap.open_tap, bridge)
        return await self._service.open_tap(bridge)

    async def open_queues(self, bridge: str, queues: int) -> PortDescriptors:
        """Like :meth:`open_tap`, but with several queues, and vhost-net if the host has it."""
        check_bridge(bridge, self._allowed)
        if self._service is None:
            return await trio.to_thread.run_sync(tap.open_queues, bridge, queues)
        return await self._service.open_queues(bridge, queues)
