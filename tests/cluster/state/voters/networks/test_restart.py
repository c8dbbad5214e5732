"""When a voter may restart its etcd for a second network."""

from __future__ import annotations

import pytest

from novacron.cluster.state.messages import VoterReport, decode_voter_report, encode_message_body
from novacron.cluster.state.voters.networks.restart import find_obstacle

SERVES = VoterReport(None, "", "", "", 1, "serves", False, "")
WAITS = SERVES._replace(state="runs")
RESTARTS = SERVES._replace(is_restarting=True)


@pytest.mark.parametrize(
    ("voters", "reports", "may_restart"),
    [
        ("abc", {"b": SERVES, "c": SERVES}, True),
        ("abc", {"b": SERVES}, False),
        ("abc", {"b": SERVES, "c": WAITS}, False),
        ("abc", {"b": SERVES, "c": RESTARTS}, False),
        ("abc", {"a": SERVES, "b": SERVES, "z": SERVES}, False),
        ("ab", {"b": SERVES}, False),
        ("abcde", {"b": SERVES, "c": SERVES, "d": SERVES}, True),
        ("abcde", {"b": SERVES, "c": SERVES}, False),
        ("abcde", {"b": SERVES, "c": SERVES, "d": SERVES, "e": RESTARTS}, False),
        ("a", {}, True),
        ("b", {}, True),
    ],
)
def test_a_voter_restarts_only_if_the_others_keep_the_quorum(
    voters: str, reports: dict[str, VoterReport], may_restart: bool
) -> None:
    assert (not find_obstacle("a", tuple(voters), reports, is_stranded=False)) == may_restart


def test_a_voter_without_a_leader_has_no_quorum_to_lose() -> None:
    assert not find_obstacle("a", ("a", "b", "c"), {}, is_stranded=True)


def test_a_voter_of_an_earlier_release_counts_as_serving() -> None:
    body = SERVES._asdict()
    del body["is_restarting"], body["network_problem"]
    earlier = decode_voter_report(encode_message_body(body))
    assert not find_obstacle("a", ("a", "b", "c"), {"b": earlier, "c": earlier}, is_stranded=False)
