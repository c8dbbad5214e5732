"""Reading and changing the firewall of a VM. It is part of the spec, so it follows the VM."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.guest_networks import networks_of
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.promises import Change
from novacron.orchestration.networks.checkpoints import needs_checkpoints
from novacron.orchestration.networks.effective_firewall import Directory
from novacron.orchestration.networks.firewall_peers import name_peers
from novacron.orchestration.networks.firewall_rules import (
    open_ports,
    parse_guest_port,
    parse_subnet,
    parse_traffic,
    rule_id,
    with_rule,
    with_rules,
    without_rule,
)
from novacron.orchestration.networks.firewall_view import firewall_view
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.ledger import NicLedger
from novacron.orchestration.networks.nic_index import NicIndex
from novacron.orchestration.networks.port_settings import PortSettings
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.networks.vm_filters import VmFilters
from novacron.orchestration.nodes.vm_history.core import Census
from novacron.orchestration.nodes.vm_history.kin import Kin
from novacron.parsing.project_names import full_name, project_of
from novacron.tasks import conditions
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.networks.drivers import managed_nics
from novacron.vm.spec import Firewall, FirewallRule, Vm

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.networks.requests import (
        AddFirewallRule,
        EditFirewall,
        NewFirewallRule,
        OfFirewallRule,
        RemoveFirewallRule,
    )

SPEC_VERSION_WITH_CHECKPOINTS: Final = 6
SHARE_SECONDS: Final = 3.0
"""How long a change waits for the cluster's record of the VM, from which the gateways read it."""
POLL_SECONDS: Final = 0.02

_Edit = Callable[[Firewall, Vm], Firewall]


