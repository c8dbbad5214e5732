"""Every rule that filters a VM, in the order in which they decide, as `vm firewall` shows them. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Literal

from novacron.orchestration.networks.addresses import blocked_vlans
from novacron.orchestration.networks.effective_firewall import (
    Directory,
    EffectiveRule,
    effective_firewall,
)
from novacron.orchestration.networks.firewall_rules import format_published, format_traffic, rule_id
from novacron.orchestration.networks.host_description import describe_ports
from novacron.parsing.project_names import name_for
from novacron.units import VmId
from novacron.vm.networks.description import Policy, Port, PrivateNetwork, Rule
from novacron.vm.networks.drivers import driver_of
from novacron.vm.networks.implied_rules import (
    FIREWALL_RULES,
    dropped_frames,
    gateway_addresses,
    has_firewall,
)
from novacron.vm.networks.trunks import format_trunk
from novacron.vm.spec import NO_VM_ID, Firewall, FirewallRule, Nic, Vm

if TYPE_CHECKING:
    from novacron import responses

    Line = responses.EffectiveFirewallRule

_Ports = Sequence[tuple[Nic, Port, PrivateNetwork | None]]


def firewall_view(
    vm: Vm, directory: Directory, vm_names: Mapping[VmId, str]
) -> responses.VmFirewall:
    """Return the response of the firewall's operations. *vm_names* are by id."""
    firewall = vm.firewall or Firewall()
    nics = [nic for nic in vm.nics if nic.network]
    notes = []
    try:
        effective = effective_firewall(firewall, nics, directory)
        lines = [_rule_line(one, vm.name, nics, vm_names) for one in effective.rules]
    except ValueError:
        lines = [_line("implied", "deny", "both", "any", "a rule is invalid")]
        notes.append("a rule or the record of its peer is invalid; the node's log names it")
    ports = describe_ports(nics, firewall, directory)
    notes += [
        *_notes_on_networks(nics, directory),
        *_notes_on_rules(firewall, nics, directory, vm_names),
    ]
    return {
        "vm": vm.name,
        "inbound": firewall.inbound,
        "outbound": firewall.outbound,
        "unfiltered": [one.network_name for one in map(driver_of, vm.nics) if not one.managed],
        "rules": [
            {
                "id": rule_id(rule),
                "number": number,
                "action": rule.action,
                "direction": rule.direction,
                "traffic": format_traffic(rule),
                "peer": _format_peer(rule, vm_names),
            }
            for number, rule in enumerate(firewall.rules, 1)
        ],
        "effective": [*_anti_spoofing_lines(ports, nics), *_implied_lines(ports, nics), *lines],
        "notes": list(dict.fromkeys(notes)),
        "closed_ports": [*firewall.closed_ports],
    }


def _line(
    origin: Literal["anti-spoofing", "implied", "rule", "published"],
    action: Policy,
    direction: Literal["in", "out", "both"],
    traffic: str,
    reason: str,
) -> Line:
    return {
        "number": None,
        "origin": origin,
        "action": action,
        "direction": direction,
        "traffic": traffic,
        "peer": None,
        "addresses": [],
        "nics": [],
        "reason": reason,
    }


def _nic_names(chosen: Sequence[Nic], nics: Sequence[Nic]) -> list[str]:
    """Name NICs as `vm nic` takes them, or none if they are all."""
    networks = [nic.network for nic in nics]
    names = [str(n.network) if networks.count(n.network) == 1 else n.mac for n in chosen]
    return [] if len(chosen) == len(nics) else names


def _anti_spoofing_lines(ports: _Ports, nics: Sequence[Nic]) -> Iterator[Line]:
    dropping = defaultdict(list)
    for nic, port, network in ports:
        for frames in dropped_frames(port, network):
            dropping[frames].append(nic)
    for (direction, traffic, reason), chosen in dropping.items():
        line = _line("anti-spoofing", "deny", direction, traffic, reason)
        yield line | {"nics": _nic_names(chosen, nics)}


