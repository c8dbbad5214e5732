"""Constructs the services for disks, snapshots, the trash and pools."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.pool_sharing import PoolSharing
from novacron.orchestration.host.wiring import load_given_up_pools
from novacron.orchestration.nodes.vm_history.service import VmHistoryService
from novacron.orchestration.storage.clones import Clones
from novacron.orchestration.storage.disk_moves import DiskMoves
from novacron.orchestration.storage.disks import Disks
from novacron.orchestration.storage.exports import VmExports
from novacron.orchestration.storage.lost_pools import LostPools
from novacron.orchestration.storage.pool_locks import PoolLocks
from novacron.orchestration.storage.pool_proofs import PoolSharingProofs
from novacron.orchestration.storage.pools import PoolService
from novacron.orchestration.storage.restores import VmRestores
from novacron.orchestration.storage.root_swaps import RootSwaps
from novacron.orchestration.storage.shared_pools import SharedPools
from novacron.orchestration.storage.snapshots import Snapshots
from novacron.orchestration.storage.temporary_snapshots import TemporarySnapshots
from novacron.orchestration.storage.trash import Trash
from novacron.orchestration.storage.trash_recovery import FolderRecovery
from novacron.orchestration.vms.wiring import VmServices

if TYPE_CHECKING:
    from novacron.component import JsonObject


class StorageServices(FeatureServices):
    def __init__(self, host: Host, context: NodeContext, vms: VmServices) -> None:
        self.vms, self._host, self._context = vms, host, context
        overlays, store, reservations = vms.overlays, vms.trash_store, Reservations(context.hooks)
        self.sharing = PoolSharing(host.pools, context.peers)
        self.proofs = PoolSharingProofs(host.records, host.pools, self.sharing, context.peers)
        self.pools = PoolService(host, context, overlays, store, self.sharing, self.proofs)
        self.shared_pools = SharedPools(host, context, self.pools, lambda: self.pool_locks)
        for method in ("pool.hold_lock", "pool.try_lock"):
            context.peers.register_handler(method, partial(self._serve_lock_probe, method))
        self.restores = VmRestores(host, overlays, store, reservations)
        self.snapshots = Snapshots(host, overlays, self.restores)
        self.disks = Disks(host, overlays, self.restores, store)
        self.temporary_snapshots = TemporarySnapshots(host, overlays)
        self.disk_moves = DiskMoves(host, overlays, store, self.restores)
        self.clones = Clones(host, context.hooks, overlays, self.snapshots)
        self.exports = VmExports(host, self.temporary_snapshots)
        self.history = VmHistoryService(host.inventory, context)
        revival = FolderRecovery(host, context, self.restores, store, reservations)
        roots = RootSwaps(host, overlays, store)
        self.trash = Trash(
            host, self.snapshots, self.disks, roots, revival, self.pools, context.own.name
        )
        self.firmware = self.trash.firmware

    async def open(self) -> None:
        await load_given_up_pools(self._host)
        await self.shared_pools.open()

    @property
    def health_problem(self) -> str:
        return self.shared_pools.health_problem

    @cached_property
    def lost_pools(self) -> LostPools:
        return LostPools(self._host, self.vms.trash_store, self._context)

    @cached_property
    def pool_locks(self) -> PoolLocks:
        return PoolLocks(self._host.pools, self._context.peers, self._context.own)

    async def _serve_lock_probe(self, method: str, node: str, body: JsonObject) -> JsonObject:
        return await self.pool_locks.handlers[method](node, body)

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            self.temporary_snapshots.controller,
            self.trash.controller,
            self.history.controller,
            self.shared_pools.controller,
            self.shared_pools.reports.controller,
        )