class Firewalls:
    """The operations on the firewalls of this node's VMs. Each returns the firewall."""

    def __init__(
        self,
        inventory: Inventory,
        topology: NetworkTopology,
        settings: PortSettings,
        host: HostNetworks,
        context: NodeContext,
    ) -> None:
        self._inventory = inventory
        self._topology = topology
        self._settings = settings
        self._host = host
        self._hooks = context.hooks
        self._own = context.own
        self._vms = VmFilters(topology, inventory)

    @cached_property
    def _nics(self) -> NicIndex:
        return NicIndex(self._topology)

    @cached_property
    def _kin(self) -> Kin:
        return Kin(self._topology.cluster, self._inventory, self._own)

    async def read(
        self, request: OfVm, shows_vm: Callable[[str], bool] = bool
    ) -> responses.VmFirewall:
        """The response has the addresses and ports only of VMs whose names *shows_vm* accepts."""
        if managed_nics(self._inventory.get(request.vm)):
            await self._host.load_records()
        return self._view(self._inventory.get(request.vm), shows_vm)

    async def add_rule(self, request: AddFirewallRule) -> responses.VmFirewall:
        """Add a rule, unless the VM already has it. Raises VmError."""
        rule, edit = await self._adding(request)
        return await self._change(request, edit) | {"rule_id": rule_id(rule)}

    async def plan_add_rule(self, request: AddFirewallRule) -> Change:
        _, edit = await self._adding(request)
        return self._plan(request, edit)

    async def _adding(self, request: AddFirewallRule) -> tuple[FirewallRule, _Edit]:
        vm = self._inventory.get(request.vm)
        _check_has_filtered_nic(vm)
        rule = await self._build_rule(vm, request)
        return rule, lambda now, _: with_rule(now, rule, request.position)

    async def _build_rule(self, vm: Vm, request: NewFirewallRule) -> FirewallRule:
        protocol, ports = parse_traffic(request.traffic)
        governs = (request.action, request.direction) == ("allow", "in") and ports is not None
        return FirewallRule(
            action=request.action,
            direction=request.direction,
            protocol=protocol,
            ports=ports,
            governs=governs,
        ).model_copy(update=await self._peer_fields(vm, (request.peer or "any").strip()))

    async def remove_rule(self, request: RemoveFirewallRule) -> responses.VmFirewall:
        """Remove a rule. The policy stays, so that removing the last allow opens nothing."""
        return await self._change(request, partial(_without_number, request.rule))

    def plan_remove_rule(self, request: RemoveFirewallRule) -> Change:
        return self._plan(request, partial(_without_number, request.rule))

    async def read_rule(
        self, request: OfFirewallRule, shows_vm: Callable[[str], bool]
    ) -> responses.FirewallRuleView:
        firewall = await self.read(request, shows_vm)
        for rule in firewall["rules"]:
            if rule["id"] == request.rule_id.lower():
                return rule
        raise _no_rule_error(firewall["vm"], request.rule_id)

    async def remove_rule_by_id(self, request: OfFirewallRule) -> responses.VmFirewall:
        """Like :meth:`remove_rule`, for all the rules that have an id."""
        return await self._change(request, partial(_without_id, request.rule_id))

    def plan_remove_rule_by_id(self, request: OfFirewallRule) -> Change:
        return self._plan(request, partial(_without_id, request.rule_id))

    async def edit(self, request: EditFirewall) -> responses.VmFirewall:
        """Set the policies and rules, after removing everything if asked to. Raises VmError."""
        return await self._change(request, await self._editing(request))

    async def plan_edit(self, request: EditFirewall) -> Change:
        return self._plan(request, await self._editing(request))

    async def _editing(self, request: EditFirewall) -> _Edit:
        policies = request.model_dump(include={"inbound", "outbound"}, exclude_none=True)
        vm = self._inventory.get(request.vm)
        if request.rules or "deny" in policies.values():
            _check_has_filtered_nic(vm)
        rules = [await self._build_rule(vm, one) for one in request.rules or ()]
        changes: dict[str, object] = {**policies}
        if request.closed_ports is not None:
            closed = map(parse_guest_port, request.closed_ports)
            changes["closed_ports"] = tuple(dict.fromkeys(closed))

        def edited(firewall: Firewall, _: Vm) -> Firewall:
            firewall = (Firewall() if request.reset else firewall).model_copy(update=changes)
            return firewall if request.rules is None else with_rules(firewall, rules)

        return edited

    def _plan(self, request: OfVm, edit: _Edit) -> Change:
        return self._settings.plan(request.vm, partial(_with_firewall, edit))

    async def _change(self, request: OfVm, edit: _Edit) -> responses.VmFirewall:
        vm = await self._settings.change(request.vm, partial(_with_firewall, edit))
        with trio.move_on_after(SHARE_SECONDS):
            while self._gateways_lag(vm):  # noqa: ASYNC110
                await trio.sleep(POLL_SECONDS)
        return self._view(vm)

    async def _peer_fields(self, vm: Vm, text: str) -> dict[str, str]:
        """Return the fields of a rule for the peer *text*, in the VM's project. Raises VmError."""
        project = project_of(vm.name)
        await self._topology.cluster.load()
        kind, colon, name = (part.strip() for part in text.partition(":"))
        if colon and kind.lower() in ("network", "net"):
            network = self._peer_network(vm, name.lower())
            if not network.subnets:
                raise VmInvalidError(
                    f"cannot use network {network.name} as a peer",
                    why="it has no subnet, so its addresses are unknown",
                    remedy="give the LAN's subnet instead, such as 192.168.1.0/24",
                )
            return {"peer_network": network.name}
        if colon and kind.lower() == "vm":
            return self._peer_vm_fields(project, name)
        if text.lower() in ("any", "all", "anywhere", "*"):
            if self._addressed_vms(project, text):
                raise VmInvalidError(
                    f"the peer {text} is ambiguous",
                    why="a VM has that name",
                    remedy=f"use vm:{text}, or omit the peer to match any",
                )
            return {}
        subnet = parse_subnet(text)
        return {"peer_cidr": subnet} if subnet else self._peer_vm_fields(project, text)

    def _peer_network(self, vm: Vm, text: str) -> GuestNetwork:
        """Return a network of the VM's project, or another that it may use or already names."""
        project = project_of(vm.name)
        name = full_name(project, text)
        ruled = (rule.peer_network for rule in (vm.firewall or Firewall()).rules)
        others = {*self._topology.shared_with(project), *networks_of(vm), *ruled}
        if name not in self._topology.networks and text in others:
            name = text
        if project_of(name) != project and name not in others:
            raise _other_project_error(f"network {name}", project)
        return self._topology.find(name)

    def _addressed_vms(self, project: str, reference: str) -> dict[str, str]:
        """Return the names, by id, of the project's VMs that match and have a reserved address."""
        name = full_name(project, reference)
        if local := self._inventory.vms_named(name):
            return {vm.id: vm.name for vm in local if any(n.ipv4 or n.ipv6 for n in vm.nics)}
        return {
            nic.vm_id: nic.vm_name
            for nic in self._topology.nics.values()
            if nic.addresses
            and project_of(nic.vm_name) == project
            and (name.lower() == nic.vm_name.lower() or reference.lower() == nic.vm_id)
        }

    def _peer_vm_fields(self, project: str, reference: str) -> dict[str, str]:
        wanted = full_name(project, reference)
        if project_of(wanted) != project:
            raise _other_project_error(reference, project)
        found = self._addressed_vms(project, reference)
        what = f"cannot use {reference} as a peer"
        if len(found) > 1:
            raise VmInvalidError(
                what,
                why=f"{len(found)} VMs have that name",
                remedy=f"give one of their ids: {', '.join(sorted(found))}",
            )
        for id, name in found.items():
            return {"peer_vm": id, "peer_vm_name": name}
        names = {nic.vm_name.lower() for nic in self._topology.nics.values()}
        if self._inventory.vms_named(wanted) or wanted.lower() in names:
            raise VmInvalidError(
                what,
                why="that VM has no reserved address: it is in no private network, and in no lan with --ip",
                remedy="give its address or subnet instead",
            )
        is_network = wanted.lower() in self._topology.networks
        raise VmNotFoundError(
            what,
            why="no VM of that name has an address in a guest network",
            remedy=f"for the network, use network:{reference}"
            if is_network
            else "see `novacron vm list`, or give an address, a subnet or network:NAME",
            missing="vm",
        )

    def _view(self, vm: Vm, shows_vm: Callable[[str], bool] = bool) -> responses.VmFirewall:
        conditions.show("VM", vm)
        topology = self._topology
        peers = {rule.peer_vm for rule in (vm.firewall or Firewall()).rules if rule.peer_vm}
        # `apply` reads the firewall of every VM, so one read must not visit all the others.
        nics, local = self._nics.concerning(vm), self._inventory.vms
        names = {nic.vm_id: nic.vm_name for nic in nics.values()}
        ids = peers | names.keys()
        names |= {id: local[id].name for id in ids if id in local}
        hidden = {id for id, name in names.items() if not shows_vm(name)}
        # A census visits the VMs that sites copy, so only a peer that matches nothing is worth one.
        census = Census({}, {})
        if not peers <= names.keys():
            census = self._kin.census(peers)
        names, notes = name_peers(vm, census, names, shows_vm)
        in_force = NicLedger(topology).in_force(nics)
        reservations = {mac: nic for mac, nic in in_force.items() if nic.vm_id not in hidden}
        vms = self._vms.of(ids - hidden)
        directory = Directory(topology.networks, reservations, topology.nodes.values(), vms)
        view = firewall_view(vm, directory, names)
        return view | {"notes": [*view["notes"], *notes, *self._why_not_enforced(vm)]}

    def _why_not_enforced(self, vm: Vm) -> Iterator[str]:
        for name, why in sorted(self._host.problems.items()):
            if any(nic.network == name for nic in vm.nics):
                yield f"the rules may NOT be in effect, as this node cannot set up network {name}: {why}"
        if self._gateways_lag(vm):
            yield "the gateways do NOT have the latest rules yet; see `novacron cluster status`"
        releases = self._hooks.peer_releases.loaded
        if releases is not None and any(needs_checkpoints(vm.firewall, nic) for nic in vm.nics):
            older = {p.id for p in releases() if p.spec_version < SPEC_VERSION_WITH_CHECKPOINTS}
            for name, owner in sorted(self._topology.gateways.items()):
                if owner.node in older:
                    yield f"clients that the gateway of {name} hides behind its own or NAT's address are NOT recognised until {owner.node_name} is upgraded"

    def _gateways_lag(self, vm: Vm) -> bool:
        """Return whether another node's gateway reads a firewall that *vm* no longer has."""
        if all(one.node == self._topology.own_id for one in self._topology.gateways.values()):
            return False
        listed = self._vms.listed(vm.id)
        shared = listed.firewall if listed else None
        return shared != vm.firewall and any(
            needs_checkpoints(firewall, nic)
            for firewall in (shared, vm.firewall)
            for nic in vm.nics
        )


