"""Reading and changing the firewall of a VM. It is part of the spec, so it follows the VM."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from novacron.component import JsonObject
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.networks.catalog import NetworkCatalog
from novacron.orchestration.networks.firewall_rules import (
    format_traffic,
    parse_subnet,
    parse_traffic,
    with_rule,
)
from novacron.orchestration.networks.port_settings import PortSettings
from novacron.orchestration.requests import OfVm
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.networks.drivers import driver_of, managed_nics
from novacron.vm.spec import Firewall, FirewallRule, Vm

if TYPE_CHECKING:
    from novacron.orchestration.networks.requests import (
        AddFirewallRule,
        EditFirewall,
        NewFirewallRule,
        RemoveFirewallRule,
    )


class Firewalls:
    """The operations on the firewalls of this node's VMs. Each returns the firewall."""

    def __init__(
        self, inventory: Inventory, catalog: NetworkCatalog, settings: PortSettings
    ) -> None:
        self._inventory = inventory
        self._catalog = catalog
        self._settings = settings

    async def read(self, request: OfVm) -> JsonObject:
        return self._view(self._inventory.find_vm(request.vm))

    async def add_rule(self, request: AddFirewallRule) -> JsonObject:
        """Add a rule, unless the VM already has it. Raises VmError."""
        _check_has_filtered_nic(self._inventory.find_vm(request.vm))
        rule = await self._build_rule(request)
        return await self._change(request, lambda now: with_rule(now, rule, request.position))

    async def _build_rule(self, request: NewFirewallRule) -> FirewallRule:
        protocol, ports = parse_traffic(request.traffic)
        return FirewallRule(
            action=request.action, direction=request.direction, protocol=protocol, ports=ports
        ).model_copy(update=await self._peer_fields((request.peer or "any").strip()))

    async def remove_rule(self, request: RemoveFirewallRule) -> JsonObject:
        """Remove a rule. The policy stays, so that removing the last allow opens nothing."""

        def without_rule(firewall: Firewall) -> Firewall:
            rules = list(firewall.rules)
            if request.rule > len(rules):
                raise VmNotFoundError(
                    f"{request.vm} has no firewall rule {request.rule}",
                    why=f"the last rule is number {len(rules)}" if rules else "it has no rules",
                    remedy=f"list them: novacron vm firewall {request.vm}",
                )
            del rules[request.rule - 1]
            return firewall.model_copy(update={"rules": tuple(rules)})

        return await self._change(request, without_rule)

    async def edit(self, request: EditFirewall) -> JsonObject:
        """Set the policies and rules, after removing everything if asked to. Raises VmError."""
        changes = request.model_dump(include={"inbound", "outbound"}, exclude_none=True)
        if request.rules or "deny" in changes.values():
            _check_has_filtered_nic(self._inventory.find_vm(request.vm))
        if request.rules is not None:
            changes["rules"] = tuple([await self._build_rule(one) for one in request.rules])
        return await self._change(
            request, lambda now: (Firewall() if request.reset else now).model_copy(update=changes)
        )

    async def _change(self, request: OfVm, change: Callable[[Firewall], Firewall]) -> JsonObject:
        def with_firewall(vm: Vm) -> Vm:
            firewall = change(vm.firewall or Firewall())
            # None, so that the VM fits older releases again.
            return vm.model_copy(update={"firewall": None if firewall == Firewall() else firewall})

        return self._view(await self._settings.change(request.vm, with_firewall))

    async def _peer_fields(self, text: str) -> dict[str, str]:
        """Return the fields of a rule for the peer *text*. Raises VmError."""
        await self._catalog.cluster.load()
        kind, colon, name = (part.strip() for part in text.partition(":"))
        if colon and kind.lower() in ("network", "net"):
            network = self._catalog.find(name)
            if not network.subnets:
                raise VmInvalidError(
                    f"cannot use network {network.name} as a peer",
                    why="it has no subnet, so its addresses are unknown",
                    remedy="give the LAN's subnet instead, such as 192.168.1.0/24",
                )
            return {"peer_network": network.name}
        if colon and kind.lower() == "vm":
            return self._peer_vm_fields(name)
        if text.lower() in ("any", "all", "anywhere", "*"):
            if self._addressed_vms(text):
                raise VmInvalidError(
                    f"the peer {text} is ambiguous",
                    why="a VM has that name",
                    remedy=f"use vm:{text}, or omit the peer to match any",
                )
            return {}
        subnet = parse_subnet(text)
        return {"peer_cidr": subnet} if subnet else self._peer_vm_fields(text)

    def _addressed_vms(self, reference: str) -> dict[str, str]:
        """Return the names, by id, of the VMs on any node that match and have a reserved address."""
        if local := self._inventory.vms_named(reference):
            return {vm.id: vm.name for vm in local if any(n.ipv4 or n.ipv6 for n in vm.nics)}
        return {
            nic.vm_id: nic.vm_name
            for nic in self._catalog.nics.values()
            if nic.addresses and reference.lower() in (nic.vm_name.lower(), nic.vm_id)
        }

    def _peer_vm_fields(self, reference: str) -> dict[str, str]:
        found = self._addressed_vms(reference)
        what = f"cannot use {reference} as a peer"
        if len(found) > 1:
            raise VmInvalidError(
                what,
                why=f"{len(found)} VMs have that name",
                remedy=f"give one of their ids: {', '.join(sorted(found))}",
            )
        for id, name in found.items():
            return {"peer_vm": id, "peer_vm_name": name}
        names = {nic.vm_name.lower() for nic in self._catalog.nics.values()}
        if self._inventory.vms_named(reference) or reference.lower() in names:
            raise VmInvalidError(
                what,
                why="that VM has no reserved address: it is in no private network, and in no lan with --ip",
                remedy="give its address or subnet instead",
            )
        is_network = reference.lower() in self._catalog.networks
        raise VmNotFoundError(
            what,
            why="no VM of that name has an address in a guest network",
            remedy=f"for the network, use network:{reference}"
            if is_network
            else "see `novacron vm list`, or give an address, a subnet or network:NAME",
        )

    def _view(self, vm: Vm) -> JsonObject:
        firewall = vm.firewall or Firewall()
        names = {nic.vm_id: nic.vm_name for nic in self._catalog.nics.values()}
        names |= {id: one.name for id, one in self._inventory.vms.items()}
        return {
            "vm": vm.name,
            "inbound": firewall.inbound,
            "outbound": firewall.outbound,
            "unfiltered": [one.network_name for one in map(driver_of, vm.nics) if not one.managed],
            "rules": [
                {
                    "number": number,
                    "action": rule.action,
                    "direction": rule.direction,
                    "traffic": format_traffic(rule),
                    "peer": _format_peer(rule, names),
                }
                for number, rule in enumerate(firewall.rules, 1)
            ],
        }


def _format_peer(rule: FirewallRule, vm_names: dict[str, str]) -> str | None:
    if rule.peer_vm is not None:
        return vm_names.get(rule.peer_vm, f"{rule.peer_vm_name} (gone)")
    if rule.peer_network is not None:
        return f"network:{rule.peer_network}"
    if rule.peer_cidr is None:
        return None
    return rule.peer_cidr.removesuffix("/128" if ":" in rule.peer_cidr else "/32")


def _check_has_filtered_nic(vm: Vm) -> None:
    if not managed_nics(vm):
        raise VmInvalidError(
            f"{vm.name} cannot have a firewall",
            why="the firewall filters only NICs in guest networks, and the VM has none",
            remedy=f"add one: novacron vm nic add {vm.name} --network NAME",
        )
