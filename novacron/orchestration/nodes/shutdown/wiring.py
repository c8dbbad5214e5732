"""Constructs both ends of a cluster shutdown."""

from __future__ import annotations

import trio

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.shutdown.coordinator import ShutdownCoordinator
from novacron.orchestration.nodes.shutdown.local import LocalShutdown
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.vms.wiring import VmServices


class ShutdownServices(FeatureServices):
    """*nursery* lasts as long as the host."""

    def __init__(
        self,
        host: Host,
        context: NodeContext,
        vms: VmServices,
        nodes: NodeServices,
        nursery: trio.Nursery,
    ) -> None:
        self.local_shutdown = LocalShutdown(
            host, context, vms.agent.autostart, nodes.departures, nursery
        )
        self.coordinator = ShutdownCoordinator(host.tasks, context, self.local_shutdown)
