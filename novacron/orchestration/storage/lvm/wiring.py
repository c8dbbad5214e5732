"""Constructs the services for LVM pools."""

from __future__ import annotations

from collections.abc import Sequence

import trio

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.storage.lvm.additions import Additions
from novacron.orchestration.storage.lvm.adoption import Adoption
from novacron.orchestration.storage.lvm.fencing import SanFencing
from novacron.orchestration.storage.lvm.former_cluster import FormerCluster
from novacron.orchestration.storage.lvm.metadata_copies import MetadataCopies
from novacron.orchestration.storage.lvm.metrics import LvmMetrics
from novacron.orchestration.storage.lvm.moved_luns import MovedLuns
from novacron.orchestration.storage.lvm.parts import Parts
from novacron.orchestration.storage.lvm.pools import LvmPools
from novacron.orchestration.storage.lvm.restores import Restores
from novacron.orchestration.storage.lvm.sightings import Sightings
from novacron.orchestration.storage.wiring import StorageServices
from novacron.vm.storage.lvm.saved_pools import SavedLvmPools


class LvmServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        saved: SavedLvmPools,
        nodes: NodeServices,
        storage: StorageServices,
        fence: FenceServices,
    ) -> None:
        self.saved = saved
        self.fencing = SanFencing(host, context, saved, fence)
        self.adoption = Adoption(host, context.cluster, saved, self.fencing)
        sightings = Sightings(context.peers, saved, self.adoption.search_again)
        copies = MetadataCopies(host, context.peers, saved, self.fencing, nodes.neighbours)
        self.former_cluster = FormerCluster(context, saved, self.fencing)
        parts = Parts(
            saved, sightings, self.adoption, self.fencing, copies, self.former_cluster, trio.Lock()
        )
        self.additions = Additions(host, context, parts, nodes.neighbours, storage)
        self.pools = LvmPools(host, context, parts, nodes.neighbours, storage.pools)
        self.restores = Restores(host, context, parts, self.pools)
        self.moved_luns = MovedLuns(host, saved, fence)
        self.metrics = LvmMetrics(host.pools, saved, self.fencing, nodes.own)

    @property
    def health_problem(self) -> str:
        return next(iter(self.adoption.conflicts.values()), "")

    def background_work(self) -> Sequence[BackgroundWork]:
        fencing = self.fencing.controller, self.fencing.path_watch, self.moved_luns.controller
        return self.adoption.controller, *fencing, self.metrics.controller
