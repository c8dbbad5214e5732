"""The nftables text of the VMs' firewalls, a part of the port filter's table.

TCP is decided on the SYN alone, so a migration has no state to copy. UDP and ping need state, which
dynamic sets hold because not every kernel tracks connections on a bridge.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, Literal

from novacron.vm.networks.description import Policy, Port, Rule, port_name
from novacron.vm.networks.kernel.nftables import chain_text, set_text

Direction = Literal["in", "out"]

FLOW_TIMEOUT_SECONDS: Final = 120
MAX_FLOWS: Final = 262_144  # per set, for all ports
NEW_FLOWS_PER_SECOND: Final = 500
"""Per port and direction, so that a scan or a flood does not fill the sets."""

_PORT: Final = {"in": "oifname", "out": "iifname"}
_PEER: Final = {"in": "s", "out": "d"}  # as in saddr and dport
_GUEST: Final = {"in": "d", "out": "s"}
_OPPOSITE: Final[dict[Direction, Direction]] = {"in": "out", "out": "in"}
_ICMP: Final = {"ip": "icmp", "ip6": "icmpv6"}
_ERRORS: Final = "destination-unreachable, time-exceeded, parameter-problem"
_DISCOVERY: Final = (
    "nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert, "
    "mld-listener-query, mld-listener-report, mld-listener-done, mld2-listener-report"
)
_INFRASTRUCTURE: Final = {
    "in": [
        "meta protocol ip udp sport 67 udp dport 68 accept",
        "ip6 daddr fe80::/64 udp dport 546 accept",
        "oifname . ip saddr @gateways_ip accept",
        "oifname . ip6 saddr @gateways_ip6 accept",
    ],
    "out": [
        "meta protocol ip udp sport 68 udp dport 67 accept",
        "meta protocol ip6 udp sport 546 udp dport 547 accept",
        "meta l4proto { tcp, udp } th dport 53 iifname . ip daddr @gateways_ip accept",
        "meta l4proto { tcp, udp } th dport 53 iifname . ip6 daddr @gateways_ip6 accept",
    ],
}


def firewall_text(ports: Iterable[Port]) -> Iterator[str]:
    """Yield the chains ``firewall_in`` and ``firewall_out`` for the ports in the set ``firewalled``."""
    restricted = [
        port
        for port in ports
        if "deny" in (port.inbound, port.outbound, *(rule.action for rule in port.rules))
    ]
    yield set_text("firewalled", "type ifname", (f'"{port_name(p.mac)}"' for p in restricted))
    for direction in _OPPOSITE:
        yield from _flow_sets(direction)
    for direction in _OPPOSITE:
        chains: dict[tuple[str, ...], str] = {}  # ports with the same rules share a chain
        verdicts = []
        for port in restricted:
            name = chains.setdefault(_rules(port, direction), f"rules_{direction}_{len(chains)}")
            verdicts.append(f'"{port_name(port.mac)}" : goto {name}')
        yield chain_text(f"allow_{direction}", _remember_flow(direction))
        yield from (chain_text(name, rules) for rules, name in chains.items())
        yield set_text(f"rules_{direction}", "type ifname : verdict", verdicts, kind="map")
        yield chain_text(f"firewall_{direction}", _before_rules(direction))


def _flows(direction: Direction) -> Iterator[tuple[str, str, str]]:
    """Yield each kind of flow's name, protocol and key. A reply has the key of its request."""
    peer, guest = _PEER[direction], _GUEST[direction]
    for ip, icmp in _ICMP.items():
        ends = f"{_PORT[direction]} . {ip} {guest}addr . {ip} {peer}addr"
        yield f"udp_{ip}", "udp", f"{ends} . udp {guest}port . udp {peer}port"
        yield f"ping_{ip}", icmp, f"{ends} . {icmp} id"


def _flow_sets(direction: Direction) -> Iterator[str]:
    options = f"flags dynamic,timeout; timeout {FLOW_TIMEOUT_SECONDS}s; size {MAX_FLOWS}"
    yield set_text(f"new_flows_{direction}", f"type ifname; {options}")
    for name, _, key in _flows(direction):
        yield set_text(f"{name}_{direction}", f"typeof {key}; {options}")


def _remember_flow(direction: Direction) -> Iterator[str]:
    rate = f"limit rate {NEW_FLOWS_PER_SECOND}/second burst {10 * NEW_FLOWS_PER_SECOND} packets"
    within_rate = f"update @new_flows_{direction} {{ {_PORT[direction]} {rate} }}"
    for name, protocol, key in _flows(direction):
        request = _match_flow(name, protocol, "echo-request")
        flows = f"@{name}_{direction}"
        yield f"{request} {key} {flows} update {flows} {{ {key} }} accept"
        yield f"{request} {within_rate} update {flows} {{ {key} }}"
    yield "accept"


def _match_flow(name: str, protocol: str, icmp_type: str) -> str:
    kind = "meta l4proto udp" if protocol == "udp" else f"{protocol} type {icmp_type}"
    return f"meta protocol {name.partition('_')[2]} {kind}"


def _before_rules(direction: Direction) -> Iterator[str]:
    yield "tcp flags & (syn | ack) != syn accept"
    yield "meta protocol { arp, 0x8035 } accept"  # unlike "ether type", also behind a VLAN tag
    yield "meta protocol { ip, ip6 } jump whole_headers"
    # Only the first fragment has the ports, and the others are useless without it.
    yield "ip frag-off & 0x1fff != 0 accept"
    yield "meta protocol ip6 frag frag-off != 0 accept"
    for name, protocol, key in _flows(direction):
        flows = f"@{name}_{_OPPOSITE[direction]}"
        reply = _match_flow(name, protocol, "echo-reply")
        yield f"{reply} {key} {flows} update {flows} {{ {key} }} accept"
    yield f"icmp type {{ {_ERRORS} }} accept"
    yield f"icmpv6 type {{ {_ERRORS}, packet-too-big, {_DISCOVERY} }} accept"
    yield "ip protocol igmp ip ttl 1 accept"
    yield from _INFRASTRUCTURE[direction]
    yield f"{_PORT[direction]} vmap @rules_{direction}"


def _rules(port: Port, direction: Direction) -> tuple[str, ...]:
    verdicts: dict[Policy, str] = {"allow": f"goto allow_{direction}", "deny": "drop"}
    lines = [
        f"{peer}{_traffic(rule)}{verdicts[rule.action]}"
        for rule in port.rules
        if rule.direction == direction
        for peer in _peers(rule)
    ]
    return (*lines, verdicts[port.inbound if direction == "in" else port.outbound])


def _peers(rule: Rule) -> list[str]:
    """Return one match per peer: there are few, and thousands of anonymous sets load slowly."""
    if rule.peers is None:
        return [""]
    field = f"{_PEER[rule.direction]}addr"
    return [
        f"ip {field} {peer} "
        if peer.version == 4
        else f"ip6 {field} {peer.network_address.exploded}/{peer.prefixlen} "
        for peer in rule.peers
    ]


def _traffic(rule: Rule) -> str:
    if rule.protocol == "icmp":
        return "meta l4proto @icmp_protocols "
    if rule.ports is None:
        return "" if rule.protocol == "any" else f"meta l4proto {rule.protocol} "
    protocol = "@port_protocols" if rule.protocol == "any" else rule.protocol
    return f"meta l4proto {protocol} th dport {'-'.join(map(str, sorted(set(rule.ports))))} "
