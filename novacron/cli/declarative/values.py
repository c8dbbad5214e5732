"""Converts the values of a declarative file to those of the API, and back. Pure.

Scalars arrive as text, so that a tag ``007`` and a description ``1.10`` stay as they were typed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from ipaddress import ip_address
from types import UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from novacron.cli.vm.site_maps import parse_pairs
from novacron.orchestration.networks.firewall_rules import (
    format_traffic,
    parse_subnet,
    parse_traffic,
)
from novacron.parsing.address import join_address
from novacron.placement.processors import (
    AUTO,
    LEVELS,
    MITIGATIONS,
    XSAVE_LEAF,
    expand_model,
    features,
    repair_model,
)
from novacron.vm.spec import FirewallRule

_BOOLEANS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_ANY_PEER = ("any", "all", "anywhere", "*")
_MAX_RULE_CHARACTERS = 400


def as_text(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError("expected one value, not a list or mapping; quote text that has [, { or :")
    return value


def as_list(value: Any) -> list[Any]:
    """Accept a list, one value in its place, or nothing."""
    return value if isinstance(value, list) else [] if value in ("", "none") else [value]


def one(parse: Callable[[str], Any]) -> Callable[[Any], Any]:
    return lambda value: parse(as_text(value))


def several(parse: Callable[[str], list[Any]]) -> Callable[[Any], list[Any]]:
    return lambda value: [found for item in as_list(value) for found in parse(as_text(item))]


def read_typed(kind: Any, value: Any) -> Any:
    """Read the value of a request field from its type alone. Raises ValueError."""
    origin, arguments = get_origin(kind), get_args(kind)
    if origin in (Annotated, Union, UnionType):
        return read_typed(arguments[0], value)
    if origin is tuple:
        words = several(lambda text: text.replace(",", " ").split())(value)
        return [read_typed(arguments[0], word) for word in words]
    if origin is dict:
        if value and not isinstance(value, dict):
            raise ValueError("expected a mapping, such as {rack: 2}")
        return {name: read_typed(arguments[1], item) for name, item in dict(value).items()}
    word = as_text(value).strip().lower()
    if kind is bool:
        if word not in _BOOLEANS:
            raise ValueError(f"expected true or false, not {value!r}")
        return _BOOLEANS[word]
    if kind is int:
        if not re.fullmatch("-?[0-9]{1,20}", word):
            raise ValueError(f"expected an integer, not {value!r}")
        return int(word)
    if origin is Literal:
        for choice in arguments:
            # Tools that read YAML 1.1 write `no` and `off` back as false.
            if _BOOLEANS.get(word, word) == _BOOLEANS.get(choice, choice):
                return choice
        raise ValueError(f"expected one of {', '.join(arguments)}, not {value!r}")
    return value


def _with_exact_unit(value: int, units: Mapping[str, int]) -> str:
    return next(f"{value // size}{unit}" for unit, size in units.items() if value % size == 0)


def write_size(size: int) -> str | int:
    return size and _with_exact_unit(size, {"T": 2**40, "G": 2**30, "M": 2**20, "K": 2**10, "B": 1})


def write_bit_rate(rate: int) -> str | int:
    return rate and _with_exact_unit(rate, {"Gbit": 10**9, "Mbit": 10**6, "kbit": 1000, "bit": 1})


def write_interval(seconds: int) -> str:
    return _with_exact_unit(seconds, {"d": 86400, "h": 3600, "m": 60, "s": 1}) if seconds else "off"


def write_duration(seconds: int) -> str | int:
    return seconds and write_interval(seconds)


def read_words(text: str) -> list[str]:
    return text.lower().replace(",", " ").split()


def read_map(value: Any, parse: Callable[[str], str] = str.strip) -> dict[str, str]:
    """Accept ``{fast: local}``, or ``fast=local`` as the options have it."""
    pairs = value.items() if isinstance(value, dict) else several(parse_pairs)(value)
    found: dict[str, str] = {}
    for typed, target in pairs:
        here, there = parse(typed), parse(as_text(target))
        if found.setdefault(here, there) != there:
            raise ValueError(f"{here} is mapped twice")
    return found


def write_ports(ports: list[Mapping[str, Any]]) -> list[str]:
    return [
        f"{join_address(port['host_address'], port['host_port'])}:{port['guest_port']}/{port['protocol']}"
        for port in ports
    ]


def read_addresses(text: str) -> list[str]:
    return [str(ip_address(word)) for word in text.replace(",", " ").split()]


def read_rule(text: str) -> dict[str, Any]:
    """Parse ``allow tcp:5432 from web`` or ``deny tcp:25 to any``, as `vm show` prints rules."""
    plain = " ".join(text.lower().split())
    found = len(plain) < _MAX_RULE_CHARACTERS and re.fullmatch(
        r"(allow|deny) (.+?)(?: (from|to) (\S+))?", plain
    )
    if not found:
        raise ValueError(
            "expected a rule like `allow tcp:22 from any` or `deny tcp:25 to 10.0.0.0/8`"
        )
    protocol, ports = parse_traffic(found[2])
    peer = found[4] or "any"
    return {
        "action": found[1],
        "direction": "out" if found[3] == "to" else "in",
        "traffic": format_traffic(FirewallRule(protocol=protocol, ports=ports)),
        "peer": None if peer in _ANY_PEER else read_peer(peer),
    }


def read_peer(text: str) -> str:
    """Return ``vm:NAME``, ``network:NAME`` or a subnet."""
    kind, _, name = text.lower().partition(":")
    if name and kind in ("vm", "net", "network"):
        return f"{'vm' if kind == 'vm' else 'network'}:{name}"
    return parse_subnet(text) or f"vm:{kind}"


def limits_ports(rule: Mapping[str, Any], port: str = "") -> bool:
    """Return whether a rule takes over from the rule of a published *port*, or else of any port."""
    protocol, ports = parse_traffic(rule["traffic"])
    if (rule["action"], rule["direction"]) != ("allow", "in") or ports is None:
        return False
    theirs, _, number = port.partition(":")
    return not port or (theirs == protocol and ports[0] <= int(number) <= ports[1])


def peer_name(rule: Mapping[str, Any], kind: str) -> str:
    """Return the name of a rule's peer if it is a *kind* (vm or network), or else nothing."""
    found, _, name = (rule["peer"] or "").partition(":")
    return name if found == kind else ""


