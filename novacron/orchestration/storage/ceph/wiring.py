"""Constructs the services for the cluster's Ceph pools."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.storage.ceph.blocklist_renewal import BlocklistRenewal
from novacron.orchestration.storage.ceph.pools import CephPools
from novacron.orchestration.storage.wiring import StorageServices
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools


class CephServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        saved: SavedRbdPools,
        nodes: NodeServices,
        storage: StorageServices,
    ) -> None:
        self.pools = CephPools(
            context.cluster, saved, storage.pools, nodes.neighbours.pool_names, context.peers
        )
        self.blocklist_renewal = BlocklistRenewal(host.pools, saved)

    def background_work(self) -> Sequence[BackgroundWork]:
        return self.pools.controller, self.blocklist_renewal.controller
