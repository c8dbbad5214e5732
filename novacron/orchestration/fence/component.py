"""The component that renews this node's lease, and keeps a VM from running on two nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar

from novacron.component import Criticality
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature
from novacron.orchestration.fence import MARK_KIND
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.fence.wiring import FenceServices
    from novacron.orchestration.nodes.neighbours import Neighbour


class Fencing(Feature["FenceServices"]):
    name: ClassVar[str] = "fence"
    criticality: ClassVar[Criticality] = Criticality.CRITICAL

    def __init__(self, orchestration: Orchestration, vms: Vms, nodes: Nodes | None) -> None:
        super().__init__(orchestration, vms)
        self._vms = vms
        self._nodes = nodes
        orchestration.hooks.leases.provide(self, lambda services: services.fence)
        orchestration.hooks.ownership.provide(self, lambda services: services.ownership)
        orchestration.hooks.before_task.provide(self, lambda services: services.before_task)

    async def has_records(self) -> bool:
        host = self.host
        return (
            await super().has_records()
            or any(pool.shared for pool in host.pools.all())
            or any(
                vm.on_node_loss != "wait" or vm.replicate_seconds
                for vm in host.inventory.vms.values()
            )
            or bool(await host.records.ids(MARK_KIND))
        )

    async def _query_neighbours(self) -> Sequence[Neighbour]:
        """Raises VmUnavailableError while ``nodes`` is down: the caller then refuses a start."""
        assert self._nodes is not None
        return await (await self._nodes.load()).neighbours.query_all()

    def build(self) -> FenceServices:
        from novacron.orchestration.fence.wiring import FenceServices

        return FenceServices(
            self.host,
            self.context,
            self._vms.services,
            self._query_neighbours,
            self.orchestration.peer_access.wait_for_peer,
        )
