"""The bridges that a node offers to its VMs, and where their taps come from."""

from __future__ import annotations

from pathlib import Path

import trio

from novacron.config.schema import VmSettings
from novacron.vm.errors import VmInvalidError
from novacron.vm.networks import tap
from novacron.vm.networks.client import NetworkService


def check_bridge(bridge: str, allowed: tuple[str, ...]) -> None:
    """Raises VmInvalidError: the operator of this host does not offer it, or it is not there."""
    if bridge not in allowed:
        raise VmInvalidError(
            f"cannot connect a VM to {bridge}",
            why="this node offers " + (", ".join(allowed) or "no bridge"),
            remedy="add it to the configuration and restart the node, or leave --bridge out for a "
            "network behind this host",
            key="vm.bridges",
        )
    tap.check_exists(bridge)


class Bridges:
    """Without ``vm.network_service`` the node creates taps itself, which root can."""

    def __init__(self, settings: VmSettings) -> None:
        self._allowed = settings.bridges
        path = settings.network_service
        self._service = NetworkService(Path(path)) if path else None

    async def open_tap(self, bridge: str) -> int:
        """The descriptor of a new tap on *bridge*, which the caller closes. Raises VmError."""
        # At every start: a VM that was imported or migrated here has passed no check of this node.
        check_bridge(bridge, self._allowed)
        if self._service is None:
            return await trio.to_thread.run_sync(tap.open_tap, bridge)
        return await self._service.open_tap(bridge)
