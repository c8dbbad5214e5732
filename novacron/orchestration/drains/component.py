"""The component that drains this node and rebalances the cluster's VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.migration.component import Migration
from novacron.orchestration.networks.component import GuestNetworks
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.scheduler.component import Scheduling

if TYPE_CHECKING:
    from novacron.orchestration.drains.wiring import DrainServices


class Drains(Feature["DrainServices"]):
    name: ClassVar[str] = "drains"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = ("vm.room", "vm.return")

    def __init__(
        self,
        orchestration: Orchestration,
        nodes: Nodes,
        scheduling: Scheduling,
        migration: Migration,
        networks: GuestNetworks,
    ) -> None:
        super().__init__(orchestration, nodes, scheduling, migration, networks)

    def build(self) -> DrainServices:
        from novacron.orchestration.drains.wiring import DrainServices

        return DrainServices(
            self.host,
            self.context,
            self._services_of(Nodes),
            self._services_of(Scheduling),
            self._services_of(Migration),
            self._services_of(GuestNetworks),
        )
