"""Firewall rules as people type and read them, and changes to a list of them. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Sequence
from ipaddress import ip_network
from typing import Final, Literal, cast

from novacron.vm.errors import VmCapacityError, VmConflictError, VmInvalidError
from novacron.vm.spec import Firewall, FirewallRule, Nic, Publish

MAX_RULES: Final = 1000

Protocol = Literal["tcp", "udp", "icmp", "any"]
_PROTOCOLS: Final = {"all": "any", "*": "any", "ping": "icmp", "icmpv6": "icmp", "icmp6": "icmp"}
_FORMS: Final = "use tcp:PORT, udp:FIRST-LAST, tcp, udp, icmp or any"


def parse_traffic(text: str) -> tuple[Protocol, tuple[int, int] | None]:
    """Return the protocol and port range of ``tcp:80``, ``80/tcp``, …. Raises VmInvalidError."""

    def invalid(why: str, remedy: str = _FORMS) -> VmInvalidError:
        return VmInvalidError(f"invalid traffic {text!r}", why=why, remedy=remedy)

    plain = text.strip().lower()
    if re.search(r"[,;+]|\d\s+\d", plain):
        raise invalid("a rule cannot have a list", "add a rule for each port or port range")
    if re.fullmatch(r"[0-9\s:-]+", plain):
        raise invalid("the protocol is missing", f"use tcp:{plain} or udp:{plain}")
    if swapped := re.fullmatch(r"([0-9].*?)\s*[/:\s]\s*([a-z]+)", plain):
        plain = f"{swapped[2]}:{swapped[1]}"
    name, *rest = re.split(r"\s*[:/\s]\s*", plain, maxsplit=1)
    if _PROTOCOLS.get(name, name) not in ("tcp", "udp", "icmp", "any"):
        raise invalid(f"unknown protocol {name}" if name else "the protocol is missing")
    protocol = cast(Protocol, _PROTOCOLS.get(name, name))
    if not rest:
        return protocol, None
    if protocol not in ("tcp", "udp"):
        raise invalid("only tcp and udp have ports")
    ports = re.fullmatch(r"([0-9]+)(?:\s*(?:-|:|\.\.)\s*([0-9]+))?", rest[0])
    if ports is None:
        raise invalid(f"{rest[0]!r} is not a port number or range")
    first, last = int(ports[1]), int(ports[2] or ports[1])
    if not (0 < first < 65536 and 0 < last < 65536):
        raise invalid("ports are 1 to 65535", f"use {protocol} alone for all ports")
    if first > last:
        raise invalid("the range ends before it begins", f"use {protocol}:{last}-{first}")
    return protocol, (first, last)


def format_traffic(rule: FirewallRule) -> str:
    if rule.ports is None:
        return rule.protocol
    first, last = rule.ports
    return f"{rule.protocol}:{first}" + (f"-{last}" if last != first else "")


def format_published(port: Publish) -> str:
    """Return the traffic that a published port brings to the guest, such as ``tcp:80``."""
    return f"{port.protocol}:{port.guest_port}"


def parse_guest_port(text: str) -> str:
    """Return one TCP or UDP port as :func:`format_published` has it. Raises VmInvalidError."""
    protocol, ports = parse_traffic(text)
    if ports is None or ports[0] != ports[1]:
        raise VmInvalidError(
            f"invalid closed port {text!r}",
            why="it is not one TCP or UDP port",
            remedy="list each of the guest's ports, such as tcp:80",
        )
    return f"{protocol}:{ports[0]}"


def parse_subnet(text: str) -> str | None:
    """Return an address or subnet in CIDR notation; None for a name. Raises VmInvalidError."""
    if not re.search(r"[:/,\s]|^[0-9.-]+\.[0-9*]*$", text):
        return None
    try:
        if "%" not in text:
            return str(ip_network(re.sub(r"[\[\]]", "", text), strict=False))
    except ValueError:
        pass
    raise VmInvalidError(
        f"invalid peer {text!r}",
        why="a rule has only one peer" if "," in text else "it is not an IP address or subnet",
        remedy="use a VM's name, network:NAME, an address such as 10.0.0.5, or a subnet such as 10.0.0.0/24",
    )


def with_rule(firewall: Firewall, rule: FirewallRule, position: int | None) -> Firewall:
    """Return *firewall* with *rule* as number *position*, or last. A rule that it has is moved.

    Raises VmConflictError if the rule could never match, VmCapacityError if there is no room.
    """
    has_rule = any(_is_same(one, rule) for one in firewall.rules)
    if has_rule and position is None:
        renewed = (rule if _is_same(one, rule) else one for one in firewall.rules)
        return firewall.model_copy(update={"rules": tuple(renewed)})
    rules = [one for one in firewall.rules if not _is_same(one, rule)]
    index = len(rules) if position is None else position - 1
    what = f"cannot {rule.action} {format_traffic(rule)}"
    for earlier in rules[:index]:
        if earlier.action != rule.action and _covers(earlier, rule):
            number = firewall.rules.index(earlier) + 1
            raise VmConflictError(
                what,
                why=f"rule {number} ({earlier.action} {format_traffic(earlier)}) already matches all of that traffic, and the first match decides",
                remedy=f"remove that rule, or put the new one before it with --position {number}",
            )
    if len(rules) >= MAX_RULES:
        raise VmCapacityError(
            what,
            why=f"a VM can have at most {MAX_RULES} firewall rules",
            remedy="combine rules by using port ranges, subnets or network:NAME",
        )
    rules.insert(index, rule)
    changes: dict[str, object] = {"rules": tuple(rules)}
    if rule.action == "allow" and all(one.direction != rule.direction for one in firewall.rules):
        # Allowing something means that the rest is not allowed.
        changes["inbound" if rule.direction == "in" else "outbound"] = "deny"
    return firewall.model_copy(update=changes)


def with_rules(firewall: Firewall, rules: Iterable[FirewallRule]) -> Firewall:
    """Return *firewall* with other *rules*. Those that it has already keep their effect."""
    known = {_identity(one): one.governs for one in firewall.rules}
    kept = (r.model_copy(update={"governs": known.get(_identity(r), r.governs)}) for r in rules)
    return firewall.model_copy(update={"rules": tuple(kept)})


def open_ports(firewall: Firewall, nics: Iterable[Nic]) -> list[str]:
    """Return the published ports that have a rule of their own, numbered after the user's rules."""
    published = (port for nic in nics if nic.network for port in nic.publish)
    ordered = sorted(published, key=lambda port: (port.protocol, port.guest_port))
    opened = (format_published(port) for port in ordered if firewall.keeps_open(port))
    return list(dict.fromkeys(opened)) if firewall.inbound == "deny" else []


