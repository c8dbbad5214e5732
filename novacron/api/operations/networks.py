"""Operations on guest networks, and on the NICs and firewalls of VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject
from novacron.orchestration.networks.component import GuestNetworks

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.networks import requests
    from novacron.orchestration.requests import OfVm


class Networks(Group):
    """Changes are not ``orchestrated``: they need an administrator, and so cannot be forwarded."""

    @operation(
        "network.list",
        "GET /networks",
        action="network.read",
        answer="NetworkList",
        orchestrated=True,
    )
    async def list_networks(self, caller: Caller, request: Nothing) -> JsonObject:
        """List the cluster's guest networks, without their NICs."""
        return await (await self._use(GuestNetworks)).networks.list()

    @operation("network.read", "GET /networks/{network}", answer="GuestNetwork", orchestrated=True)
    async def view(self, caller: Caller, request: requests.OfNetwork) -> JsonObject:
        """Get one guest network with its gateway node, nodes and NICs."""
        return await (await self._use(GuestNetworks)).networks.view(request.network)

    @operation("network.create", "POST /networks", answer="GuestNetwork", creates=True)
    async def create(self, caller: Caller, request: requests.CreateNetwork) -> JsonObject:
        """Create a guest network on all nodes: a lan on an existing `bridge`, or else a private
        network with DHCP, DNS and NAT. The response's `nodes` shows which nodes lack it."""
        return await (await self._use(GuestNetworks)).networks.create(request)

    @operation(
        "network.create.plan",
        "POST /networks/{name}/plan",
        action="network.create",
        answer="GuestNetwork",
        dry_run="always",
    )
    async def plan(self, caller: Caller, request: requests.PlanNetwork) -> JsonObject:
        """Check with all nodes whether a guest network can be created. Creates nothing."""
        return await (await self._use(GuestNetworks)).networks.plan(request)

    @operation("network.edit", "PATCH /networks/{network}", answer="GuestNetwork")
    async def edit(self, caller: Caller, request: requests.EditNetwork) -> JsonObject:
        """Update the given settings of a guest network, or hand its gateway over to another node."""
        return await (await self._use(GuestNetworks)).networks.edit(request)

    @operation("network.delete", "DELETE /networks/{network}", answer="DeletedNetwork")
    async def delete(self, caller: Caller, request: requests.OfNetwork) -> JsonObject:
        """Delete a guest network. Refused while a VM has a NIC on it."""
        return await (await self._use(GuestNetworks)).networks.delete(request.network)


class Nics(Group):
    orchestrated = True

    @operation("vm.nic.add", "POST /vms/{vm}/nics")
    async def add(self, caller: Caller, request: requests.AddNic) -> JsonObject:
        """Add a NIC to a running or stopped VM."""
        return self._task_response(
            await (await self._use(GuestNetworks)).nics.add(request, str(caller))
        )

    @operation("vm.nic.edit", "PATCH /vms/{vm}/nics/{nic}", answer="Vm")
    async def edit(self, caller: Caller, request: requests.EditNic) -> JsonObject:
        """Change a NIC's anti-spoofing, rate limit or trunk, with immediate effect, or the addresses
        of a stopped VM's NIC."""
        return await (await self._use(GuestNetworks)).nics.edit(request)

    @operation("vm.nic.remove", "DELETE /vms/{vm}/nics/{nic}")
    async def remove(self, caller: Caller, request: requests.OfNic) -> JsonObject:
        """Remove a NIC from a VM, and release its addresses."""
        return self._task_response(
            await (await self._use(GuestNetworks)).nics.remove(request, str(caller))
        )


class Firewalls(Group):
    orchestrated = True

    @operation("vm.firewall.read", "GET /vms/{vm}/firewall", action="vm.read", answer="VmFirewall")
    async def view(self, caller: Caller, request: OfVm) -> JsonObject:
        """Get a VM's firewall: its policies, its rules, and every rule that is enforced."""
        return await (await self._use(GuestNetworks)).firewalls.read(request)

    @operation("vm.firewall.edit", "PATCH /vms/{vm}/firewall", answer="VmFirewall")
    async def edit(self, caller: Caller, request: requests.EditFirewall) -> JsonObject:
        """Set what happens to traffic that no rule matches, or reset a VM's firewall."""
        return await (await self._use(GuestNetworks)).firewalls.edit(request)

    @operation("vm.firewall.add", "POST /vms/{vm}/firewall/rules", answer="VmFirewall")
    async def add_rule(self, caller: Caller, request: requests.AddFirewallRule) -> JsonObject:
        """Add a firewall rule. A direction's first rule, if it allows, makes deny its policy."""
        return await (await self._use(GuestNetworks)).firewalls.add_rule(request)

    @operation("vm.firewall.remove", "DELETE /vms/{vm}/firewall/rules/{rule}", answer="VmFirewall")
    async def remove_rule(self, caller: Caller, request: requests.RemoveFirewallRule) -> JsonObject:
        """Remove a firewall rule, also that of a published port. The later rules move up by one number."""
        return await (await self._use(GuestNetworks)).firewalls.remove_rule(request)
