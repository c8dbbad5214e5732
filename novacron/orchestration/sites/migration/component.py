"""The component that migrates VMs to and from other sites."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.migration.component import Migration
from novacron.orchestration.networks.component import GuestNetworks
from novacron.orchestration.sites.copies.component import SiteCopies
from novacron.orchestration.sites.recovery.component import SiteRecovery

if TYPE_CHECKING:
    from novacron.orchestration.sites.migration.wiring import SiteMigrationServices


class SiteMigration(Feature["SiteMigrationServices"]):
    name: ClassVar[str] = "site_migration"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = ("site.migration.fit",)

    def __init__(
        self,
        orchestration: Orchestration,
        migration: Migration,
        networks: GuestNetworks,
        copies: SiteCopies,
        recovery: SiteRecovery,
    ) -> None:
        super().__init__(orchestration, migration, networks, copies, recovery)
        self._provide(
            orchestration.hooks.route_to_site, lambda services: services.departures.route_to
        )

    def build(self) -> SiteMigrationServices:
        from novacron.orchestration.sites.migration.wiring import SiteMigrationServices

        return SiteMigrationServices(
            self.host,
            self.context,
            self._services_of(Migration),
            self._services_of(GuestNetworks),
            self._services_of(SiteCopies),
            self._services_of(SiteRecovery),
        )
