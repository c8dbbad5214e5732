"""The component that pairs this cluster with other sites, and carries calls between them."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Final

from novacron.config.schema import Settings
from novacron.dwcp import Dwcp
from novacron.network import Network
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.security import Security
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron.orchestration.sites.pairing.wiring import PairingServices

LOAD_SECONDS: Final = 5.0


class SitePairing(Feature["PairingServices"]):
    name: ClassVar[str] = "site_pairing"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = ("site.forward", "site.break", "site.reach")

    def __init__(
        self,
        orchestration: Orchestration,
        security: Security,
        network: Network,
        dwcp: Dwcp | None,
        settings: Settings,
    ) -> None:
        super().__init__(orchestration)
        self._security = security
        self._network = network
        self._dwcp = dwcp
        self._settings = settings
        orchestration.hooks.sites_support.provide(self._all_support)

    def build(self) -> PairingServices:
        from novacron.orchestration.sites.pairing.wiring import PairingServices

        return PairingServices(
            self.context,
            self._security,
            self._network,
            self._dwcp,
            self._settings,
            lambda: self.orchestration.request_missing_handlers("site_"),
        )

    async def _all_support(self, version: int) -> bool | None:
        """Loads the feature only if the cluster is paired."""
        cluster = self.context.cluster
        if await cluster.load(LOAD_SECONDS) is None:
            return None if cluster.is_starting else True
        from novacron.orchestration.frame.records.pairings import PAIRINGS

        if all(one.state != "paired" for one in cluster.view(PAIRINGS).values()):
            return True
        try:
            services = await self.use()
        except VmUnavailableError:
            return None
        return await services.partner_releases.all_support(version)
