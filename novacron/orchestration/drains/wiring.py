"""Constructs the services that drain this node and rebalance VMs."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.controller import BackgroundWork, Loop
from novacron.orchestration.drains.drainer import NodeDrainer
from novacron.orchestration.drains.rebalancer import Rebalancer
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.migration.wiring import MigrationServices
from novacron.orchestration.networks.wiring import NetworkServices
from novacron.orchestration.nodes.wiring import NodeServices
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
    ) -> None:
        self.rebalancer = Rebalancer(host, context, nodes, migration.source)
        self.drainer = NodeDrainer(
            host, context, nodes, scheduling.predictor, migration.source, networks.gateways.handover
        )

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            Loop("bring VMs back after a host shutdown", self.drainer.after_start),
            self.rebalancer.controller,
        )
