"""Constructs the services that drain this node, rebalance VMs, and move them in an outage."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.network import Network
from novacron.orchestration.availability.drains.drainer import NodeDrainer
from novacron.orchestration.availability.drains.rebalancer import Rebalancer
from novacron.orchestration.availability.drains.records import Drain
from novacron.orchestration.availability.outages.checks import HostChecks
from novacron.orchestration.availability.outages.service import HostOutages
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.frame.controller import BackgroundWork, Loop
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.migration.wiring import MigrationServices
from novacron.orchestration.networks.wiring import NetworkServices
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.balancing.automatic import AutomaticBalancer
from novacron.orchestration.scheduler.balancing.layout import LayoutReader
from novacron.orchestration.scheduler.balancing.meter import LoadMeter
from novacron.orchestration.scheduler.balancing.room import RoomFinder
from novacron.orchestration.scheduler.balancing.source import BalancingSource
from novacron.orchestration.scheduler.wiring import SchedulerServices
from novacron.security import AuditLog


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
        audit: AuditLog | None,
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
        self.load_meter = LoadMeter(host, context)
        self.balancing_source = source = BalancingSource(
            host, context, self.load_meter, migration.source, nodes, audit
        )
        reader = LayoutReader(nodes, context.peers, source)
        self.room_finder = RoomFinder(nodes, reader, context.settings.fill_to)
        self.rebalancer = Rebalancer(host, context, nodes, migration.source, reader)
        self.balancer = AutomaticBalancer(host, context, nodes, reader, source)
        self.drainer = NodeDrainer(
            host, context, nodes, scheduling.predictor, migration.source, networks.gateways.handover
        )

    async def open(self) -> None:
        await self.load_meter.open()

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            Loop("bring VMs back after a host shutdown", self.drainer.after_start),
            self.load_meter.controller,
            self.balancer.controller,
            Loop("watch the storage and links of VMs", self.outages.run),
        )
