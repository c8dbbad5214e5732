"""Constructs the services that drain this node, rebalance VMs, and move them in an outage."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.network import Network
from novacron.orchestration.controller import BackgroundWork, Loop
from novacron.orchestration.drains.drainer import NodeDrainer
from novacron.orchestration.drains.rebalancer import Rebalancer
from novacron.orchestration.drains.records import Drain
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.migration.wiring import MigrationServices
from novacron.orchestration.networks.wiring import NetworkServices
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.outages.checks import HostChecks
from novacron.orchestration.outages.service import HostOutages
from novacron.orchestration.scheduler.wiring import SchedulerServices


class DrainServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        nodes: NodeServices,
        scheduling: SchedulerServices,
        migration: MigrationServices,
        networks: NetworkServices,
        fencing: FenceServices,
        network: Network | None,
    ) -> None:
        self.outages = HostOutages(
            host,
            context,
            HostChecks(host, context.peers, networks.topology, network),
            nodes,
            fencing,
            migration.source,
            networks.gateways.handover,
            lambda: any(task.kind == Drain.KIND for task in host.tasks.unfinished()),
        )
        self.rebalancer = Rebalancer(host, context, nodes, migration.source)
        self.drainer = NodeDrainer(
            host, context, nodes, scheduling.predictor, migration.source, networks.gateways.handover
        )

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            Loop("bring VMs back after a host shutdown", self.drainer.after_start),
            self.rebalancer.controller,
            Loop("watch the storage and links of VMs", self.outages.run),
        )
