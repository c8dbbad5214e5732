"""The component that copies this node's protected VMs to other sites."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.availability.replication.component import VmReplication
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.sites.copies.component import SiteCopies
from novacron.orchestration.storage.component import Storage

if TYPE_CHECKING:
    from novacron.orchestration.host.hooks import HeldSiteCopy, RestoredVm
    from novacron.orchestration.sites.protection.names import SiteVmNames
    from novacron.orchestration.sites.protection.wiring import ProtectionServices
    from novacron.vm.spec import Vm


class SiteProtection(Feature["ProtectionServices"]):
    name: ClassVar[str] = "site_protection"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = ("copies.send",)

    def __init__(
        self,
        orchestration: Orchestration,
        copies: SiteCopies,
        storage: Storage,
        replication: VmReplication,
        nodes: Nodes,
    ) -> None:
        # Replication loads first, so that a round can wait for that of a replica.
        super().__init__(orchestration, copies, storage, replication, nodes)
        self._promise(lambda services: services.copy_promises.of)
        orchestration.hooks.site_copies_on.provide(self._copies_on)
        orchestration.hooks.site_vms_named.provide(lambda name: self._vm_names.named(name))
        orchestration.hooks.site_uses_of.provide(self._uses_of)
        orchestration.hooks.site_round_seconds.provide(self._round_seconds)
        orchestration.hooks.protections_lost_by.provide(self._protections_lost_by)

    def build(self) -> ProtectionServices:
        from novacron.orchestration.sites.protection.wiring import ProtectionServices

        return ProtectionServices(
            self.host,
            self.context,
            self._services_of(SiteCopies),
            self._services_of(Storage),
            self._services_of(Nodes).neighbours,
        )

    @cached_property
    def _vm_names(self) -> SiteVmNames:
        from novacron.orchestration.sites.protection.names import SiteVmNames

        return SiteVmNames(self.context.cluster)

    def _copies_on(self, node: str) -> list[HeldSiteCopy]:
        """Like the hooks below, it reads only records, so it works while the component is down."""
        from novacron.orchestration.sites.protection.uses import copies_on

        return copies_on(self.context.cluster, node)

    def _uses_of(self, project: str) -> dict[str, set[str]]:
        from novacron.orchestration.sites.protection.uses import uses_of_project

        return uses_of_project(self.context.cluster, project)

    def _round_seconds(self, vm: Vm) -> float:
        from novacron.orchestration.sites.protection.uses import round_seconds

        return round_seconds(self.context.cluster, vm)

    def _protections_lost_by(self, restore: RestoredVm) -> list[str]:
        from novacron.orchestration.sites.protection.restore_notes import notes_on_restore

        return notes_on_restore(self.context.cluster, restore)