def _implied_lines(ports: _Ports, nics: Sequence[Nic]) -> Iterator[Line]:
    filtered = [(nic, network) for nic, port, network in ports if has_firewall(port)]
    for rule in FIREWALL_RULES if filtered else ():
        direction: Literal["in", "out", "both"] = (
            "both" if len(rule.statements) > 1 else next(iter(rule.statements))
        )
        line = _line("implied", rule.action, direction, rule.traffic, rule.reason)
        if not rule.with_gateway:
            yield line | {"nics": _nic_names([nic for nic, _ in filtered], nics)}
            continue
        for nic, network in filtered:
            if network is not None:
                addresses = list(map(str, gateway_addresses(network)))
                names = _nic_names([nic], nics)
                yield line | {"peer": "gateway", "addresses": addresses, "nics": names}


def _rule_line(
    effective: EffectiveRule, vm_name: str, nics: Sequence[Nic], vm_names: Mapping[VmId, str]
) -> Line:
    rule, source = effective.rule, effective.source
    traffic = format_traffic(FirewallRule(protocol=rule.protocol, ports=rule.ports))
    reason = effective.reason
    if effective.publisher:
        reason = f"where {name_for(vm_name, effective.publisher, 'VM')} {reason}"
    line = _line(
        "published" if source is None else "rule",
        rule.action,
        rule.direction,
        traffic,
        reason,
    )
    return line | {
        "number": effective.number,
        "peer": _format_peer(source, vm_names) if source else None,
        "addresses": _addresses(rule),
        "nics": _nic_names([effective.nic] if effective.nic else nics, nics),
    }


def _addresses(rule: Rule) -> list[str]:
    return [
        *(_format_subnet(str(one)) for one in rule.peers or ()),
        *rule.macs,
        *(f"fe80::/10 at {mac}" for mac in rule.link_local_macs),
    ]


def _format_subnet(subnet: str) -> str:
    return subnet.removesuffix("/128" if ":" in subnet else "/32")


def _format_peer(rule: FirewallRule, vm_names: Mapping[VmId, str]) -> str | None:
    if rule.peer_vm is not None:
        return vm_names.get(rule.peer_vm, f"{rule.peer_vm_name} (gone)")
    if rule.peer_network is not None:
        return f"network:{rule.peer_network}"
    return None if rule.peer_cidr is None else _format_subnet(rule.peer_cidr)


def _notes_on_networks(nics: Iterable[Nic], directory: Directory) -> Iterator[str]:
    for nic in nics:
        network = directory.networks.get(nic.network or "")
        if network is None:
            yield f"network {nic.network} is unknown here, so its NIC passes nothing"
        elif blocked := blocked_vlans(nic.trunk, network):
            yield f"network {network.name} does not allow VLAN {format_trunk(blocked)} in trunks, so those frames are dropped"
        elif network.kind == "private" and network.nat:
            yield f"whatever the rules allow, only published ports lead into {network.name}, and from it to the nodes or to another private network; cloud metadata addresses are blocked"
        elif network.kind == "private":
            yield f"whatever the rules allow, only published ports lead into {network.name}, and nothing leads out: it has no NAT"


def _notes_on_rules(
    firewall: Firewall, nics: Sequence[Nic], directory: Directory, vm_names: Mapping[VmId, str]
) -> Iterator[str]:
    """Yield where a rule does less than it seems to."""
    published = [port for nic in nics for port in nic.publish]
    names_guests = any(
        r.direction == "in" and (r.peer_vm or r.peer_network) for r in firewall.rules
    )
    if names_guests and (published or any(nic.kind == "lan" for nic in nics)):
        yield "a guest that arrives through NAT is stopped by a rule that denies its VM or network, and otherwise has NAT's address"
    for number, rule in enumerate(firewall.rules, 1):
        if rule.direction == "in" and not any(map(rule.covers_port, published)):
            for port in published:
                if (rule.protocol, rule.ports) == (port.protocol, (port.host_port,) * 2):
                    yield f"rule {number} does not match the published port {port.host_port}: rules name the guest's port, {format_published(port)}"
        peer = directory.vms.get(rule.peer_vm or NO_VM_ID) if rule.action == "deny" else None
        for nic in peer.nics if peer else ():
            name = vm_names.get(rule.peer_vm or NO_VM_ID, "its peer")
            if nic.kind == "user":
                yield f"{name} is not recognised on its user NIC, where it has its host's address"
            elif not (nic.network and nic.anti_spoofing):
                yield f"{name} has a NIC without anti-spoofing, and can evade rules by changing its MAC address"
            elif nic.kind == "lan":
                yield f"beyond a router, {name} is recognised only by its reserved addresses, not by those that it gets from {nic.network}"
