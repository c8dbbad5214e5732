"""Operations on guest networks, and on the NICs and firewalls of VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, members, operation
from novacron.errors import VmConflictError, VmNotFoundError
from novacron.orchestration.networks.component import GuestNetworks
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.frame.requests import OfVm
    from novacron.orchestration.networks import requests


class Networks(Group):
    """Changes are not ``orchestrated``: they need an administrator, and so cannot be forwarded."""

    @operation("network.list", "GET /networks", action="network.read", orchestrated=True)
    @members(shows="networks")
    async def list_networks(self, caller: Caller, request: Nothing) -> responses.NetworkList:
        """List the cluster's guest networks, without their NICs."""
        return await (await self._use(GuestNetworks)).networks.list(caller.scope.allows)

    @operation("network.read", "GET /networks/{network}", orchestrated=True)
    @members("network:network", shows="network")
    async def view(self, caller: Caller, request: requests.OfNetwork) -> responses.GuestNetwork:
        """Get one guest network with its gateway node, nodes and NICs."""
        return await (await self._use(GuestNetworks)).networks.view(request.network)

    @operation("network.create", "POST /networks", creates=True)
    @closed("name:new")
    async def create(
        self, caller: Caller, request: requests.CreateNetwork
    ) -> responses.GuestNetwork:
        """Create a guest network on all nodes: a lan on an existing `bridge`, or else a private
        network with DHCP, DNS and NAT. The response's `nodes` shows which nodes lack it."""
        return await (await self._use(GuestNetworks)).networks.create(request)

    @operation(
        "network.create.plan",
        "POST /networks/{name}/plan",
        action="network.create",
        dry_run="always",
    )
    @closed("name:new")
    async def plan(self, caller: Caller, request: requests.PlanNetwork) -> responses.GuestNetwork:
        """Check with all nodes whether a guest network can be created. Creates nothing."""
        return await (await self._use(GuestNetworks)).networks.plan(request)

    @operation("network.edit", "PATCH /networks/{network}")
    @closed("network:name")
    async def edit(self, caller: Caller, request: requests.EditNetwork) -> responses.GuestNetwork:
        """Update the given settings of a guest network, or hand its gateway over to another node."""
        return await (await self._use(GuestNetworks)).networks.edit(request)

    @operation("network.delete", "DELETE /networks/{network}")
    @closed("network:name")
    async def delete(self, caller: Caller, request: requests.OfNetwork) -> responses.DeletedNetwork:
        """Delete a guest network. Refused while a VM has a NIC on it."""
        return await (await self._use(GuestNetworks)).networks.delete(request.network)


class Nics(Group):
    orchestrated = True

    @operation("vm.nic.add", "POST /vms/{vm}/nics")
    @members(
        "vm:vm network:network ips mac model anti_spoofing limit_bits_per_second trunk managed_by"
    )
    async def add(self, caller: Caller, request: requests.AddNic) -> responses.TaskStarted:
        """Add a NIC to a running or stopped VM."""
        return self._task_response(
            await (await self._use(GuestNetworks)).nics.add(
                request, str(caller), by_member=caller.scope.is_member
            )
        )

    @operation("vm.nic.read", "GET /vms/{vm}/nics/{nic}", action="vm.read")
    @members("vm:vm nic")
    async def view(self, caller: Caller, request: requests.OfNic) -> responses.NicView:
        """Get one NIC of a VM."""
        from novacron.api.operations.single_items import read_nic

        return await read_nic(await self._use(Vms), self._host, request.vm, request.nic)

    @operation("vm.nic.edit", "PATCH /vms/{vm}/nics/{nic}")
    @members("vm:vm nic ips mac anti_spoofing limit_bits_per_second trunk")
    async def edit(self, caller: Caller, request: requests.EditNic) -> responses.Vm:
        """Change a NIC's anti-spoofing, rate limit or trunk, with immediate effect, or the addresses
        of a stopped VM's NIC."""
        return await (await self._use(GuestNetworks)).nics.edit(
            request, by_member=caller.scope.is_member
        )

    @operation("vm.nic.remove", "DELETE /vms/{vm}/nics/{nic}")
    @members("vm:vm nic")
    async def remove(self, caller: Caller, request: requests.OfNic) -> responses.TaskStarted:
        """Remove a NIC from a VM, and release its addresses."""
        return self._task_response(
            await (await self._use(GuestNetworks)).nics.remove(request, str(caller))
        )


