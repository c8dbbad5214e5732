"""The component that tests, switches and promotes the copies of VMs at another site."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Final

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.migration.component import Migration
from novacron.orchestration.networks.component import GuestNetworks
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.sites.copies.component import SiteCopies
from novacron.orchestration.sites.protection.component import SiteProtection
from novacron.orchestration.storage.images.component import VmImages
from novacron.orchestration.vms.component import Vms
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron.orchestration.sites.recovery.wiring import RecoveryServices
    from novacron.vm.spec import Vm

LOAD_SECONDS: Final = 5.0


class SiteRecovery(Feature["RecoveryServices"]):
    name: ClassVar[str] = "site_recovery"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = (
        "site.inspect",
        "site.labels",
        *(f"site.step.{verb}" for verb in ("begin", "watch", "release", "end", "cancel_test")),
    )

    def __init__(
        self,
        orchestration: Orchestration,
        vms: Vms,
        images: VmImages,
        networks: GuestNetworks,
        copies: SiteCopies,
        protection: SiteProtection,
        nodes: Nodes,
        migration: Migration,
    ) -> None:
        super().__init__(orchestration, vms, images, networks, copies, protection, nodes, migration)
        orchestration.hooks.check_primary_site.provide(self._check_start)

    def build(self) -> RecoveryServices:
        from novacron.orchestration.sites.recovery.wiring import RecoveryServices

        return RecoveryServices(
            self.host,
            self.context,
            self._services_of(Vms),
            self._services_of(VmImages),
            self._services_of(GuestNetworks),
            self._services_of(SiteCopies),
            self._services_of(SiteProtection),
            self._services_of(Nodes),
            self._services_of(Migration),
        )

    async def _check_start(self, vm: Vm) -> None:
        """Works while the component is down, which must neither stop VMs nor start old copies."""
        cluster = self.context.cluster
        if await cluster.load(LOAD_SECONDS) is None:
            return
        from novacron.orchestration.frame.records.pairings import PAIRINGS

        if not cluster.view(PAIRINGS):
            return
        try:
            services = await self.use()
        except VmUnavailableError:
            from novacron.orchestration.sites.recovery.primaries import Primaries, check_may_start

            primaries = Primaries(cluster)
            await primaries.refresh(vm.id)
            check_may_start(cluster, primaries.of(vm.id), vm)
        else:
            await services.hearing.check_start(vm)