def _with_firewall(edit: _Edit, vm: Vm) -> Vm:
    firewall = edit(vm.firewall or Firewall(), vm)
    # None, so that the VM fits older releases again.
    return vm.model_copy(update={"firewall": None if firewall == Firewall() else firewall})


def _without_number(number: int, firewall: Firewall, vm: Vm) -> Firewall:
    last = len(firewall.rules) + len(open_ports(firewall, vm.nics))
    if number > last:
        raise VmNotFoundError(
            f"{vm.name} has no firewall rule {number}",
            why=f"the last rule is number {last}" if last else "it has no rules",
            remedy=f"list them: novacron vm firewall {vm.name}",
            missing="firewall_rule",
        )
    return without_rule(firewall, vm.nics, number)


def _without_id(id: str, firewall: Firewall, vm: Vm) -> Firewall:
    numbers = [number for number, one in enumerate(firewall.rules, 1) if rule_id(one) == id.lower()]
    if not numbers:
        raise _no_rule_error(vm.name, id)
    for number in reversed(numbers):
        firewall = without_rule(firewall, vm.nics, number)
    return firewall


def _no_rule_error(vm: str, id: str) -> VmNotFoundError:
    return VmNotFoundError(
        f"{vm} has no firewall rule with the id {id}",
        remedy=f"list the rules with their ids: novacron vm firewall {vm} --json",
        missing="firewall_rule",
    )


def _other_project_error(peer: str, project: str) -> VmInvalidError:
    return VmInvalidError(
        f"cannot use {peer} as a peer",
        why=f"it is not in the project {project}",
        remedy="give an address or a subnet instead",
    )


def _check_has_filtered_nic(vm: Vm) -> None:
    if not managed_nics(vm):
        raise VmInvalidError(
            f"{vm.name} cannot have a firewall",
            why="the firewall filters only NICs in guest networks, and the VM has none",
            remedy=f"add one: novacron vm nic add {vm.name} --network NAME",
        )