class Firewalls(Group):
    orchestrated = True

    @operation("vm.firewall.read", "GET /vms/{vm}/firewall", action="vm.read")
    @members("vm:vm")
    async def view(self, caller: Caller, request: OfVm) -> responses.VmFirewall:
        """Get a VM's firewall: its policies, its rules, and every rule that is enforced."""
        return await (await self._use(GuestNetworks)).firewalls.read(request, caller.scope.allows)

    @operation("vm.firewall.edit", "PATCH /vms/{vm}/firewall")
    @members(
        "vm:vm inbound outbound reset closed_ports "
        "rules.peer:peer rules.action rules.direction rules.traffic"
    )
    async def edit(self, caller: Caller, request: requests.EditFirewall) -> responses.VmFirewall:
        """Set what happens to traffic that no rule matches, or reset a VM's firewall."""
        changed = await (await self._use(GuestNetworks)).firewalls.edit(request)
        return await self._as_seen_by(caller, request, changed)

    @operation("vm.firewall.add", "POST /vms/{vm}/firewall/rules")
    @members("vm:vm peer:peer action direction traffic position")
    async def add_rule(
        self, caller: Caller, request: requests.AddFirewallRule
    ) -> responses.VmFirewall:
        """Add a firewall rule. A direction's first rule, if it allows, makes deny its policy."""
        changed = await (await self._use(GuestNetworks)).firewalls.add_rule(request)
        return await self._as_seen_by(caller, request, changed) | {"rule_id": changed["rule_id"]}

    @operation("vm.firewall.rule.read", "GET /vms/{vm}/firewall-rules/{rule_id}", action="vm.read")
    @members("vm:vm rule_id")
    async def view_rule(
        self, caller: Caller, request: requests.OfFirewallRule
    ) -> responses.FirewallRuleView:
        """Get one firewall rule by its id."""
        return await (await self._use(GuestNetworks)).firewalls.read_rule(
            request, caller.scope.allows
        )

    @operation(
        "vm.firewall.rule.remove",
        "DELETE /vms/{vm}/firewall-rules/{rule_id}",
        action="vm.firewall.remove",
    )
    @members("vm:vm rule_id")
    async def remove_rule_by_id(
        self, caller: Caller, request: requests.OfFirewallRule
    ) -> responses.VmFirewall:
        """Remove a firewall rule by its id, wherever it is in the list."""
        changed = await (await self._use(GuestNetworks)).firewalls.remove_rule_by_id(request)
        return await self._as_seen_by(caller, request, changed)

    @operation("vm.firewall.remove", "DELETE /vms/{vm}/firewall/rules/{rule}")
    @members("vm:vm rule")
    async def remove_rule(
        self, caller: Caller, request: requests.RemoveFirewallRule
    ) -> responses.VmFirewall:
        """Remove a firewall rule, also that of a published port. The later rules move up by one number."""
        changed = await (await self._use(GuestNetworks)).firewalls.remove_rule(request)
        return await self._as_seen_by(caller, request, changed)

    async def _as_seen_by(
        self, caller: Caller, request: OfVm, firewall: responses.VmFirewall
    ) -> responses.VmFirewall:
        """A rule about a shared network is enforced by the addresses of all projects' VMs in it."""
        try:
            return firewall if caller.scope.usable is None else await self.view(caller, request)
        except VmNotFoundError as exc:
            # The router would repeat the call at the VM's new node, and so remove a second rule.
            raise VmConflictError(
                f"the firewall of {firewall['vm']} was changed, but cannot be shown",
                why="the VM has just migrated, or was deleted",
                remedy=f"do not repeat the change; see `novacron vm firewall {firewall['vm']}`",
            ) from exc
