"""Real packets pass exactly where the output of `novacron vm firewall` says that they do."""

from __future__ import annotations

import contextlib
import itertools
import random
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

import pytest

from bench.lab.netns import Lab
from novacron.orchestration.networks import effective_firewall, host_description
from novacron.orchestration.networks.firewall_rules import (
    open_ports,
    parse_traffic,
    with_rule,
    without_rule,
)
from novacron.vm.errors import VmConflictError
from novacron.vm.networks.description import Rule, gateway_mac
from novacron.vm.spec import Firewall, FirewallRule
from tests.orchestration.networks.firewall_site import (
    APP,
    CLIENT,
    DB,
    DB_LAN,
    FAR,
    GATEWAY,
    GATEWAY_NODES,
    NETWORKS,
    PUBLISHED,
    VPN,
    WEB,
    WEB_LAN,
    End,
    FirewallSite,
    answer,
    host_mac,
    nics_of,
)
from tests.orchestration.networks.shown_firewall import Packet, ShownFirewall
from tests.prerequisites import require_root
from tests.sampling import share
from tests.vm.networks.kernel import frames
from tests.vm.networks.kernel.gateway_fixtures import require_programs
from tests.vm.networks.kernel.gateway_site import VERSIONS, lan

pytestmark = pytest.mark.slow

SEEDS = share(range(240), 10)
TRAFFIC = (
    "tcp:80",
    "tcp:80",
    "tcp:81",
    "tcp:22-80",
    "tcp:8080",
    "udp:53",
    "tcp",
    "udp",
    "icmp",
    "any",
)
PEERS = (
    *({"peer_vm": name} for name in ("db", "web", "web", "app", "vpn", "far")),
    *({"peer_network": name} for name in NETWORKS),
    *({"peer_cidr": one} for one in ("192.0.2.20/32", "192.0.2.101/32", "10.7.0.0/29", "::/0")),
    {"peer_vm": "deleted", "peer_vm_name": "old"},
    {},
)
_numbers = itertools.count()


def draw_firewall(rng: random.Random, vm: str) -> Firewall:
    """Return what some commands make of a firewall, parts of which an earlier release stored."""
    firewall = Firewall()
    for _ in range(rng.randrange(8)):
        protocol, ports = parse_traffic(rng.choice(TRAFFIC))
        action, direction = rng.choice(("allow", "deny")), rng.choice(("in", "in", "out"))
        rule = FirewallRule(
            action=action,
            direction=direction,
            protocol=protocol,
            ports=ports,
            governs=(action, direction) == ("allow", "in") and bool(ports) and rng.random() < 0.7,
            **rng.choice(PEERS),
        )
        with contextlib.suppress(VmConflictError):
            firewall = with_rule(firewall, rule, rng.choice((None, 1)))
    if rng.random() < 0.4:
        policies = {name: rng.choice(("allow", "deny")) for name in ("inbound", "outbound")}
        firewall = firewall.model_copy(update=policies)
    removable = len(firewall.rules) + len(open_ports(firewall, nics_of(vm)))
    if removable and rng.random() < 0.4:
        firewall = without_rule(firewall, nics_of(vm), rng.randint(1, removable))
    return firewall


@dataclass(frozen=True)
class Route:
    kind: str
    sender: End
    receiver: End
    source: str
    target: str
    next_hop: str
    nat: tuple[str, str] | None = None
    """The MAC and IP address behind which the sender leaves its network."""


def routes() -> Iterator[Route]:
    on_backend = [(DB, WEB), (DB, APP), (DB, VPN), (DB, GATEWAY)]
    on_lan = [(DB_LAN, WEB_LAN), (DB_LAN, CLIENT), (WEB_LAN, CLIENT)]
    for pair in on_backend + on_lan:
        for one, other in pair, pair[::-1]:
            for version in VERSIONS:
                yield Route(
                    "direct", one, other, one.address(version), other.address(version), other.mac
                )
            link_local = (f"fe80::{end.number}" for end in (one, other))
            yield Route("link-local", one, other, *link_local, other.mac)
    for version in VERSIONS:
        for sender, receiver in itertools.product((CLIENT, WEB_LAN, WEB, DB, FAR), PUBLISHED):
            if sender.name != receiver.name:
                yield _routed("published", sender, receiver, version, lan(version, 100))
    yield _routed("published", APP, DB, 4, lan(4, 11))  # at the gateway's node
    for sender in WEB, FAR:
        yield _routed("nat", sender, DB_LAN, 4, DB_LAN.address(4))
    yield _routed("nat", DB, CLIENT, 6, CLIENT.address(6))


def _routed(kind: str, sender: End, receiver: End, version: int, target: str) -> Route:
    network, nat = NETWORKS[sender.network], None
    if network.kind == "private" and sender.network != receiver.network:
        nat = host_mac(GATEWAY_NODES[sender.network]), network.outside_addresses[version == 6]
    next_hop = host_mac("a") if network.kind == "lan" else gateway_mac(network.id)
    return Route(kind, sender, receiver, sender.address(version), target, next_hop, nat)


