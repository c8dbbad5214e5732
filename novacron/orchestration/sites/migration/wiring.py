"""Constructs the two ends of a migration between sites."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.migration.wiring import MigrationServices
from novacron.orchestration.networks.wiring import NetworkServices
from novacron.orchestration.sites.copies.wiring import CopyServices
from novacron.orchestration.sites.migration.admission import SiteAdmission
from novacron.orchestration.sites.migration.arrival_records import ArrivalRecords
from novacron.orchestration.sites.migration.departures import Departures
from novacron.orchestration.sites.migration.reception import Reception
from novacron.orchestration.sites.recovery.wiring import RecoveryServices


class SiteMigrationServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        migration: MigrationServices,
        networks: NetworkServices,
        copies: CopyServices,
        recovery: RecoveryServices,
    ) -> None:
        sites, hearing = copies.sites, recovery.hearing
        self.departures = Departures(host, context, sites, migration.source, hearing)
        admission = SiteAdmission(host, context, sites, recovery.inspector, networks.networks)
        Reception(host, context, sites, admission, migration.destination)
        self._records = ArrivalRecords(host, hearing, copies.copies)

    def background_work(self) -> Sequence[BackgroundWork]:
        return (self._records.controller,)
