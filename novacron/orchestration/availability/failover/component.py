"""The component that takes over and recovers the VMs of lost nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.availability.replication.component import VmReplication
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.fence.component import Fencing
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.storage.component import Storage

if TYPE_CHECKING:
    from novacron.orchestration.availability.failover.wiring import FailoverServices


class VmFailover(Feature["FailoverServices"]):
    name: ClassVar[str] = "failover"
    loads: ClassVar[Loads] = Loads.AFTER_READY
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
        self._provide(orchestration.hooks.takeovers, lambda services: services.takeovers)
        self._promise(lambda services: services.promises.check)

    async def is_needed_by_running_vms(self) -> bool:
        """Another member's VMs may have to be taken over at any time."""
        return not self.context.is_standalone

    def build(self) -> FailoverServices:
        from novacron.orchestration.availability.failover.wiring import FailoverServices

        return FailoverServices(
            self.host,
            self.context,
            self._services_of(Fencing),
            self._services_of(Nodes),
            self._services_of(Storage),
            self._services_of(VmReplication),
        )
