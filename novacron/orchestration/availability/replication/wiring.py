"""Constructs the services that send and hold replicas."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.availability.replication.leftovers import LeftoverReplicas
from novacron.orchestration.availability.replication.promises import ReplicaPromises
from novacron.orchestration.availability.replication.replica_store import ReplicaStore
from novacron.orchestration.availability.replication.replicas import Replicas
from novacron.orchestration.availability.replication.service import Replication
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.storage.images.wiring import ImageServices
from novacron.orchestration.vms.wiring import VmServices


class ReplicationServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        vms: VmServices,
        nodes: NodeServices,
        images: ImageServices,
    ) -> None:
        self.store = ReplicaStore(
            host, vms.provisioner, context.peers, images.fetcher, vms.replica_index
        )
        self.replication = Replication(host, context, nodes, self.store, vms.replica_status)
        self.replicas = Replicas(host, vms.provisioner, self.store, Reservations(context.hooks))
        self.promises = ReplicaPromises(host, nodes)
        self._leftovers = LeftoverReplicas(self.store, nodes.neighbours, context.peers)

    async def open(self) -> None:
        self.replication.open()

    def background_work(self) -> Sequence[BackgroundWork]:
        return self.replication.controller, self._leftovers.controller
