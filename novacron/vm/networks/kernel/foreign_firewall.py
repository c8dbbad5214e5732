"""The packet filters of other programs: whether they changed, whose they are, and how to open them."""

from __future__ import annotations

import hashlib
import shlex
from typing import Final, Literal

from novacron.record import Record
from novacron.vm.networks.description import BRIDGE_PREFIX
from novacron.vm.networks.kernel import docker, netlink
from novacron.vm.networks.kernel.commands import CommandError, run
from novacron.vm.networks.kernel.gateway_plan import DNS_PORT
from novacron.vm.networks.kernel.host_interfaces import read_sysctl
from novacron.vm.networks.kernel.packet_trace import Hop
from novacron.vm.networks.messages import Obstacle

Passage = Literal["bridged", "input", "output", "forward"]
"""Where a packet meets the firewall: on a bridge, to or from the gateway, or routed by it."""

# From linux/netfilter/nf_tables.h. Attribute 1 of a chain or rule names its table.
_GET_CHAIN, _GET_RULE = 10 << 8 | 4, 10 << 8 | 7
_CHAIN_NAME, _CHAIN_POLICY, _CHAIN_TYPE, _RULE_HANDLE = 3, 5, 7, 3
_BRIDGE_FAMILY, _DROP = 7, bytes(4)
_OWN: Final = f"{BRIDGE_PREFIX}+"
_UDP_PORTS: Final = f"67,547,{DNS_PORT}"


class Firewall(Record):
    fingerprint: str
    """Empty if no other program filters packets."""
    filters_bridges: bool
    chains: frozenset[str]
    legacy: frozenset[str]
    """The legacy programs of iptables that have rules; the kernel's trace leaves those out."""


def read() -> Firewall:
    """Raises CommandError."""
    parts: list[object] = []
    names, legacy, families = set(), set(), set()
    chains = _dump(_GET_CHAIN, 0, b"")
    filters = {(family, one[1]) for family, one in chains if one.get(_CHAIN_TYPE) == b"filter\0"}
    for family, table in sorted(filters):
        if table.startswith(b"novacron"):
            continue
        own = [one for its, one in chains if (its, one[1]) == (family, table)]
        dropping = [one[_CHAIN_NAME] for one in own if one.get(_CHAIN_POLICY) == _DROP]
        rules = [one[_RULE_HANDLE] for _, one in _dump(_GET_RULE, family, table)]
        if dropping or rules:
            parts.append((family, table, dropping, rules))
            names |= {netlink.text(one[_CHAIN_NAME]) for one in own}
            families.add(family)
    for program in docker.legacy_programs():
        lines = run(program, "-w", "5", "-S").splitlines()
        if any(not (line.startswith("-P ") and line.endswith(" ACCEPT")) for line in lines):
            parts.append(lines)
            names |= {line.split()[1] for line in lines}
            legacy.add(program)
    switches = [read_sysctl(f"bridge/bridge-nf-call-{one}tables") == "1" for one in ("ip", "ip6")]
    return Firewall(
        hashlib.sha256(repr((parts, switches)).encode()).hexdigest() if parts else "",
        bool(parts) and (any(switches) or _BRIDGE_FAMILY in families),
        frozenset(names),
        frozenset(legacy),
    )


def _dump(message: int, family: int, table: bytes) -> list[tuple[int, dict[int, bytes]]]:
    payload = bytes((family, 0, 0, 0)) + (netlink.attribute(1, table) if table else b"")
    try:
        found = netlink.exchange(netlink.NETFILTER, message, payload, netlink.DUMP)
    except OSError as exc:
        raise CommandError("cannot read the nftables rule set", why=str(exc)) from exc
    return [(one[0], dict(netlink.attributes(one[4:]))) for one in found]


class Loss(Record):
    """A probe's packet that did not arrive."""

    traffic: str  # "DHCP", "IPv6 DNS", …
    version: int
    passage: Passage
    hop: Hop | None
    """The other program's chain that dropped it, if the kernel has told."""


def blame(losses: list[Loss], bridge: str) -> Obstacle | None:
    """Name the firewalls that caused *losses*, and the least that opens them; None if none did."""
    firewall = read()
    dropped: dict[str, list[str]] = {}
    commands: list[str] = []
    for loss in losses:
        if found := _culprit(loss, firewall, bridge):
            dropped.setdefault(found[0], []).append(loss.traffic)
            commands += found[1]
    if not dropped:
        return None
    return Obstacle(
        "path.blocked",
        "; ".join(f"{who} drops the guests' {', '.join(what)}" for who, what in dropped.items()),
        "admit that traffic in the host's firewall",
        list(dict.fromkeys(commands)),
    )


