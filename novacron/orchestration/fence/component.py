"""The component that renews this node's lease, and keeps a VM from running on two nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar

from novacron.component import Criticality
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.fence import MARK_KIND
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.fence.wiring import FenceServices
    from novacron.orchestration.nodes.neighbours import Neighbour


class Fencing(Feature["FenceServices"]):
    name: ClassVar[str] = "fence"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    criticality: ClassVar[Criticality] = Criticality.CRITICAL
    peer_calls: ClassVar[tuple[str, ...]] = ("vm.writes_ended", "vm.readiness")

    def __init__(self, orchestration: Orchestration, vms: Vms, nodes: Nodes | None) -> None:
        super().__init__(orchestration, vms)
        self._nodes = nodes
        self._provide(orchestration.hooks.leases, lambda services: services.fence)
        self._provide(orchestration.hooks.ownership, lambda services: services.ownership)
        self._provide(orchestration.hooks.quorum_check, lambda services: services.quorum.confirm)
        self._provide(orchestration.hooks.start_order, lambda services: services.start_order.wait)
        self._provide(orchestration.hooks.before_task, lambda services: services.before_task)

    async def is_needed_by_running_vms(self) -> bool:
        """A VM that another node could run needs its lease, or a check of its owner."""
        host = self.host
        return (
            not self.context.is_standalone
            or any(pool.shared for pool in host.pools.all())
            or any(
                vm.on_node_loss != "wait" or vm.replicate_seconds
                for vm in host.inventory.vms.values()
            )
            or bool(await host.records.ids(MARK_KIND))
        )

    async def _query_neighbours(self) -> Sequence[Neighbour]:
        """Raises VmUnavailableError if ``nodes`` cannot load: the caller then refuses a start."""
        assert self._nodes is not None
        return await (self._nodes.loaded or await self._nodes.use()).neighbours.query_all()

    def _is_planned_absence(self, node: str) -> bool:
        nodes = self._nodes.loaded if self._nodes is not None else None
        return nodes is not None and nodes.is_planned_absence(node)

    def build(self) -> FenceServices:
        from novacron.orchestration.fence.wiring import FenceServices

        return FenceServices(
            self.host,
            self.context,
            self._services_of(Vms),
            self._query_neighbours,
            self.orchestration.peer_access.wait_for_peer,
            self._is_planned_absence,
        )
