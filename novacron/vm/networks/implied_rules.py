"""What a port's filter decides before the VM's own rules: as `vm firewall` shows it, and for nftables."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv6Address
from typing import Final, Literal

from novacron.record import Record
from novacron.vm.networks.description import Address, Policy, Port, PrivateNetwork, gateway_mac

Direction = Literal["in", "out"]

FLOW_TIMEOUT_SECONDS: Final = 120
ROUTER_LINK_LOCAL: Final = IPv6Address("fe80::1")
KNOWN_FLOWS: Final = "KNOWN_FLOWS"
"""Stands for the lookups of the flows that the other direction has admitted."""

_ERRORS: Final = "destination-unreachable, time-exceeded, parameter-problem"
_DISCOVERY: Final = (
    "nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert, "
    "mld-listener-query, mld-listener-report, mld-listener-done, mld2-listener-report"
)


class ImpliedRule(Record):
    action: Policy
    traffic: str
    reason: str
    statements: Mapping[Direction, Sequence[str]]
    """The nftables rules of each direction in which it applies."""
    with_gateway: bool = False
    """Whether its peer is the gateway of a private network, rather than anyone."""


def _both(*statements: str) -> dict[Direction, Sequence[str]]:
    return {"in": statements, "out": statements}


_SPLIT_HEADERS: Final = "packets that hide their ports or flags in a later fragment"

FIREWALL_RULES: Final = (
    ImpliedRule(
        "deny",
        "split-headers",
        _SPLIT_HEADERS,
        _both("meta protocol { ip, ip6 } jump whole_headers"),
    ),
    ImpliedRule(
        "allow",
        "fragments",
        "later fragments, which are useless without the first",
        _both("ip frag-off & 0x1fff != 0 accept", "meta protocol ip6 frag frag-off != 0 accept"),
    ),
    ImpliedRule(
        "allow",
        "replies",
        f"TCP segments that open no connection; UDP and ping replies within {FLOW_TIMEOUT_SECONDS} s",
        _both("tcp flags & (syn | ack) != syn accept", KNOWN_FLOWS),
    ),
    ImpliedRule(
        "allow",
        "icmp-errors",
        "unreachable, too big, time exceeded, parameter problem",
        _both(
            f"icmp type {{ {_ERRORS} }} accept",
            f"icmpv6 type {{ {_ERRORS}, packet-too-big }} accept",
        ),
    ),
    ImpliedRule(
        "allow",
        "discovery",
        "ARP, IPv6 neighbour and router discovery, IGMP, MLD",
        _both(
            "meta protocol { arp, 0x8035 } accept",
            f"icmpv6 type {{ {_DISCOVERY} }} accept",
            "ip protocol igmp ip ttl 1 accept",
        ),
    ),
    ImpliedRule(
        "allow",
        "dhcp",
        "the guest's DHCP and DHCPv6 requests, and their answers",
        {
            "in": (
                "meta protocol ip udp sport 67 udp dport 68 accept",
                "ip6 daddr fe80::/64 udp dport 546 accept",
            ),
            "out": (
                "meta protocol ip udp sport 68 udp dport 67 accept",
                "meta protocol ip6 udp sport 546 udp dport 547 accept",
            ),
        },
    ),
    # A client of a published port may have the gateway's address too: see kernel/checkpoints.py.
    ImpliedRule(
        "allow",
        "any",
        "programs on its host, such as `vm ssh`",
        {"in": [f"oifname . {ip} saddr @gateways_{ip} goto allow_in" for ip in ("ip", "ip6")]},
        with_gateway=True,
    ),
    ImpliedRule(
        "allow",
        "dns",
        "TCP and UDP port 53",
        {
            "out": [
                f"meta l4proto {{ tcp, udp }} th dport 53 iifname . {ip} daddr @gateways_{ip} accept"
                for ip in ("ip", "ip6")
            ]
        },
        with_gateway=True,
    ),
)
"""In the order in which they decide, on the ports that have a firewall."""


def has_firewall(port: Port) -> bool:
    """Return whether the rules or policies of *port* can deny anything."""
    return "deny" in (port.inbound, port.outbound, *(rule.action for rule in port.rules))


def gateway_addresses(network: PrivateNetwork) -> list[Address]:
    addresses = [router.ip for router in network.routers]
    if any(address.version == 6 for address in addresses):
        addresses += [ROUTER_LINK_LOCAL, _link_local(gateway_mac(network.id))]
    return addresses


def unpinned_versions(port: Port, network: PrivateNetwork | None) -> list[int]:
    """Return the IP versions in which the guest chooses its address, which only a lan permits."""
    reserved = {address.version for address in port.addresses}
    return [version for version in (4, 6) if network is None and version not in reserved]


def dropped_frames(
    port: Port, network: PrivateNetwork | None
) -> Iterator[tuple[Literal["out", "both"], str, str]]:
    """Yield the direction, name and description of what kernel/port_filter.py drops at *port*."""
    yield "both", "vlan", "VLAN-tagged frames"
    yield "out", "stp", "STP, LACP and LLDP"
    gateways = gateway_addresses(network) if network else []
    if not port.anti_spoofing:
        if network is not None:
            taken = ", ".join(map(str, (*gateways, gateway_mac(network.id))))
            yield "out", "spoofed", f"from the gateway's {taken}"
        return
    unpinned = unpinned_versions(port, network)
    sources = [*map(str, port.addresses), *("0.0.0.0/0" if v == 4 else "::/0" for v in unpinned)]
    if 6 not in unpinned:
        sources.append("fe80::/64 (not a gateway's)")
    yield "out", "spoofed", f"not from {port.mac} with {', '.join(sources)}"
    yield "out", "router", "DHCP answers, router advertisements, redirects"
    yield "out", "non-ip", "protocols other than IP and ARP"
    if not has_firewall(port):  # which drops them in both directions
        yield "out", "split-headers", _SPLIT_HEADERS


def _link_local(mac: str) -> IPv6Address:
    """Return the address that Linux derives from *mac* (modified EUI-64)."""
    octets = bytes.fromhex(mac.replace(":", ""))
    identifier = bytes([octets[0] ^ 2]) + octets[1:3] + b"\xff\xfe" + octets[3:]
    return IPv6Address(b"\xfe\x80" + bytes(6) + identifier)
