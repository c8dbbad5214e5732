"""The component that shuts the whole cluster down."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.shutdown.wiring import ShutdownServices


class ClusterShutdown(Feature["ShutdownServices"]):
    name: ClassVar[str] = "cluster_shutdown"
    peer_calls: ClassVar[tuple[str, ...]] = (
        "shutdown.read",
        "shutdown.guests",
        "shutdown.node",
        "shutdown.cancel",
    )

    def __init__(self, orchestration: Orchestration, vms: Vms, nodes: Nodes) -> None:
        super().__init__(orchestration, vms, nodes)
        self._vms = vms
        self._nodes = nodes

    async def has_records(self) -> bool:
        return False

    def build(self) -> ShutdownServices:
        from novacron.orchestration.shutdown.wiring import ShutdownServices

        return ShutdownServices(
            self.host,
            self.context,
            self._vms.services,
            self._nodes.services,
            self.orchestration.nursery,
        )
