"""What the operations on guest networks would change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group
from novacron.orchestration.networks.component import GuestNetworks

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.host.promises import Change
    from novacron.orchestration.networks.requests import CreateNetwork, EditNetwork, OfNetwork


class Changes(Group):
    async def network_create(self, caller: Caller, request: CreateNetwork) -> Change:
        return await (await self._use(GuestNetworks)).networks.plan_create(request)

    async def network_edit(self, caller: Caller, request: EditNetwork) -> Change:
        return await (await self._use(GuestNetworks)).networks.plan_edit(request)

    async def network_delete(self, caller: Caller, request: OfNetwork) -> Change:
        return await (await self._use(GuestNetworks)).networks.plan_delete(request.network)
