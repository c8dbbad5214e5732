"""Fits a new network to what the hosts report: its MTU and encryption, or why it cannot exist."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import TYPE_CHECKING, Final

from novacron.orchestration.networks.addresses import IpAddress, IpSubnet, why_not_a_host
from novacron.orchestration.networks.definition import DEFAULT_MTU, check_ipv6_mtu
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.survey import NodeSurvey
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.networks.description import BRIDGE_PREFIX, WIREGUARD_DEVICE, overlay_mtu

if TYPE_CHECKING:
    from novacron.orchestration.networks.requests import CreateNetwork

MTUS: Final = range(576, 65001)


def fitted(
    network: GuestNetwork, request: CreateNetwork, surveys: Sequence[NodeSurvey]
) -> GuestNetwork:
    """Return *network* with an MTU and encryption that all nodes which can have it support."""
    what = f"cannot create network {network.name}"
    able = [one for one in surveys if one.reachable and not one.problem]
    if not able:
        raise VmUnavailableError(
            what,
            why=_problems_by_node(surveys),
            remedy="correct that on at least one node; `novacron doctor` checks a host",
        )
    if network.kind == "private":
        for one in surveys:
            if one.overlap:
                raise VmConflictError(
                    what,
                    why=f"the subnet overlaps {one.overlap} on {one.node.name}",
                    remedy="choose a subnet that the hosts do not use; `ip route` lists theirs",
                )
        check_addresses_free(surveys, what)
        network = _with_encryption(network, request, able, what)
    limit, node = min((_largest_mtu(network, one), one.node.name) for one in able)
    if (request.mtu or MTUS[0]) > limit:
        raise VmInvalidError(
            what,
            why=f"{node} can carry an MTU of at most {limit}",
            remedy="omit or lower --mtu, or raise the MTU of the hosts' interfaces",
        )
    network = network.model_copy(update={"mtu": request.mtu or min(limit, MTUS[-1])})
    check_ipv6_mtu(network, what)
    return network


def check_addresses_free(surveys: Iterable[NodeSurvey], what: str) -> None:
    """Raise VmConflictError if a host has one of the outside addresses for which it was asked."""
    for one in surveys:
        if one.own_addresses:
            raise VmConflictError(
                what,
                why=f"the outside address {min(one.own_addresses)} is in use by node {one.node.name}",
                remedy="choose a free address on the hosts' LAN",
            )


def _problems_by_node(surveys: Iterable[NodeSurvey]) -> str:
    nodes: dict[str, list[str]] = {}
    for one in surveys:
        nodes.setdefault(one.problem or "node is unreachable", []).append(one.node.name)
    return "; ".join(f"{', '.join(sorted(names))}: {why}" for why, names in nodes.items())


def _with_encryption(
    network: GuestNetwork, request: CreateNetwork, able: Sequence[NodeSurvey], what: str
) -> GuestNetwork:
    lacking = ", ".join(sorted(one.node.name for one in able if not one.wireguard))
    why = f"WireGuard is unavailable on {lacking}" if lacking else ""
    if request.encryption == "on" and why:
        raise VmUnavailableError(
            what,
            why=why,
            remedy="use a kernel with WireGuard and IPv6, or omit --encryption on",
        )
    if request.encryption == "off":
        why = "it was turned off when the network was created"
    elif why:
        why = f"WireGuard was unavailable on {lacking} when the network was created"
    return network.model_copy(update={"encrypted": not why, "encryption_why": why})


def _largest_mtu(network: GuestNetwork, survey: NodeSurvey) -> int:
    mtu = survey.mtu or DEFAULT_MTU
    if network.kind == "lan":
        return mtu
    return overlay_mtu(mtu, ipv6_underlay=survey.ipv6_underlay, encrypted=network.encrypted)


def host_addresses() -> list[tuple[IpAddress, IpSubnet]]:
    """Return this host's addresses with their subnets, except in guest networks. Blocks."""
    import psutil

    found = []
    for name, entries in psutil.net_if_addrs().items():
        for entry in () if name.startswith((BRIDGE_PREFIX, WIREGUARD_DEVICE)) else entries:
            if entry.family in (socket.AF_INET, socket.AF_INET6) and entry.netmask:
                address = ip_address(entry.address.partition("%")[0])
                prefix = int(ip_address(entry.netmask)).bit_count()
                found.append((address, ip_network(f"{address}/{prefix}", strict=False)))
    return found


def check_outside_address(
    text: str, own: Sequence[tuple[IpAddress, IpSubnet]], users: Mapping[str, str], what: str
) -> None:
    """Raise VmError unless an address is on this host's LAN, and not one of those of *users*."""
    address = ip_address(text)
    if user := users.get(text) or ("this node" if address in dict(own) else ""):
        raise VmConflictError(
            what,
            why=f"the outside address {address} is in use by {user}",
            remedy="choose a free address on the hosts' LAN",
        )
    lans = {
        subnet
        for one, subnet in own
        if one.version == address.version and not (one.is_loopback or one.is_link_local)
    }
    reasons = [why_not_a_host(address, subnet) for subnet in lans if address in subnet]
    if all(reasons):
        listed = ", ".join(sorted(map(str, lans))) or f"no IPv{address.version} subnet"
        raise VmInvalidError(
            what,
            why=reasons[0]
            if reasons
            else f"the outside address {address} is not on the hosts' LAN; this host is in {listed}",
            remedy="choose a free address on the LAN that the nodes share",
        )
