"""Membership planning: the next change to etcd's members, and the current fault tolerance.

Two voters are only ever transitional: losing either blocks all writes, even the removal of the lost
one. So a two-node cluster has one voter and one learner, and grows from one voter to three only
when both new voters are available.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal

from novacron.record import Record

REPLACED_AFTER: Final = 600.0
"""How long a voter may be down before another node replaces it."""
REMOVED_KEPT_SECONDS: Final = 900.0
"""How long one of three voters stays a member after `node remove`, if no node can replace it.

Fail-over needs three voters, and the node's lease may run for another ten minutes.
"""
EVEN_FOR: Final = 60.0
"""How long the number of voters may stay even while waiting for the next one."""


class Node(Record):
    """A cluster node as seen by the leader."""

    id: str
    name: str
    away: float
    """Time since it last responded; 0 if it is up."""
    why_not: str = ""
    """Why it cannot vote; empty if it can."""


class Seat(Record):
    """An etcd member as seen by the leader."""

    node: str
    learner: bool
    started: bool
    away: float
    """Time since it last served; 0 if it is serving."""
    gone: bool = False
    """Its node has left the cluster or lost its data."""
    removed: bool = False
    """Its node was removed from the cluster and is unreachable."""

    @property
    def up(self) -> bool:
        return self.away == 0 and not self.gone


class Step(Record):
    kind: Literal["found", "add", "start", "promote", "remove", "none"]
    """found: migrate the state into a local etcd. start: start a member that was added."""
    node: str
    why: str


def next_step(
    own: str, nodes: Sequence[Node], seats: Sequence[Seat], *, wanted: int, even_for: float
) -> Step:
    """Plan the next etcd membership change, for the leader *own*.

    Args:
      nodes: All nodes including the leader, in order of preference as voters.
      max_voters: 1, 3 or 5.
      even_seconds: How long the number of voters has been even.
    """
    if not seats:
        return _begin(own, nodes, wanted)
    seated = {seat.node for seat in seats}
    voters = [seat for seat in seats if not seat.learner]
    if not has_majority(seats):
        return _none("cannot reach a quorum")
    able = [node.id for node in nodes if not node.why_not and not node.away]
    spare = [node for node in able if node not in seated]
    removal = _removal(own, voters, spare, seats, even_for)
    if removal is not None:
        return removal
    if len(voters) > wanted:
        return Step("remove", _least(own, voters), f"dwcp.ass.voters is {wanted}")
    reliable = [seat for seat in voters if not seat.gone and seat.away < REPLACED_AFTER]
    goal = _goal(len(reliable) + len(spare) + _learners_up(seats), wanted)
    for seat in seats:
        if seat.learner:
            return _with_learner(seat, len(voters), goal, spare)
    if len(voters) < goal and spare:
        return Step("add", spare[0], f"the cluster should have {goal} voters")
    if len(voters) % 2 == 0:
        return _made_odd(own, voters, even_for)
    if len(voters) == 1 and spare and wanted > 1:
        return Step("add", spare[0], "the cluster state should have a replica on a second node")
    return _none(_why_no_more(nodes, seated, len(voters), wanted))


def has_majority(seats: Sequence[Seat]) -> bool:
    """Return whether a majority of the voters is up."""
    voters = [seat.up for seat in seats if not seat.learner]
    return 2 * sum(voters) > len(voters)


def _begin(own: str, nodes: Sequence[Node], wanted: int) -> Step:
    if wanted == 1:
        return _none("dwcp.ass.voters is 1")
    for node in nodes:
        if node.id == own and node.why_not:
            return _none(f"{node.name} cannot vote: {node.why_not}")
    if any(node.id != own and not node.away and not node.why_not for node in nodes):
        return Step("found", own, "a second node can replicate the cluster state")
    return _none(_why_no_more(nodes, {own}, 1, 3))


def _removal(
    own: str,
    voters: Sequence[Seat],
    spare: Sequence[str],
    seats: Sequence[Seat],
    even_for: float,
) -> Step | None:
    for seat in seats:
        if seat.node == own:
            continue
        if seat.gone:
            return Step("remove", seat.node, "the node left the cluster or lost its data")
        if seat.removed and (
            spare or seat.learner or len(voters) != 3 or seat.away >= REMOVED_KEPT_SECONDS
        ):
            return Step("remove", seat.node, "the node was removed from the cluster")
        if seat.away >= REPLACED_AFTER and (seat.learner or (spare and len(voters) > 1)):
            return Step("remove", seat.node, f"the node has been down for {seat.away:.0f} s")
        if seat.learner and seat.away and len(voters) % 2 == 0 and even_for >= EVEN_FOR:
            return Step(
                "remove", seat.node, "the learner is down, leaving an even number of voters"
            )
    return None


def _goal(able: int, wanted: int) -> int:
    return max(size for size in (1, 3, 5) if size == 1 or (size <= able and size <= wanted))


def _learners_up(seats: Sequence[Seat]) -> int:
    return sum(seat.learner and seat.up for seat in seats)


def _with_learner(seat: Seat, voters: int, goal: int, spare: Sequence[str]) -> Step:
    if not seat.up:
        return _none("the learner is unreachable")
    if not seat.started:
        return Step("start", seat.node, "the member was added but has not started")
    if voters >= goal:
        return _none("")
    # An even number is only transitional, so the following voter must already be available.
    if (voters + 1) % 2 == 0 and not spare:
        return _none("waiting for another eligible node, to keep the number of voters odd")
    return Step("promote", seat.node, f"the cluster should have {goal} voters")


def _made_odd(own: str, voters: Sequence[Seat], even_for: float) -> Step:
    if even_for < EVEN_FOR:
        return _none(f"{len(voters)} voters; waiting for one more")
    why = f"{len(voters)} voters tolerate no more failures than one fewer"
    return Step("remove", _least(own, voters), why)


def _least(own: str, voters: Sequence[Seat]) -> str:
    """Choose the voter to remove: the one down longest, so that the quorum survives."""
    others = [seat for seat in voters if seat.node != own]
    return max(others, key=lambda seat: (seat.away, seat.node)).node


def _why_no_more(nodes: Sequence[Node], seated: set[str], voters: int, wanted: int) -> str:
    if voters >= wanted:
        return ""
    cannot = [f"{node.name}: {node.why_not}" for node in nodes if node.why_not]
    return "; ".join(cannot)


def _none(why: str) -> Step:
    return Step("none", "", why)


def loss(seats: Sequence[Seat], names: dict[str, str], others: int) -> str:
    """Describe, for the operator, what losing a node would do to the quorum."""

    def called(seat: Seat) -> str:
        return names.get(seat.node) or seat.node[:8]

    voters = [seat for seat in seats if not seat.learner]
    up = [seat for seat in voters if seat.up]
    spare = len(up) - (len(voters) // 2 + 1)
    if not voters:
        return "no node is known to have the cluster state"
    if spare < 0:
        return (
            f"no quorum: {len(up)} of {len(voters)} voters are up. Bring back one of "
            + ", ".join(called(seat) for seat in voters if not seat.up)
            + "; if they are permanently lost: novacron cluster recover"
        )
    if len(voters) == 1:
        (only,) = voters
        text = f"losing {called(only)} loses the quorum until it returns"
        copies = [called(seat) for seat in seats if seat.learner and seat.up]
        if copies:
            text += f"; {copies[0]} has a replica of the cluster state"
        elif others:
            text += ", and the cluster state has no replica"
        return text if others or copies else "this is the only node"
    if spare == 0:
        return "losing any more voters loses the quorum until one returns"
    which = "one voter" if spare == 1 else f"{spare} voters"
    text = f"the quorum survives the loss of {which} and of any non-voters"
    if len(seats) == 3 and others >= 2:
        text += ". To tolerate any two failures, set dwcp.ass.voters to 5 on all nodes"
    return text