def _culprit(loss: Loss, firewall: Firewall, bridge: str) -> tuple[str, list[str]] | None:
    program, hop = "iptables" if loss.version == 4 else "ip6tables", loss.hop
    chain = "FORWARD" if loss.passage == "bridged" else loss.passage.upper()
    if hop is None:
        program += "-legacy"
        if program not in firewall.legacy:
            return None
        who = f"probably the chain {chain} of {program}"
    elif hop.table == "firewalld":
        return "firewalld", _firewalld_commands(loss.passage, bridge)
    elif hop.family in ("ip", "ip6") and hop.table == "filter" and chain in firewall.chains:
        who, chain = f"the chain {hop.chain} of {program}", hop.chain
    else:
        who = f"the chain {hop.chain} of the nftables table {hop.family} {hop.table}"
        return who, _nft_commands(loss.passage, bridge, hop)
    is_ufw = any(name.startswith(("ufw-", "ufw6-")) for name in firewall.chains)
    if is_ufw and chain.startswith(("ufw", "INPUT", "OUTPUT", "FORWARD")):
        return "ufw" if hop else "probably ufw", _ufw_commands(loss.passage, bridge)
    return who, _iptables_commands(loss.passage, bridge, f"{program} -I {shlex.quote(chain)}")


def _ufw_commands(passage: Passage, bridge: str) -> list[str]:
    return {
        "bridged": [f"ufw route allow in on {bridge} out on {bridge}"],
        "input": [
            f"ufw allow in on {_OWN} to any port {_UDP_PORTS} proto udp",
            f"ufw allow in on {_OWN} to any port {DNS_PORT} proto tcp",
        ],
        "output": [f"ufw allow out on {_OWN} from any port {_UDP_PORTS} proto udp"],
        "forward": [f"ufw route allow {direction} on {_OWN}" for direction in ("in", "out")],
    }[passage]


def _firewalld_commands(passage: Passage, bridge: str) -> list[str]:
    # NovaCron's own table keeps guests from the host on its bridges, but not on the host's.
    changes = [f"--zone=trusted --add-interface={_OWN}"]
    if passage == "bridged" and not bridge.startswith(BRIDGE_PREFIX):
        # For an interface without a zone, the empty name means the default one.
        zone = f'--zone="$(firewall-cmd --get-zone-of-interface={bridge})"'
        changes = [f"{zone} --add-interface={bridge}", f"{zone} --add-forward"]
    return [*(f"firewall-cmd --permanent {one}" for one in changes), "firewall-cmd --reload"]


def _iptables_commands(passage: Passage, bridge: str, insert: str) -> list[str]:
    matches = {
        "bridged": [f"-i {bridge} -o {bridge}"],
        "input": [
            f"-i {_OWN} -p udp -m multiport --dports {_UDP_PORTS}",
            f"-i {_OWN} -p tcp --dport {DNS_PORT}",
            *([f"-i {_OWN} -p ipv6-icmp"] if insert.startswith("ip6") else []),
        ],
        "output": [f"-o {_OWN}"],
        "forward": [f"-i {_OWN}", f"-o {_OWN}"],
    }[passage]
    return [f"{insert} {match} -j ACCEPT" for match in matches]


def _nft_commands(passage: Passage, bridge: str, hop: Hop) -> list[str]:
    own = f'"{BRIDGE_PREFIX}*"'
    matches = {
        "bridged": [f'iifname "{bridge}" oifname "{bridge}"'],
        "input": [
            f"iifname {own} meta l4proto {{ tcp, udp }} th dport {{ {_UDP_PORTS} }}",
            f"iifname {own} meta l4proto ipv6-icmp",
        ],
        "output": [f"oifname {own}"],
        "forward": [f"iifname {own}", f"oifname {own}"],
    }[passage]
    if hop.family == "bridge":  # where the names above would be those of the ports
        matches = [f'meta {"obrname" if passage == "output" else "ibrname"} "{bridge}"']
    rules = (f"insert rule {hop.family} {hop.table} {hop.chain} {one} accept" for one in matches)
    return [f"nft {shlex.quote(rule)}" for rule in rules]
