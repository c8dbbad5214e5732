"""The hosts' own network, which carries the tunnels: this node's address in it, and its MTU."""

from __future__ import annotations

import contextlib
import json
import re
import socket
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Any, Final

from novacron.parsing.address import host_of
from novacron.record import Record
from novacron.vm.networks.description import BRIDGE_PREFIX, VXLAN_PORT, WIREGUARD_DEVICE
from novacron.vm.networks.kernel import commands

DEFAULT_MTU: Final = 1500
"""Assumed while there is no peer, so that a network still fits when one joins."""
MAX_HOST_ADDRESSES: Final = 256
_IP_MTU: Final = 14
_IPV6_MTU: Final = 24
_REMEDY: Final = "set network.advertise_address to an address that the other nodes reach"

_Address = IPv4Address | IPv6Address


class Underlay(Record):
    address: str | None = None
    """Where peers send their tunnel packets; None without a peer or with a problem."""
    source: str | None = None
    """The host's own address for the tunnels; differs from :attr:`address` behind 1:1 NAT."""
    mtu: int = DEFAULT_MTU
    problem: str = ""
    host_addresses: tuple[str, ...] = ()
    """All that the host has, except on loopback and in guest networks."""

    @property
    def is_ipv6(self) -> bool:
        return ":" in (self.address or "")


def find_underlay(advertised: str, peers: Sequence[str]) -> Underlay:
    """Find this node's tunnel endpoint from its own and its peers' ``host:port``. Blocks on DNS.

    On a wildcard address, *advertised* is only ``:port``.
    """
    if not peers:
        return Underlay()
    host = "" if advertised.startswith(":") else host_of(advertised)
    resolved = _resolve(host)
    own = [one for one in resolved if _is_routable(one)]
    # A name may be loopback only here: Debian maps a host's own name to 127.0.1.1.
    if not own and (host == "localhost" or host in map(str, resolved)):
        return Underlay(problem=f"tunnels cannot use the node's address {host}; {_REMEDY}")
    targets = [one for peer in peers for one in _resolve(host_of(peer)) if _is_routable(one)]
    routes = [route for target in targets if (route := _route_to(target))]
    sources = Counter(source for source, _ in routes)
    # Of a name's addresses, prefer one that leads to the peers; IPv4 first, as on every node.
    own.sort(key=lambda one: (one not in sources, one.version))
    usual = sorted(sources, key=lambda one: (one.version, -sources[one]))
    address = next(iter(own or usual), None)
    if address is None:
        return Underlay(problem=f"no address of this host has a route to another node; {_REMEDY}")
    source = address
    if not _is_local(address):
        source = next((one for one in usual if one.version == address.version), address)
    if not _is_local(source):
        return Underlay(problem=f"this host does not have the node's address {address}; {_REMEDY}")
    mtus = [mtu for one, mtu in routes if one.version == address.version]
    mtu = min(mtus, default=DEFAULT_MTU)
    return Underlay(str(address), str(source), mtu, host_addresses=_host_addresses())


def _host_addresses() -> tuple[str, ...]:
    found = {
        address["local"]
        for link in json.loads(commands.run("ip", "-json", "address", "show", "scope", "global"))
        if not _is_own_interface(link.get("ifname", ""))
        for address in link.get("addr_info", ())
        if "local" in address
    }
    return tuple(sorted(found)[:MAX_HOST_ADDRESSES])


def _is_own_interface(name: str) -> bool:
    return name == WIREGUARD_DEVICE or bool(re.fullmatch(rf"{BRIDGE_PREFIX}\d+", name))


def why_versions_clash(address: str, peers: Mapping[str, str]) -> str:
    """Return a problem if fewer nodes share *address*'s IP version than have the other.

    *peers* are addresses by node name. Only the minority fails, so one node cannot stop the rest.
    """
    is_ipv6 = ":" in address
    others = sorted(name for name, one in peers.items() if (":" in one) != is_ipv6)
    alike = 1 + len(peers) - len(others)
    if alike > len(others) or (alike == len(others) and not is_ipv6):
        return ""
    return (
        f"tunnels need one IP version, but this node has {address}, and {', '.join(others[:5])} "
        f"IPv{4 if is_ipv6 else 6}; change network.advertise_address"
    )


def find_overlap(subnets: Iterable[str]) -> str:
    """Return a route or address of this host that overlaps one of *subnets*, or "". Blocks."""
    for subnet in map(ip_network, subnets):
        routes = commands.run("ip", "-json", f"-{subnet.version}", "route", "show", "table", "all")
        if found := overlapping_route(str(subnet), json.loads(routes or "[]")):
            return found
    return ""


def overlapping_route(subnet: str, routes: Iterable[Mapping[str, Any]]) -> str:
    """Describe the first of the *routes* from ``ip -json route`` that overlaps *subnet*."""
    wanted = ip_network(subnet)
    for route in routes:
        device, kind = route.get("dev", ""), route.get("type", "unicast")
        if (
            _is_own_interface(device)
            or kind not in ("unicast", "local")
            or route["dst"] == "default"
        ):
            continue
        target = ip_network(route["dst"], strict=False)
        # A VPN replaces the default route with its two halves.
        if target.prefixlen > 1 and target.version == wanted.version and target.overlaps(wanted):
            what = "address" if kind == "local" else "route"
            return f"the {what} {route['dst']}" + (f" on {device}" if device else "")
    return ""


def _resolve(host: str) -> list[_Address]:
    found = []
    with contextlib.suppress(OSError, UnicodeError):
        for *_, target in socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM) if host else ():
            address = ip_address(target[0])
            found.append(getattr(address, "ipv4_mapped", None) or address)
    return sorted(set(found), key=lambda one: (one.version, one.packed))


def _is_routable(address: _Address) -> bool:
    needs_scope = address.version == 6 and address.is_link_local
    return not (address.is_loopback or address.is_unspecified or needs_scope)


def _socket_for(address: _Address) -> socket.socket:
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    return socket.socket(family, socket.SOCK_DGRAM)


def _route_to(target: _Address) -> tuple[_Address, int] | None:
    """Return the source address and MTU of the route to *target*. Sends nothing."""
    option = (
        (socket.IPPROTO_IP, _IP_MTU) if target.version == 4 else (socket.IPPROTO_IPV6, _IPV6_MTU)
    )
    with contextlib.suppress(OSError), _socket_for(target) as probe:
        probe.connect((str(target), VXLAN_PORT))
        return ip_address(probe.getsockname()[0]), probe.getsockopt(*option)
    return None


def _is_local(address: _Address) -> bool:
    with contextlib.suppress(OSError), _socket_for(address) as probe:
        probe.bind((str(address), 0))
        return True
    return False
