"""The component that replicates this node's VMs, and holds the replicas of other nodes' VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.storage.images.component import VmImages
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.availability.replication.wiring import ReplicationServices


class VmReplication(Feature["ReplicationServices"]):
    name: ClassVar[str] = "replication"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = (
        "replica.begin",
        "replica.amend",
        "replica.find",
        "replica.drop",
    )

    def __init__(
        self, orchestration: Orchestration, vms: Vms, nodes: Nodes, images: VmImages
    ) -> None:
        super().__init__(orchestration, vms, nodes, images)
        self._provide(orchestration.hooks.replication, lambda services: services.replication)
        self._promise(lambda services: services.promises.check)

    async def is_needed_by_running_vms(self) -> bool:
        """A task must be able to end the round that a replicated VM was left in."""
        vms = self._services_of(Vms)
        return bool(vms.replica_index.by_vm or vms.replica_status.by_vm) or any(
            vm.replicate_seconds for vm in self.host.inventory.vms.values()
        )

    def build(self) -> ReplicationServices:
        from novacron.orchestration.availability.replication.wiring import ReplicationServices

        return ReplicationServices(
            self.host,
            self.context,
            self._services_of(Vms),
            self._services_of(Nodes),
            self._services_of(VmImages),
        )
