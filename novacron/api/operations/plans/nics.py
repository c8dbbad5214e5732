"""What the operations on a VM's NICs and firewall would change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group
from novacron.orchestration.networks.component import GuestNetworks

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.host.promises import Change
    from novacron.orchestration.networks import requests


class Changes(Group):
    async def vm_nic_add(self, caller: Caller, request: requests.AddNic) -> Change:
        return (await self._use(GuestNetworks)).nics.plan_add(
            request, by_member=caller.scope.is_member
        )

    async def vm_nic_edit(self, caller: Caller, request: requests.EditNic) -> Change:
        return (await self._use(GuestNetworks)).nics.plan_edit(
            request, by_member=caller.scope.is_member
        )

    async def vm_nic_remove(self, caller: Caller, request: requests.OfNic) -> Change:
        return (await self._use(GuestNetworks)).nics.plan_remove(request)

    async def vm_firewall_edit(self, caller: Caller, request: requests.EditFirewall) -> Change:
        return await (await self._use(GuestNetworks)).firewalls.plan_edit(request)

    async def vm_firewall_add(self, caller: Caller, request: requests.AddFirewallRule) -> Change:
        return await (await self._use(GuestNetworks)).firewalls.plan_add_rule(request)

    async def vm_firewall_remove(
        self, caller: Caller, request: requests.RemoveFirewallRule
    ) -> Change:
        return (await self._use(GuestNetworks)).firewalls.plan_remove_rule(request)

    async def vm_firewall_rule_remove(
        self, caller: Caller, request: requests.OfFirewallRule
    ) -> Change:
        return (await self._use(GuestNetworks)).firewalls.plan_remove_rule_by_id(request)
