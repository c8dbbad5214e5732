"""Turns a request into a network's record, and checks it against the other networks. Pure."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterable, Sequence
from ipaddress import ip_address, ip_interface, ip_network
from typing import TYPE_CHECKING, Final

from novacron.orchestration.networks.addresses import (
    IpAddress,
    IpSubnet,
    check_untagged_lan,
    parse_address,
    parse_one_per_version,
    subnet_of,
    why_not_a_host,
)
from novacron.orchestration.networks.guest_network import GuestNetwork
from novacron.pacing import clock
from novacron.parsing.project_names import name_for, project_of, short_name
from novacron.tasks import conditions
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.networks.drivers import USER_NETWORK

if TYPE_CHECKING:
    from novacron.orchestration.networks.requests import CreateNetwork, EditNetwork

IDS: Final = range(5_000_000, 16_000_000)
"""Far from the VNIs that flannel, Calico, Docker and EVPN fabrics count up from 1 or 4096. Drawn at
random, an id is not reused soon, and differs from those of another cluster on the same hosts."""
DEFAULT_MTU: Final = 1500
MIN_IPV6_MTU: Final = 1280
_LONGEST_PREFIX: Final = {4: 30, 6: 126}
_SPECIAL_RANGES: Final = {
    "0.0.0.0/8": "reserved",
    "127.0.0.0/8": "loopback",
    "169.254.0.0/16": "link-local",
    "224.0.0.0/4": "multicast",
    "240.0.0.0/4": "reserved",
    "::/8": "reserved",
    "fe80::/10": "link-local",
    "ff00::/8": "multicast",
}


def new_id(others: Iterable[GuestNetwork] = ()) -> int:
    taken = {one.id for one in others}
    while (id := secrets.choice(IDS)) in taken:
        pass
    return id


def define(request: CreateNetwork) -> GuestNetwork:
    """Build a network, whose MTU and encryption still depend on the hosts. Raises VmInvalidError."""
    name = request.name.lower()
    what = f"cannot create network {name}"
    if short_name(name) == USER_NETWORK:
        raise VmInvalidError(
            what, why="that name stands for the user network", remedy="choose another name"
        )
    if "." in name:
        raise VmInvalidError(
            what,
            why="the name becomes one label of the guests' DNS names, and so cannot contain a dot",
            remedy=f"choose a name like {name.replace('.', '-')}",
        )
    lan = request.bridge is not None
    if lan:
        given = {"--no-nat": not request.nat, "--encryption": request.encryption == "on"}
        _refuse_on_lan(given | {"an outside address": bool(request.outside_addresses)}, what)
    elif request.vlan is not None:
        raise VmInvalidError(
            what, why="only a lan has a VLAN", remedy="name the hosts' bridge with --bridge"
        )
    elif not request.subnets:
        raise VmInvalidError(
            what,
            why="a network needs a subnet or a bridge",
            remedy="add --subnet 10.20.0.0/24 for a private network, or --bridge br0 for a lan",
        )
    subnets = _parse_subnets(request.subnets, what)
    network = GuestNetwork(
        name=name,
        id=new_id(),
        kind="lan" if lan else "private",
        created_at=clock.wall(),
        bridge=request.bridge,
        vlan=request.vlan,
        trunk=request.trunk or None,
        subnets=tuple(map(str, subnets)),
        gateways=_parse_gateways(request.gateways, subnets, what, required=not lan),
        mtu=request.mtu or DEFAULT_MTU,
        nat=request.nat and not lan,
        default=request.default,
        managed_by=request.managed_by,
    )
    check_ipv6_mtu(network, what)
    if request.trunk:
        check_untagged_lan(network, what)
    return network.model_copy(
        update={
            "dns": _parse_dns(request.dns, network, what),
            "outside_addresses": _parse_outside(request.outside_addresses, network, what),
        }
    )


def edited(network: GuestNetwork, request: EditNetwork) -> GuestNetwork:
    """Return *network* with *request* applied. Raises VmInvalidError."""
    what = f"cannot change network {network.name}"
    if network.kind == "lan":
        given = {"NAT": bool(request.nat), "a gateway node": request.gateway_node is not None}
        _refuse_on_lan(given | {"an outside address": bool(request.outside_addresses)}, what)
    changes = request.model_dump(include={"nat", "default"}, exclude_none=True)
    if request.trunk:
        check_untagged_lan(network, what)
    if request.trunk is not None:
        changes["trunk"] = request.trunk or None
    if request.dns is not None:
        changes["dns"] = _parse_dns(request.dns, network, what)
    if request.outside_addresses is not None:
        changes["outside_addresses"] = _parse_outside(request.outside_addresses, network, what)
    return network.model_copy(update=changes)


def is_default_beside(name: str, other: GuestNetwork) -> bool:
    """Return whether *other* is the default network in the project of the network or VM *name*."""
    return other.default and project_of(other.name) == project_of(name)


def check_ipv6_mtu(network: GuestNetwork, what: str) -> None:
    if network.mtu < MIN_IPV6_MTU and subnet_of(network, 6):
        raise VmInvalidError(
            what,
            why=f"IPv6 needs an MTU of at least {MIN_IPV6_MTU}, but the network has {network.mtu}",
            remedy="raise --mtu or the hosts' MTU, or omit the IPv6 subnet",
        )


def check_new(network: GuestNetwork, others: Collection[GuestNetwork], what: str) -> None:
    """Raise VmConflictError if a new network cannot exist beside *others*."""
    if any(other.name == network.name for other in others):
        conditions.check_absent("network", exists=True)
        raise VmConflictError(
            f"network {network.name} already exists",
            remedy=f"choose another name; `novacron network show {network.name}` shows the existing one",
        )
    for other in others:
        if network.bridge and (network.bridge, network.vlan) == (other.bridge, other.vlan):
            vlan = f"VLAN {network.vlan} of " if network.vlan else ""
            raise VmConflictError(
                what,
                why=f"{_title(other, network)} already uses {vlan}bridge {network.bridge}",
                remedy="choose another bridge or VLAN, or use that network",
            )
        for subnet in map(ip_network, network.subnets):
            theirs = subnet_of(other, subnet.version)
            if theirs is not None and _overlap(subnet, theirs):
                raise VmConflictError(
                    what,
                    why=f"{subnet} overlaps {theirs} of {_title(other, network)}",
                    remedy="choose another subnet; `novacron network list` shows those in use",
                )
        if network.kind == "private" and (inside := _first_inside(other, network)):
            raise VmConflictError(
                what,
                why=f"its subnet contains {inside}, the outside address of {_title(other, network)}",
                remedy="choose a subnet that the hosts' LAN does not use",
            )
    check_outside_addresses(network, others, what)


def check_outside_addresses(
    network: GuestNetwork, others: Collection[GuestNetwork], what: str
) -> None:
    """Raise VmConflictError if an outside address belongs to one of *others*."""
    for other in others:
        shared = set(network.outside_addresses) & {*other.outside_addresses, *other.gateways}
        inside = _first_inside(network, other) if other.kind == "private" else None
        if used := min(shared, default=inside):
            raise VmConflictError(
                what,
                why=f"the outside address {used} is in use by {_title(other, network)}",
                remedy="choose a free address on the hosts' LAN",
            )


def _title(other: GuestNetwork, subject: GuestNetwork) -> str:
    name = name_for(subject.name, other.name, "network")
    return f"network {name}" if name == other.name else name


def _first_inside(owner: GuestNetwork, network: GuestNetwork) -> str | None:
    """Return an outside address of *owner* that is in a subnet of *network*."""
    subnets = [ip_network(one) for one in network.subnets]
    found = (one for one in owner.outside_addresses if any(ip_address(one) in s for s in subnets))
    return next(found, None)


def _overlap(one: IpSubnet, other: IpSubnet) -> bool:
    return one.network_address in other or other.network_address in one


def _refuse_on_lan(given: dict[str, bool], what: str) -> None:
    for option in (option for option, is_given in given.items() if is_given):
        raise VmInvalidError(
            what,
            why=f"{option} applies only to a private network; a lan has the LAN's own router",
            remedy="omit it, or create a network without --bridge",
        )


def _parse_subnets(texts: Sequence[str], what: str) -> list[IpSubnet]:
    subnets = sorted((_parse_subnet(text, what) for text in texts), key=lambda one: one.version)
    if len({one.version for one in subnets}) < len(subnets):
        raise VmInvalidError(
            what,
            why=f"{subnets[0]} and {subnets[1]} are of the same IP version",
            remedy="give at most one IPv4 and one IPv6 subnet",
        )
    return subnets


def _parse_subnet(text: str, what: str) -> IpSubnet:
    plain, remedy = "".join(text.split()), "write it like 10.20.0.0/24 or fd00:20::/64"
    try:
        given = ip_interface(plain.replace("%", "?"))
    except ValueError:
        raise VmInvalidError(what, why=f"{text!r} is not a subnet", remedy=remedy) from None
    subnet = given.network
    if "/" not in plain:
        raise VmInvalidError(what, why=f"{plain} lacks a prefix length", remedy=remedy)
    if given.ip != subnet.network_address:
        raise VmInvalidError(what, why=f"{plain} has host bits set", remedy=f"use {subnet}")
    if subnet.prefixlen > _LONGEST_PREFIX[subnet.version]:
        raise VmInvalidError(
            what,
            why=f"{subnet} is too small for a gateway and a guest",
            remedy=f"use a prefix length of at most {_LONGEST_PREFIX[subnet.version]}",
        )
    if special := _special_range(subnet):
        raise VmInvalidError(
            what,
            why=f"{subnet} overlaps {special}",
            remedy="choose a subnet in 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 or fd00::/8",
        )
    return subnet


def _special_range(subnet: IpSubnet) -> str:
    found = (
        f"the {use} range {text}"
        for text, use in _SPECIAL_RANGES.items()
        if _overlap(subnet, ip_network(text))
    )
    return next(found, "")


def _parse_gateways(
    texts: Sequence[str], subnets: Sequence[IpSubnet], what: str, *, required: bool
) -> tuple[str, ...]:
    found: dict[int, IpAddress] = {one.version: one[1] for one in subnets if required}
    for address in parse_one_per_version(texts, what):
        subnet = next((one for one in subnets if one.version == address.version), None)
        why = f"the network has no IPv{address.version} subnet"
        if subnet is None or (why := why_not_a_host(address, subnet)):
            raise VmInvalidError(
                what,
                why=f"{address} cannot be the gateway: {why}",
                remedy="choose an address in the subnet that --subnet gives",
            )
        found[address.version] = address
    return tuple(str(found[version]) for version in sorted(found))


def _parse_dns(texts: Sequence[str], network: GuestNetwork, what: str) -> tuple[str, ...]:
    found = list(dict.fromkeys(parse_address(text, what) for text in texts))
    if found and not network.subnets:
        raise VmInvalidError(
            what,
            why="on a lan, DNS servers are only for static addresses, which need a subnet",
            remedy="omit --dns, or create the network with --subnet",
        )
    for server in found:
        own = network.kind == "private" and str(server) in network.gateways
        if own or server.is_unspecified or server.is_multicast:
            raise VmInvalidError(
                what,
                why=f"{server} is {'the gateway itself' if own else 'not the address of a server'}",
                remedy="name an upstream DNS server, or omit --dns",
            )
    return tuple(map(str, found))


def _parse_outside(texts: Sequence[str], network: GuestNetwork, what: str) -> tuple[str, ...]:
    found = parse_one_per_version(texts, what)
    for address in found:
        subnet = subnet_of(network, address.version)
        if subnet is None:
            why = f"the network has no IPv{address.version} subnet"
        elif address in subnet:
            why = f"it is in the network's own subnet {subnet}"
        elif special := _special_range(ip_network(address)):
            why = f"it is in {special}"
        else:
            continue
        raise VmInvalidError(
            what,
            why=f"{address} cannot be an outside address: {why}",
            remedy="choose a free address on the hosts' LAN",
        )
    return tuple(map(str, found))
