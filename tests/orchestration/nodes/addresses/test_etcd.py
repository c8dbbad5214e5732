"""When a member's etcd counts as using both networks, and what the doctor makes of it."""

from __future__ import annotations

import pytest

from novacron.cluster.state.messages import VoterReport
from novacron.orchestration.checks.doctor.paths import judge_etcd_networks
from novacron.orchestration.nodes.addresses.etcd import EtcdMember, judge

A, B, C = (EtcdMember(name, f"node-{name}", f"10.0.1.{n}", True) for n, name in enumerate("abc"))


def reaches(*members: EtcdMember) -> VoterReport:
    addresses = tuple(member.second_address for member in members)
    return VoterReport(None, "", "", "", 1, "serves", False, "", both_networks_to=addresses)


WHOLE = reaches(B, C)
OTHERS = {"b": reaches(A, C), "c": reaches(A, B)}


def test_every_member_that_reaches_all_others_passes() -> None:
    finding = judge_etcd_networks(judge([C, B, A], {"a": WHOLE, **OTHERS}))
    assert finding[:3] == ("ok", "", "etcd uses both networks on node-a, node-b, node-c")


@pytest.mark.parametrize(
    ("member", "report", "state", "cause"),
    [
        (A, reaches(B), "pending", "does not reach node-c"),
        (A, reaches(B, C._replace(second_address="10.0.1.99")), "pending", "not reach node-c"),
        (A, WHOLE._replace(is_restarting=True), "pending", "restarting"),
        (A, WHOLE._replace(state="runs"), "pending", "no leader"),
        (A, WHOLE._replace(network_problem="free that port"), "pending", "free that port"),
        (A, None, "pending", "does not respond"),
        (A._replace(is_connected=False), None, "unknown", "unreachable"),
        (A._replace(second_address=""), WHOLE, "first", "second address"),
    ],
)
def test_anything_less_is_a_warning_with_its_cause(
    member: EtcdMember, report: VoterReport | None, state: str, cause: str
) -> None:
    rows = judge([member, B, C], OTHERS | ({"a": report} if report else {}))
    assert rows[0]["state"] == state
    finding = judge_etcd_networks(rows)
    assert finding.status == "warning"
    assert "node-a" in finding.summary
    assert cause in finding.summary


def test_without_members_nothing_is_claimed() -> None:
    assert judge_etcd_networks([]).status == "skipped"
