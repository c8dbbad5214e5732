"""Evidence from local records and peers about a pool whose identity is not yet known."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.pool_sharing import POOL_IDENTITY, IdentityRequest
from novacron.tasks.queue import Tasks
from novacron.vm.devices.registry import drive_of
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.volumes import directory_of

PEER_TIMEOUT_SECONDS = 5.0


class NodeEvidence:
    """Implements :class:`novacron.vm.storage.pool_presence.PoolEvidence`."""

    def __init__(self, inventory: Inventory, tasks: Tasks, peers: Peers) -> None:
        self._inventory = inventory
        self._tasks = tasks
        self._peers = peers

    def recorded(self, pool: str) -> Mapping[str, str]:
        """Return the paths that the records expect in *pool*, each with its owner."""
        found = {
            image_file(image): f"the image {image.name}"
            for image in self._inventory.images.values()
            if image.pool == pool
        }
        for vm in self._inventory.vms.values():
            if not any(disk.pool == pool and drive_of(disk).writable for disk in vm.disks):
                continue
            is_incomplete = any(task.holding.may_lack_files for task in self._tasks.active(vm.id))
            if not vm.is_arriving and not is_incomplete:
                found[directory_of(vm.id)] = f"the VM {vm.name}"
        return found

    async def identity_on_peers(self, pool: str) -> str:
        """Return the identity that any connected peer has for *pool*, or an empty string."""
        identities: list[str] = []

        async def query_pool_identity(node: str) -> None:
            # A node that is down or runs an older release is no evidence either way.
            with contextlib.suppress(NovaCronError):
                response = await POOL_IDENTITY.call(self._peers, node, IdentityRequest(pool=pool))
                if response.id:
                    identities.append(response.id)
                    nursery.cancel_scope.cancel()

        with trio.move_on_after(PEER_TIMEOUT_SECONDS):
            async with trio.open_nursery() as nursery:
                for node in self._peers.round_trips():
                    nursery.start_soon(query_pool_identity, node)
        return identities[0] if identities else ""
