"""The component that takes over and recovers the VMs of lost nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature
from novacron.orchestration.fence.component import Fencing
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.replication.component import VmReplication
from novacron.orchestration.storage.component import Storage

if TYPE_CHECKING:
    from novacron.orchestration.failover.wiring import FailoverServices


class VmFailover(Feature["FailoverServices"]):
    name: ClassVar[str] = "failover"
    peer_calls: ClassVar[tuple[str, ...]] = ("vm.obstacles",)

    def __init__(
        self,
        orchestration: Orchestration,
        fencing: Fencing,
        nodes: Nodes,
        storage: Storage,
        replication: VmReplication,
    ) -> None:
        super().__init__(orchestration, fencing, nodes, storage, replication)
        self._fencing = fencing
        self._nodes = nodes
        self._storage = storage
        self._replication = replication
        orchestration.hooks.takeovers.provide(self, lambda services: services.takeovers)

    def build(self) -> FailoverServices:
        from novacron.orchestration.failover.wiring import FailoverServices

        return FailoverServices(
            self.host,
            self.context,
            self._fencing.services,
            self._nodes.services,
            self._storage.services,
            self._replication.services,
        )