@dataclass(frozen=True)
class Probe:
    protocol: str
    port: int | None
    transport: frames.Transport
    kinds_out: tuple[str, ...] = ()
    kinds_in: tuple[str, ...] = ()
    fragment: int | None = None
    ether_type: bytes = b""
    """Put before the IP packet."""
    source: str = ""
    source_mac: str = ""


def _port() -> int:
    return 20000 + next(_numbers) % 40000


def _tcp(port: int, flags: int = frames.SYN) -> frames.Transport:
    return 6, _port().to_bytes(2) + frames.tcp(port, flags)[1][2:]


def _opening(protocol: str, port: int) -> Probe:
    transport = _tcp(port) if protocol == "tcp" else frames.udp(_port(), port, bytes(8))
    return Probe(protocol, port, transport)


def probes(route: Route) -> Iterator[Probe]:
    """Yield what is sent along *route*. The last is a TCP segment that opens no connection."""
    is_ipv6, replies = ":" in route.source, ("replies",)
    if route.kind == "published":
        ports = list(PUBLISHED[route.receiver])
    else:
        ports = [("tcp", 22), ("tcp", 53), ("tcp", 81), ("udp", 53), ("udp", 80), ("tcp", 80)]
        ping = frames.icmpv6(128, id=_port()) if is_ipv6 else frames.icmp(8, _port())
        yield Probe("icmp", None, ping)
    yield from itertools.starmap(_opening, ports)
    if route.kind in ("direct", "link-local"):
        yield from _unusual_probes(route, is_ipv6)
    port = next(port for protocol, port in ports if protocol == "tcp")
    yield Probe("tcp", port, _tcp(port, frames.ACK), replies, replies)


def _unusual_probes(route: Route, is_ipv6: bool) -> Iterator[Probe]:
    """Yield one packet for each implied rule."""

    def both(kind: str, protocol: str, transport: frames.Transport, **more) -> Probe:
        return Probe(protocol, None, transport, (kind,), (kind,), **more)

    yield Probe("gre", None, (47, bytes(8)))
    yield both("icmp-errors", "icmp", frames.icmpv6(1) if is_ipv6 else frames.icmp(3))
    yield both("vlan", "tcp", _tcp(80), ether_type=b"\x81\x00\x00\x14")
    yield Probe("other", None, (253, b""), ("non-ip",), ether_type=b"\x88\xb5")
    yield both("fragments", "udp", (17, bytes(8)), fragment=185)
    yield both("split-headers", "tcp", (6, b""), fragment=0)
    if is_ipv6:
        yield both("discovery", "icmp", frames.icmpv6(135, route.target))
        yield Probe("icmp", None, frames.icmpv6(134), ("router", "discovery"), ("discovery",))
        yield Probe("udp", 547, frames.udp(546, 547), ("dhcp",))
        is_answer = route.kind == "link-local"
        yield Probe("udp", 546, frames.udp(_port(), 546), ("router",), ("dhcp",) * is_answer)
    else:
        yield Probe("udp", 67, frames.dhcp(route.sender.mac), ("dhcp",))
        yield Probe("udp", 68, frames.udp(67, 68, bytes(8)), ("router",), ("dhcp",))
    if route.sender.node is not None:
        for source in ("fd09::9", "fd00:7::1") if is_ipv6 else ("10.9.9.9", "10.7.0.1"):
            yield replace(_opening("tcp", 80), source=source)
        yield replace(_opening("tcp", 80), source_mac="52:54:00:00:00:ee")


def _tag() -> bytes:
    return b"tag" + next(_numbers).to_bytes(5)


def _frame(route: Route, probe: Probe) -> bytes:
    protocol, payload = probe.transport
    source = probe.source or route.source
    packet = frames.ip(source, route.target, (protocol, payload + _tag()), probe.fragment)
    macs = frames.octets(route.next_hop) + frames.octets(probe.source_mac or route.sender.mac)
    return macs + probe.ether_type + packet


def _names(end: End) -> frozenset[str]:
    return frozenset([end.name, f"network:{end.network}"] if end.node else [])


def is_shown_to_pass(shown: dict[str, ShownFirewall], route: Route, probe: Probe) -> bool:
    sender, receiver, is_ip = route.sender, route.receiver, probe.protocol != "other"
    source = probe.source_mac or sender.mac, (probe.source or route.source) * is_ip
    port = probe.port
    if route.kind == "published":
        port = PUBLISHED[receiver][probe.protocol, probe.port]
    leaving = Packet(
        *(sender.network, "out", probe.protocol, probe.port),
        own=source,
        peer=(route.next_hop, route.target * is_ip),
        kinds=frozenset(probe.kinds_out),
        peer_names=_names(receiver) if is_ip else frozenset(),
        peer_port=port,
    )
    # What a VM without anti-spoofing forwards is not from its network, and the output warns that
    # it can change its MAC address.
    names = _names(sender)
    if probe.source_mac or not is_ip:
        names = frozenset()
    elif probe.source and sender == VPN:
        names = frozenset([VPN.name])
    arriving = Packet(
        *(receiver.network, "in", probe.protocol, port),
        own=(receiver.mac, route.target),
        peer=source,
        kinds=frozenset(probe.kinds_in),
        peer_names=names,
    )
    if sender.node and not shown[sender.name].admits(leaving):
        return False
    if not receiver.node:
        return True
    firewall = shown[receiver.name]
    return (
        firewall.admits_through_nat(arriving, route.nat) if route.nat else firewall.admits(arriving)
    )


