"""Firewall rules are read as people type them, and a rule that could never match is refused."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.orchestration.networks.firewall_rules import (
    MAX_RULES,
    format_traffic,
    parse_subnet,
    parse_traffic,
    with_rule,
)
from novacron.vm.errors import VmCapacityError, VmConflictError, VmInvalidError
from novacron.vm.spec import Firewall, FirewallRule


def rule(traffic, **more):
    protocol, ports = parse_traffic(traffic)
    return FirewallRule(protocol=protocol, ports=ports, **more)


@pytest.mark.parametrize(
    ("meant", "typed"),
    [
        ("tcp:5432", ["TCP:5432", "tcp/5432", "5432/tcp", " tcp 5432 ", "tcp: 5432-5432"]),
        ("udp:10-20", ["udp:10-20", "10-20/UDP", "udp:10:20", "10:20/udp", "udp/10 - 20"]),
        ("icmp", ["ICMP", "ping", "icmpv6"]),
        ("any", ["any", "all"]),
        ("tcp", ["tcp"]),
    ],
)
def test_traffic_as_people_type_it(meant, typed):
    assert {format_traffic(rule(text)) for text in typed} == {meant}


@pytest.mark.parametrize(
    ("text", "term"),
    [
        ("tcp:80,443", "list"),
        ("tcp:80 443", "list"),
        ("443", "tcp:443"),
        ("ssh", "unknown protocol"),
        ("tcp:ssh", "port number"),
        ("tcp:", "port number"),
        ("icmp:8", "only tcp and udp"),
        ("tcp:0", "65535"),
        ("tcp:1-65536", "65535"),
        ("tcp:20-10", "tcp:10-20"),
        (" ", "missing"),
    ],
)
def test_invalid_traffic_names_the_cause(text, term):
    with pytest.raises(VmInvalidError) as raised:
        parse_traffic(text)
    assert term in f"{raised.value.why} {raised.value.remedy}"


@given(st.lists(st.sampled_from([*":/-. ,%[²", "tcp", "udp", "0", "80", "::", "10.0."])))
def test_any_text_is_refused_or_reads_back_the_same(parts):
    text = "".join(parts)
    with contextlib.suppress(VmInvalidError):
        parse_subnet(text)
    try:
        parsed = rule(text)
    except VmInvalidError:
        return
    assert rule(format_traffic(parsed)) == parsed


def test_peers_as_people_type_them():
    typed = ["10.0.0.5", "10.0.0.5/24", "10.0.0.0/255.0.0.0", "FD00::5", "[fd00::5]/64", "web-1"]
    meant = ["10.0.0.5/32", "10.0.0.0/24", "10.0.0.0/8", "fd00::5/128", "fd00::/64", None]
    assert [parse_subnet(text) for text in typed] == meant
    for text in "10.0.0.256", "10.0.0", "10.0.0.0/33", "fe80::1%eth0", "a,b", "10.0.0.1-10.0.0.9":
        with pytest.raises(VmInvalidError):
            parse_subnet(text)


def test_only_a_first_rule_that_allows_changes_the_policy():
    web, mail = rule("tcp:80"), rule("tcp:25", action="deny", direction="out")
    firewall = with_rule(with_rule(Firewall(), mail, None), web, None)
    assert firewall == Firewall(inbound="deny", rules=(mail, web))
    assert with_rule(firewall, rule("udp", direction="out"), None).outbound == "allow"
    assert with_rule(firewall, mail, None) == firewall
    assert with_rule(firewall, web, 1).rules == (web, mail)
    assert with_rule(firewall, mail, 9).rules == (web, mail)


def test_a_rule_that_would_have_no_effect_is_refused():
    firewall = Firewall(rules=(rule("tcp:1-1024"),))
    block = rule("tcp:22", action="deny", peer_cidr="10.0.0.5/32")
    with pytest.raises(VmConflictError, match="rule 1"):
        with_rule(firewall, block, None)
    assert with_rule(firewall, block, 1).rules[0] == block
    assert len(with_rule(firewall, rule("tcp:22-2000", action="deny"), None).rules) == 2


def test_the_number_of_rules_is_limited():
    full = Firewall(rules=tuple(rule(f"tcp:{port + 1}") for port in range(MAX_RULES)))
    assert with_rule(full, rule("tcp:1"), None) == full
    with pytest.raises(VmCapacityError):
        with_rule(full, rule("udp"), None)
