"""What the operations on pairings, protections and copies, and moves between sites would change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group
from novacron.orchestration.sites.migration.component import SiteMigration
from novacron.orchestration.sites.pairing.administration import edited, revoked
from novacron.orchestration.sites.pairing.component import SitePairing
from novacron.orchestration.sites.protection.component import SiteProtection
from novacron.orchestration.sites.recovery.component import SiteRecovery
from novacron.pacing import clock

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.host.promises import Change
    from novacron.orchestration.sites.migration.requests import MigrateVmToSite
    from novacron.orchestration.sites.pairing.requests import EditSite, OfSite
    from novacron.orchestration.sites.protection.requests import (
        OfSiteCopy,
        ProtectVms,
        UnprotectVms,
    )
    from novacron.orchestration.sites.recovery.requests import SwitchSite


class Changes(Group):
    async def site_protect(self, caller: Caller, request: ProtectVms) -> Change:
        return await (await self._use(SiteProtection)).administration.plan_protect(request)

    async def site_unprotect(self, caller: Caller, request: UnprotectVms) -> Change:
        return await (await self._use(SiteProtection)).administration.plan_unprotect(request)

    async def site_discard(self, caller: Caller, request: OfSiteCopy) -> Change:
        return await (await self._use(SiteProtection)).administration.plan_discard(request)

    async def site_edit(self, caller: Caller, request: EditSite) -> Change:
        old = await (await self._use(SitePairing)).administration.find(request.site)
        return (await self._use(SiteProtection)).change_of_pairing(old, edited(old, request))

    async def site_revoke(self, caller: Caller, request: OfSite) -> Change:
        old = await (await self._use(SitePairing)).administration.find(request.site)
        return (await self._use(SiteProtection)).change_of_pairing(old, revoked(old, clock.wall()))

    async def site_switch(self, caller: Caller, request: SwitchSite) -> Change:
        return await (await self._use(SiteRecovery)).switches.plan(request)

    async def site_migrate(self, caller: Caller, request: MigrateVmToSite) -> Change:
        return await (await self._use(SiteMigration)).departures.change(request)