@dataclass(frozen=True)
class Outcome:
    route: Route
    what: Probe | str
    passed: bool
    is_shown_to_pass: bool

    def __str__(self) -> str:
        route, verdict = self.route, "passed" if self.passed else "was dropped"
        ends = f"{route.sender.name} ({route.source}) to {route.receiver.name} ({route.target})"
        return f"{verdict}, {route.kind}, {ends}: {self.what}"


def outcomes(site: FirewallSite, seed: int, along: Iterable[Route]) -> tuple[list[Outcome], str]:
    """Draw firewalls and send every probe. Return the outcomes, and what the command showed."""
    rng = random.Random(seed)
    firewalls = {vm: draw_firewall(rng, vm) for vm in rng.choice((["db"], ["db", "web"]))}
    texts = site.enforce(firewalls, db_routes_here=rng.random() < 0.7)
    shown = {vm: ShownFirewall(text) for vm, text in texts.items()}
    found = []
    for route in along:
        sent = [(probe, _frame(route, probe)) for probe in probes(route)]
        arrived = site.deliver(route.sender, route.receiver, [frame for _, frame in sent])
        for probe, frame in sent:
            expected = is_shown_to_pass(shown, route, probe)
            found.append(Outcome(route, probe, frame[-8:] in arrived, expected))
        answers = [
            answer(arrived[frame[-8:]], _tag())
            for probe, frame in sent
            if frame[-8:] in arrived and (_is_request(probe) or "replies" in probe.kinds_in)
        ]
        returned = site.deliver(route.receiver, route.sender, answers)
        found += [Outcome(route, f"the reply {a.hex()}", a[-8:] in returned, True) for a in answers]
    return found, "\n\n".join(f"{vm}:\n{texts[vm]}" for vm in firewalls)


def _is_request(probe: Probe) -> bool:
    return probe.protocol in ("udp", "icmp") and not probe.kinds_out


def surprises(found: list[Outcome]) -> list[Outcome]:
    return [one for one in found if one.passed != one.is_shown_to_pass]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FirewallSite]:
    require_root("creates network namespaces")
    require_programs("nft", "dnsmasq")
    with Lab() as lab:
        yield FirewallSite(lab, tmp_path_factory.mktemp("site"), br_netfilter=False)


def test_what_passes_is_what_the_shown_rules_allow(site: FirewallSite) -> None:
    seen: Counter[tuple[str, bool]] = Counter()
    for seed in SEEDS:
        found, shown = outcomes(site, seed, routes())
        wrong = surprises(found)
        assert not wrong, "\n".join([f"seed {seed}", shown, *map(str, wrong[:10])])
        seen.update((one.route.kind, one.passed) for one in found)
    assert len(seen) == 8, f"some kind of route was never open, or never closed: {seen}"


def assert_a_leak_is_found(site: FirewallSite, kind: str, sender: End) -> None:
    along = [route for route in routes() if (route.kind, route.sender) == (kind, sender)]
    assert any(one.passed for seed in SEEDS for one in surprises(outcomes(site, seed, along)[0]))


def test_the_check_finds_a_published_port_that_is_open_in_secret(site, monkeypatch) -> None:
    def with_hidden_rules(firewall, nics, directory):
        effective = effective_firewall.effective_firewall(firewall, nics, directory)
        hidden = [
            Rule(action="allow", direction="in", protocol=one.protocol, ports=(one.guest_port,) * 2)
            for nic in nics
            for one in nic.publish
        ]
        rules = [one for one in effective.rules if one.source is not None]
        rules += [effective_firewall.EffectiveRule(rule, None) for rule in hidden]
        return effective._replace(rules=rules)

    for module in "host_description", "checkpoints":
        name = f"novacron.orchestration.networks.{module}.effective_firewall"
        monkeypatch.setattr(name, with_hidden_rules)
    assert_a_leak_is_found(site, "published", CLIENT)


def test_the_check_finds_a_denied_vm_that_passes_at_its_link_local_address(
    site, monkeypatch
) -> None:
    monkeypatch.setattr(effective_firewall, "_macs", lambda *_: {})
    assert_a_leak_is_found(site, "link-local", WEB)


def test_the_check_finds_a_guest_that_hides_behind_the_gateway(site, monkeypatch) -> None:
    monkeypatch.setattr(host_description, "needs_checkpoints", lambda *_: False)
    assert_a_leak_is_found(site, "published", WEB)
    assert_a_leak_is_found(site, "nat", FAR)
