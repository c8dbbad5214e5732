"""The component that adds and removes Ceph pools, and follows those of the cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.storage.component import Storage
from novacron.security import Security

if TYPE_CHECKING:
    from novacron.orchestration.storage.ceph.wiring import CephServices


class Ceph(Feature["CephServices"]):
    name: ClassVar[str] = "ceph"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = ("ceph.try",)

    def __init__(
        self,
        orchestration: Orchestration,
        nodes: Nodes,
        storage: Storage,
        security: Security | None,
    ) -> None:
        super().__init__(orchestration, nodes, storage)
        self._keyring = security.keyring if security else None

    async def add_pools(self) -> None:
        from novacron.vm.storage.rbd.saved_pools import SavedRbdPools

        self.saved = SavedRbdPools(self.context.data, self.host.pools, self._keyring)
        await self.saved.load()

    async def close_pools(self) -> None:
        if hasattr(self, "saved"):  # The host's start may have failed before.
            await self.saved.close()

    async def is_needed_by_running_vms(self) -> bool:
        """A blocklist entry that expires would let a VM's former QEMU write."""
        return bool(self.saved.servers)

    def build(self) -> CephServices:
        from novacron.orchestration.storage.ceph.wiring import CephServices

        return CephServices(
            self.host,
            self.context,
            self.saved,
            self._services_of(Nodes),
            self._services_of(Storage),
        )