def write_rule(rule: Mapping[str, Any]) -> str:
    vm = peer_name(rule, "vm")
    peer = vm if vm and vm not in _ANY_PEER else rule["peer"] or "any"
    return f"{rule['action']} {rule['traffic']} {'to' if rule['direction'] == 'out' else 'from'} {peer}"


def same_names(wanted: list[str], current: list[str] | None) -> bool:
    return current is not None and {*map(str.lower, wanted)} == {*map(str.lower, current)}


def as_auto(model: str) -> str:
    """Return ``auto`` with the flags from which the nodes have made *model*, if they may have."""
    implied = {*LEVELS[0], *MITIGATIONS, XSAVE_LEAF}
    own = (part for part in model.split(",")[1:] if part.removeprefix("+") not in implied)
    auto = ",".join((AUTO, *own))
    return auto if same_cpu_model(auto, model) else model


def same_cpu_model(wanted: str, current: str | None) -> bool:
    """Return whether the nodes may once have expanded *wanted*, such as ``auto``, to *current*."""
    offered = features(current or "") & {*LEVELS[0], *MITIGATIONS}
    # A flag that the operator turned off is missing, although the nodes had it.
    named = {flag.lstrip("+-").partition("=")[0] for flag in wanted.lower().split(",")[1:]}
    expanded = expand_model(wanted.strip(",") or AUTO, [offered | named])
    return expanded.lower() == repair_model(current or "").lower()