def without_rule(firewall: Firewall, nics: Sequence[Nic], number: int) -> Firewall:
    """Return *firewall* without a rule, which opens no published port. Raises IndexError."""
    rules, opened = list(firewall.rules), open_ports(firewall, nics)
    if number > len(rules):
        closing = [opened[number - len(rules) - 1]]
    else:
        del rules[number - 1]
        firewall = firewall.model_copy(update={"rules": tuple(rules)})
        closing = [one for one in open_ports(firewall, nics) if one not in opened]
    return firewall.model_copy(update={"closed_ports": (*firewall.closed_ports, *closing)})


def rule_id(rule: FirewallRule) -> str:
    """Return the id of a rule, which never changes and which equal rules share.

    It is derived, because earlier releases refuse a spec with another field. A field that rules
    gain later may enter it only where it is set.
    """
    peer = (rule.peer_cidr, rule.peer_network, rule.peer_vm)
    parts = (rule.action, rule.direction, format_traffic(rule), *(one or "" for one in peer))
    return hashlib.sha256("\n".join(parts).encode()).hexdigest()[:16]


def _identity(rule: FirewallRule) -> FirewallRule:
    return rule.model_copy(update={"peer_vm_name": "", "governs": False})


def _is_same(one: FirewallRule, other: FirewallRule) -> bool:
    return _identity(one) == _identity(other)


def _covers(wide: FirewallRule, narrow: FirewallRule) -> bool:
    """Return whether *wide* surely matches everything that *narrow* matches."""
    peer, narrow_peer = ((one.peer_cidr, one.peer_network, one.peer_vm) for one in (wide, narrow))
    first, last = wide.ports or (1, 65535)
    narrow_first, narrow_last = narrow.ports or (1, 65535)
    return (
        wide.direction == narrow.direction
        and wide.protocol in ("any", narrow.protocol)
        and first <= narrow_first <= narrow_last <= last
        and (not any(peer) or peer == narrow_peer)
    )
