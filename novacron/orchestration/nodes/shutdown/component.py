"""The component that shuts the whole cluster down."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.nodes.shutdown.wiring import ShutdownServices


class ClusterShutdown(Feature["ShutdownServices"]):
    name: ClassVar[str] = "cluster_shutdown"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = (
        "shutdown.read",
        "shutdown.guests",
        "shutdown.node",
        "shutdown.cancel",
    )

    def __init__(self, orchestration: Orchestration, vms: Vms, nodes: Nodes) -> None:
        super().__init__(orchestration, vms, nodes)

    def build(self) -> ShutdownServices:
        from novacron.orchestration.nodes.shutdown.wiring import ShutdownServices

        return ShutdownServices(
            self.host,
            self.context,
            self._services_of(Vms),
            self._services_of(Nodes),
            self.orchestration.nursery,
        )
