"""The nftables text of the VMs' firewalls, a part of the port filter's table.

TCP is decided on the SYN alone, so a migration has no state to copy. UDP and ping need state, which
dynamic sets hold because not every kernel tracks connections on a bridge.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from novacron.vm.networks.description import Policy, Port, Rule, port_name
from novacron.vm.networks.implied_rules import (
    FIREWALL_RULES,
    FLOW_TIMEOUT_SECONDS,
    KNOWN_FLOWS,
    Direction,
    has_firewall,
)
from novacron.vm.networks.kernel.nftables import chain_text, set_text

MAX_FLOWS: Final = 262_144  # per set, for all ports
NEW_FLOWS_PER_SECOND: Final = 500
"""Per port and direction, so that a scan or a flood does not fill the sets."""

_PORT: Final = {"in": "oifname", "out": "iifname"}
_PEER: Final = {"in": "s", "out": "d"}  # as in saddr and dport
_GUEST: Final = {"in": "d", "out": "s"}
_OPPOSITE: Final[dict[Direction, Direction]] = {"in": "out", "out": "in"}
_ICMP: Final = {"ip": "icmp", "ip6": "icmpv6"}
_MAX_LINES_OF_MACS: Final = 4


def firewall_text(ports: Iterable[Port]) -> Iterator[str]:
    """Yield the chains ``firewall_in`` and ``firewall_out`` for the ports in the set ``firewalled``."""
    restricted = list(filter(has_firewall, ports))
    yield set_text("firewalled", "type ifname", (f'"{port_name(p.mac)}"' for p in restricted))
    for direction in _OPPOSITE:
        yield from _flow_sets(direction)
    for direction in _OPPOSITE:
        chains: dict[tuple[str, ...], str] = {}  # ports with the same rules share a chain
        verdicts = []
        for port in restricted:
            policy = port.inbound if direction == "in" else port.outbound
            rules = rules_text(port.rules, direction, policy, allow=f"goto allow_{direction}")
            name = chains.setdefault(rules, f"rules_{direction}_{len(chains)}")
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
    for rule in FIREWALL_RULES:
        for statement in rule.statements.get(direction, ()):
            yield from _accept_replies(direction) if statement == KNOWN_FLOWS else [statement]
    yield f"{_PORT[direction]} vmap @rules_{direction}"


def _accept_replies(direction: Direction) -> Iterator[str]:
    for name, protocol, key in _flows(direction):
        flows = f"@{name}_{_OPPOSITE[direction]}"
        reply = _match_flow(name, protocol, "echo-reply")
        yield f"{reply} {key} {flows} update {flows} {{ {key} }} accept"


def rules_text(
    rules: Iterable[Rule], direction: Direction, policy: Policy, *, allow: str
) -> tuple[str, ...]:
    """Return the lines of a chain for the *rules* of one direction; *allow* is that verdict."""
    verdicts: dict[Policy, str] = {"allow": allow, "deny": "drop"}
    lines = [
        f"{peer}{_traffic(rule)}{verdicts[rule.action]}"
        for rule in rules
        if rule.direction == direction
        for peer in _peers(rule)
    ]
    return (*lines, verdicts[policy])


def _peers(rule: Rule) -> list[str]:
    """Return one match per peer: there are few, and thousands of anonymous sets load slowly."""
    if rule.peers is None:
        return [""]
    field = f"{_PEER[rule.direction]}addr"
    macs = rule.macs if len(rule.macs) <= _MAX_LINES_OF_MACS else [f"{{ {', '.join(rule.macs)} }}"]
    return [
        *(
            f"ip {field} {peer} "
            if peer.version == 4
            else f"ip6 {field} {peer.network_address.exploded}/{peer.prefixlen} "
            for peer in rule.peers
        ),
        *(f"ether {field} {mac} " for mac in macs),
        *(f"ether {field} {mac} ip6 {field} fe80::/10 " for mac in rule.link_local_macs),
    ]


def _traffic(rule: Rule) -> str:
    if rule.protocol == "icmp":
        return "meta l4proto @icmp_protocols "
    if rule.ports is None:
        return "" if rule.protocol == "any" else f"meta l4proto {rule.protocol} "
    protocol = "@port_protocols" if rule.protocol == "any" else rule.protocol
    return f"meta l4proto {protocol} th dport {'-'.join(map(str, sorted(set(rule.ports))))} "
