"""Who votes: one change after the other, on clusters in which nodes come and go as they like."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.cluster.state.voters.core import (
    MAX_EVEN_SECONDS,
    REMOVAL_GRACE_SECONDS,
    REPLACE_AFTER_SECONDS,
    MemberState,
    Node,
    describe_fault_tolerance,
    has_quorum,
    next_step,
)

NAMES = {letter: f"node-{letter}" for letter in "abcdefg"}


class Cluster:
    """What etcd would do with the steps; refuses what it refuses."""

    def __init__(self, nodes: str, wanted: int = 3) -> None:
        self.nodes = dict.fromkeys(nodes, 0.0)
        """Node to seconds that it has been away."""
        self.why_not: dict[str, str] = {}
        self.seats: dict[str, tuple[bool, bool]] = {}
        """Node to whether it is a learner, and was started."""
        self.removed: set[str] = set()
        self.wanted = wanted
        self.even_for = 0.0
        self.steps: list[tuple[str, str]] = []

    def seats_now(self) -> list[MemberState]:
        return [
            MemberState(
                node, learner, started, self.nodes.get(node, 1e9), removed=node in self.removed
            )
            for node, (learner, started) in self.seats.items()
        ]

    @property
    def voters(self) -> list[str]:
        return sorted(node for node, (learner, _) in self.seats.items() if not learner)

    def step(self) -> bool:
        """Whether there was something to do."""
        seats = self.seats_now()
        up = [seat.node for seat in seats if not seat.learner and seat.is_up]
        if seats and not has_quorum(seats):
            return False
        own = up[0] if up else "a"
        nodes = [
            Node(node, NAMES[node], away, self.why_not.get(node, ""))
            for node, away in self.nodes.items()
        ]
        step = next_step(own, nodes, seats, max_voters=self.wanted, even_seconds=self.even_for)
        if step.kind == "none":
            return False
        self.steps.append((step.kind, step.node))
        if step.kind == "found":
            self.seats[own] = False, True
        elif step.kind == "add":
            assert not any(learner for learner, _ in self.seats.values()), "etcd takes one learner"
            self.seats[step.node] = True, False
        elif step.kind == "start":
            self.seats[step.node] = True, True
        elif step.kind == "promote":
            assert self.seats[step.node] == (True, True)
            assert self.nodes[step.node] == 0
            self.seats[step.node] = False, True
        else:
            assert step.node != own
            del self.seats[step.node]
        self.even_for = 0.0
        assert has_quorum(self.seats_now()), "a step must not cost the majority"
        return True

    def settle(self) -> None:
        for _ in range(40):
            if not self.step():
                if self.even_for >= MAX_EVEN_SECONDS or len(self.voters) % 2:
                    return
                self.even_for = MAX_EVEN_SECONDS
        raise AssertionError(f"it never ends: {self.steps}")


def test_one_node_keeps_its_file_and_two_have_one_voter_and_a_copy() -> None:
    alone = Cluster("a")
    alone.settle()
    assert alone.seats == {}
    two = Cluster("ab")
    two.settle()
    assert two.seats == {"a": (False, True), "b": (True, True)}
    two.nodes["c"] = 0.0
    two.settle()
    assert two.voters == ["a", "b", "c"]


def test_a_second_voter_waits_for_the_third_to_be_at_hand() -> None:
    cluster = Cluster("abc")
    cluster.why_not["c"] = "etcd is not installed"
    cluster.settle()
    assert cluster.voters == ["a"]
    del cluster.why_not["c"]
    cluster.settle()
    assert cluster.voters == ["a", "b", "c"]


def test_where_the_third_never_comes_the_second_votes_no_more() -> None:
    cluster = Cluster("abc")
    while cluster.voters != ["a", "b"]:
        assert cluster.step()
    cluster.nodes["c"] = 5.0
    cluster.settle()
    assert cluster.seats == {"a": (False, True), "b": (True, True)}


def test_a_voter_that_stays_away_is_replaced_where_somebody_can() -> None:
    cluster = Cluster("abc")
    cluster.settle()
    cluster.nodes["b"] = REPLACE_AFTER_SECONDS + 1
    cluster.settle()
    assert cluster.voters == ["a", "b", "c"]
    cluster.nodes["d"] = 0.0
    cluster.settle()
    assert cluster.voters == ["a", "c", "d"]


@pytest.mark.parametrize(
    ("nodes", "away", "voters"),
    [("abcd", 1.0, "acd"), ("abc", 1.0, "abc"), ("abc", REMOVAL_GRACE_SECONDS, "a")],
)
def test_a_removed_voter_is_replaced_at_once_and_else_stays_until_its_vms_have_failed_over(
    nodes: str, away: float, voters: str
) -> None:
    cluster = Cluster(nodes)
    cluster.settle()
    cluster.nodes["b"] = away
    cluster.removed.add("b")
    cluster.settle()
    assert cluster.voters == list(voters)


def test_five_vote_if_asked_for_and_fewer_again() -> None:
    cluster = Cluster("abcdefg", wanted=5)
    cluster.settle()
    assert len(cluster.voters) == 5
    cluster.wanted = 3
    cluster.settle()
    assert len(cluster.voters) == 3
    assert cluster.wanted == 3


@given(st.data())
def test_however_nodes_come_and_go_the_voters_stay_odd_and_a_majority(data: st.DataObject) -> None:
    cluster = Cluster("a", wanted=data.draw(st.sampled_from([3, 5])))
    for _ in range(data.draw(st.integers(1, 8))):
        node = data.draw(st.sampled_from("abcdefg"))
        cluster.nodes[node] = data.draw(st.sampled_from([0.0, 5.0, REPLACE_AFTER_SECONDS + 1]))
        if not cluster.seats:
            cluster.nodes["a"] = 0.0
        for _ in range(data.draw(st.integers(0, 5))):
            cluster.step()
    # Whoever was away comes back in the end.
    cluster.nodes = dict.fromkeys(cluster.nodes, 0.0)
    cluster.settle()
    sizes = [n for n in (1, 3, 5) if n <= min(len(cluster.nodes), cluster.wanted)]
    assert len(cluster.voters) == (sizes[-1] if cluster.seats else 0)


@pytest.mark.parametrize(
    ("seats", "others", "says"),
    [
        ("A", 0, "the only node"),
        ("A", 1, "node-a loses the quorum until it returns, and the cluster state has no replica"),
        ("Ab", 0, "node-b has a replica"),
        ("ABC", 2, "loss of one voter"),
        ("ABC", 2, "set dwcp.ass.voters to 5"),
        ("ABCDE", 0, "loss of 2 voters"),
        ("AB-C", 0, "losing any more voters"),
        ("A-B-C", 0, "1 of 3 voters are up. Bring back one of node-b, node-c"),
    ],
)
def test_what_a_lost_node_would_mean(seats: str, others: int, says: str) -> None:
    found = [
        MemberState(
            letter.lower(), letter.islower(), True, 5.0 if seats[at - 1] == "-" and at else 0.0
        )
        for at, letter in enumerate(seats)
        if letter != "-"
    ]
    assert says in describe_fault_tolerance(found, NAMES, others)
