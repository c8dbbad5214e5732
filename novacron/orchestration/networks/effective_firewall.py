"""A VM's firewall with its peers resolved and its published ports added. Pure.

Both the kernel's rules and what `vm firewall` shows are made from this one list.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Final

from novacron.orchestration.networks.firewall_rules import format_published, open_ports
from novacron.orchestration.networks.ledger import WILDCARDS, port_label
from novacron.orchestration.networks.records import GuestNetwork, NicRecord, NodeRecord
from novacron.orchestration.networks.vm_filters import VmFilter
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.networks.description import Policy, Rule
from novacron.vm.spec import Firewall, FirewallRule, Nic, Publish

_ON_LINK: Final = {
    "in": ("fe80::/10", "169.254.0.0/16"),
    "out": ("fe80::/10", "169.254.0.0/16", "ff02::/16", "224.0.0.0/24", "255.255.255.255"),
}
"""Addresses that belong to whichever network the NIC is in."""


class EffectiveRule(Record):
    rule: Rule
    number: int | None
    """The number by which it is removed. One rule of the user's may need several of these."""
    source: FirewallRule | None = None
    """The user's rule; None for that of a published port."""
    nic: Nic | None = None
    """The only NIC to which it applies."""
    reason: str = ""
    publisher: str = ""
    """The VM whose published port it closes, and so the subject of :attr:`reason`."""


class EffectiveFirewall(Record):
    inbound: Policy
    outbound: Policy
    rules: Sequence[EffectiveRule]


CLOSED: Final = EffectiveFirewall("deny", "deny", ())
"""Stands in for a firewall with an invalid rule: without it, the rest might admit what it denies."""


class Directory:
    """The records in which the peers of rules are looked up. *reservations* are by MAC."""

    def __init__(
        self,
        networks: Mapping[str, GuestNetwork],
        reservations: Mapping[str, NicRecord],
        nodes: Iterable[NodeRecord],
        vms: Mapping[VmId, VmFilter],
    ) -> None:
        self.networks = networks
        self.reservations = reservations
        self.vms = vms
        self._node_addresses = sorted(
            {one for node in nodes for one in (node.address, *node.other_addresses) if one}
        )
        self.by_network: dict[str | None, list[tuple[str, NicRecord]]] = defaultdict(list)
        self.by_vm: dict[str, list[tuple[str, NicRecord]]] = defaultdict(list)
        for mac, record in sorted(reservations.items()):
            self.by_network[record.network].append((mac, record))
            self.by_vm[record.vm_id].append((mac, record))

    def listen_addresses(self, record: NicRecord, port: Publish) -> list[str]:
        """Return where a published port is reached, whichever node is the gateway."""
        if port.host_address not in WILDCARDS:
            return [port.host_address]
        network = self.networks.get(record.network or "")
        addresses = (*(network.outside_addresses if network else ()), *self._node_addresses)
        return [one for one in addresses if (":" in one) == (":" in port.host_address)]

    def may_route(self, mac: str, record: NicRecord) -> bool:
        """Return whether a NIC may carry the traffic of others, as nothing stops it from spoofing."""
        vm = self.vms.get(record.vm_id)
        nics = vm.nics if vm else ()
        return not any(n.mac.lower() == mac and n.network and n.anti_spoofing for n in nics)


def effective_firewall(
    firewall: Firewall | None, nics: Sequence[Nic], directory: Directory
) -> EffectiveFirewall:
    """Return what filters *nics* after the implied rules. Raises ValueError if a record is invalid."""
    firewall = firewall or Firewall()
    rules = [
        effective
        for number, rule in enumerate(firewall.rules, 1)
        for effective in _resolve(number, rule, nics, directory)
    ]
    # Last, so that a rule can still keep a client away from a published port.
    rules += _published_port_rules(firewall, nics)
    return EffectiveFirewall(firewall.inbound, firewall.outbound, rules)


def _published_port_rules(firewall: Firewall, nics: Sequence[Nic]) -> Iterator[EffectiveRule]:
    numbers = {one: n for n, one in enumerate(open_ports(firewall, nics), len(firewall.rules) + 1)}
    for nic in nics if firewall.inbound == "deny" else ():
        by_target = defaultdict(list)
        for port in nic.publish:
            by_target[port.protocol, port.guest_port].append(port)
        for (protocol, target), ports in sorted(by_target.items()):
            number = numbers.get(format_published(ports[0]))
            rule = Rule(
                action="deny" if number is None else "allow",
                direction="in",
                protocol=protocol,
                ports=(target, target),
            )
            reason = f"published as {', '.join(map(port_label, ports))}"
            if number is None:
                reason += ", but only for the rules above"
            yield EffectiveRule(rule, number, nic=nic, reason=reason)


def _resolve(
    number: int, source: FirewallRule, nics: Sequence[Nic], directory: Directory
) -> Iterator[EffectiveRule]:
    """Yield *source* with the addresses of its peer: none for a deleted VM or network.

    It allows a peer only at its reserved addresses, and denies it at all that it may use.
    """

    def resolved(addresses: Iterable[str] | None, **fields: object) -> Rule:
        peers = None if addresses is None else [ip_network(one, strict=False) for one in addresses]
        traffic = source.model_dump(include={"action", "direction", "protocol", "ports"})
        return Rule.model_validate(traffic | {"peers": peers} | fields)

    if source.peer_vm is not None:
        members = directory.by_vm[source.peer_vm]
        addresses = [address for _, record in members for address in record.addresses]
    elif source.peer_network is not None:
        members = directory.by_network[source.peer_network]
        network = directory.networks.get(source.peer_network)
        addresses = list(network.subnets) if network else []
    else:
        cidr = source.peer_cidr
        yield EffectiveRule(resolved(None if cidr is None else [cidr]), number, source)
        return
    if source.action == "allow":
        yield EffectiveRule(resolved(addresses), number, source)
        return
    yield EffectiveRule(resolved(addresses, **_macs(source, members, directory)), number, source)
    for nic in nics:
        if source.peer_network is not None and nic.network == source.peer_network:
            on_link = resolved(_ON_LINK[source.direction])
            yield EffectiveRule(on_link, number, source, nic, "link-local")
    for _, record in members if source.direction == "out" else ():
        for port in filter(source.covers_port, record.publish):
            published = resolved(
                directory.listen_addresses(record, port),
                protocol=port.protocol,
                ports=(port.host_port, port.host_port),
            )
            reason = f"publishes {format_published(port)}"
            yield EffectiveRule(published, number, source, reason=reason, publisher=record.vm_name)


def _macs(
    source: FirewallRule, members: Sequence[tuple[str, NicRecord]], directory: Directory
) -> dict[str, list[str]]:
    """Return the fields of a rule that match the addresses which guests give themselves."""
    network = directory.networks.get(source.peer_network or "")
    if network is not None and network.kind == "private":
        return {}  # Its guests have no addresses but the reserved and the link-local ones.
    guests = [mac for mac, record in members if not directory.may_route(mac, record)]
    routers = [mac for mac, record in members if directory.may_route(mac, record)]
    if source.peer_network is not None:
        return {"macs": guests}  # What a router forwards is not from its network.
    if source.direction == "in":
        return {"macs": sorted(guests + routers)}
    # What is sent to a router's MAC address is mostly meant for others.
    return {"macs": guests, "link_local_macs": routers}
