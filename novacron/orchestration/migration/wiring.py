"""Constructs the two ends of a migration."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.migration.destination import MigrationDestination
from novacron.orchestration.migration.history import VmHistoryTransfer
from novacron.orchestration.migration.indexer import ImageIndexer
from novacron.orchestration.migration.source import MigrationSource
from novacron.orchestration.storage.images.wiring import ImageServices
from novacron.orchestration.storage.wiring import StorageServices
from novacron.orchestration.vms.metrics.wiring import MetricServices
from novacron.orchestration.vms.wiring import VmServices


class MigrationServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        vms: VmServices,
        fencing: FenceServices,
        storage: StorageServices,
        images: ImageServices,
        metrics: MetricServices,
    ) -> None:
        peers, fence = context.peers, fencing.migrations
        self.history = VmHistoryTransfer(
            host, metrics.usage, vms.replica_status, peers, context.hooks.loads
        )
        self.source = MigrationSource(host, context, vms.provisioner, storage, self.history, fence)
        self.destination = MigrationDestination(host, images.images, vms.provisioner, peers, fence)
        self.indexer = ImageIndexer(host.inventory, host.pools, peers)

    async def open(self) -> None:
        with contained("restore the history of migrated VMs"):
            await self.history.restore()

    def background_work(self) -> Sequence[BackgroundWork]:
        return (self.indexer.controller,)
