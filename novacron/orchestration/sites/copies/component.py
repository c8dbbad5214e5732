"""The component that holds the copies of other sites' VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.sites.pairing.component import SitePairing

if TYPE_CHECKING:
    from novacron.orchestration.sites.copies.wiring import CopyServices


class SiteCopies(Feature["CopyServices"]):
    name: ClassVar[str] = "site_copies"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = (
        "copies.room",
        "copies.settle",
        "copies.rounds",
        "copies.latest",
    )

    def __init__(self, orchestration: Orchestration, pairing: SitePairing, nodes: Nodes) -> None:
        super().__init__(orchestration, pairing, nodes)

    def build(self) -> CopyServices:
        from novacron.orchestration.sites.copies.wiring import CopyServices

        sites = self._services_of(SitePairing).sites
        neighbours = self._services_of(Nodes).neighbours
        return CopyServices(self.host, self.context, sites, neighbours)

    async def close_pools(self) -> None:
        """Close the copies only now: rounds and tasks use them across a restart of the component."""
        if self.loaded is not None:
            await self.loaded.holder.close()
