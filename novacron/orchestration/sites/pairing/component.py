"""The component that pairs this cluster with other sites, and carries calls between them."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Final

from novacron.config.schema import Settings
from novacron.dwcp import Dwcp
from novacron.network import Network
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature
from novacron.security import Security

if TYPE_CHECKING:
    from novacron.orchestration.sites.pairing.wiring import PairingServices

LOAD_SECONDS: Final = 5.0


class SitePairing(Feature["PairingServices"]):
    name: ClassVar[str] = "site_pairing"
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
        orchestration.hooks.sites_support = self._all_support

    async def has_records(self) -> bool:
        return False  # They are all in the cluster state, which starts after READY.

    def build(self) -> PairingServices:
        from novacron.orchestration.sites.pairing.wiring import PairingServices

        return PairingServices(
            self.context,
            self._security,
            self._network,
            self._dwcp,
            self._settings,
            self._request_missing_handlers,
        )

    async def _all_support(self, version: int) -> bool | None:
        """Loads the feature only if the cluster is paired."""
        cluster = self.context.cluster
        if await cluster.load(LOAD_SECONDS) is None:
            return None if cluster.is_starting else True
        from novacron.orchestration.sites.pairing.records import PAIRINGS

        if all(one.state != "paired" for one in cluster.view(PAIRINGS).values()):
            return True
        services = await self.use_if_up()
        return None if services is None else await services.partner_releases.all_support(version)

    def _request_missing_handlers(self) -> str:
        """Have the features load that may serve other sites, and name those that have not."""
        missing = [
            one
            for one in self.orchestration.features.values()
            if one.loaded is None and type(one).__module__.startswith(__name__.rsplit(".", 2)[0])
        ]
        for feature in missing:
            feature.request_load()
        names = ", ".join(one.name for one in missing)
        return names and f"these components are not running: {names}"
