"""Who votes: which change comes next, and what the loss of a node would mean.

Two voters are never a lasting state: the loss of either stops all changes, and even the removal of the lost
one. So a cluster of two has one voter, with a live copy of its state on the other node, and the step from
one to three begins only when both new voters are at hand.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal

from novacron.record import Record

REPLACED_AFTER: Final = 600.0
"""Seconds that a voter is away before another node takes its place."""
REMOVED_KEPT_SECONDS: Final = 900.0
"""How long one of three voters keeps its place after `node remove`, if no node can take it. Fail-over needs
three voters, and the removed node's VMs cannot restart before its lease ends, up to ten minutes later."""
EVEN_FOR: Final = 60.0
"""Seconds that the number of voters may be even, where the next one does not come."""


class Node(Record):
    """A node of the cluster, as the one that decides knows it."""

    id: str
    name: str
    away: float
    """Seconds since it answered; 0: it does."""
    why_not: str = ""
    """Why it cannot vote; empty where it can."""


class Seat(Record):
    """A member of etcd."""

    node: str
    """Id of its node."""
    learner: bool
    """It has a copy and does not vote."""
    started: bool
    away: float
    """Seconds since it served; 0: it does."""
    gone: bool = False
    """Its node is no part of the cluster any more, or has lost what it had stored."""
    removed: bool = False
    """Its node was removed from the cluster, and does not answer."""

    @property
    def up(self) -> bool:
        return self.away == 0 and not self.gone


class Step(Record):
    kind: Literal["found", "add", "start", "promote", "remove", "none"]
    """found: move the state into an etcd of this node. start: have a member that was added begin."""
    node: str
    why: str


def next_step(
    own: str, nodes: Sequence[Node], seats: Sequence[Seat], *, wanted: int, even_for: float
) -> Step:
    """The next step of the leader *own*.

    Args:
      nodes: Itself among them, in the order in which they are taken as voters.
      wanted: Most voters: 1, 3 or 5.
      even_for: Seconds for which the number of voters has been even.
    """
    if not seats:
        return _begin(own, nodes, wanted)
    seated = {seat.node for seat in seats}
    voters = [seat for seat in seats if not seat.learner]
    if not has_majority(seats):
        return _none("the voters that answer are no majority")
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
        return Step("add", spare[0], f"the cluster is to have {goal} voters")
    if len(voters) % 2 == 0:
        return _made_odd(own, voters, even_for)
    if len(voters) == 1 and spare and wanted > 1:
        return Step("add", spare[0], "a copy of the state is to lie on a second node")
    return _none(_why_no_more(nodes, seated, len(voters), wanted))


def has_majority(seats: Sequence[Seat]) -> bool:
    """Whether those that answer can decide."""
    voters = [seat.up for seat in seats if not seat.learner]
    return 2 * sum(voters) > len(voters)


def _begin(own: str, nodes: Sequence[Node], wanted: int) -> Step:
    if wanted == 1:
        return _none("dwcp.ass.voters is 1")
    for node in nodes:
        if node.id == own and node.why_not:
            return _none(f"{node.name} cannot vote: {node.why_not}")
    if any(node.id != own and not node.away and not node.why_not for node in nodes):
        return Step("found", own, "there is a second node that can have the state")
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
            return Step("remove", seat.node, "it left the cluster, or lost what it had stored")
        if seat.removed and (
            spare or seat.learner or len(voters) != 3 or seat.away >= REMOVED_KEPT_SECONDS
        ):
            return Step("remove", seat.node, "it was removed from the cluster")
        if seat.away >= REPLACED_AFTER and (seat.learner or (spare and len(voters) > 1)):
            return Step("remove", seat.node, f"it has been away for {seat.away:.0f} s")
        if seat.learner and seat.away and len(voters) % 2 == 0 and even_for >= EVEN_FOR:
            return Step("remove", seat.node, "the others wait for it to vote, and it is away")
    return None


def _goal(able: int, wanted: int) -> int:
    return max(size for size in (1, 3, 5) if size == 1 or (size <= able and size <= wanted))


def _learners_up(seats: Sequence[Seat]) -> int:
    return sum(seat.learner and seat.up for seat in seats)


def _with_learner(seat: Seat, voters: int, goal: int, spare: Sequence[str]) -> Step:
    if not seat.up:
        return _none("the node with a copy of the state does not answer")
    if not seat.started:
        return Step("start", seat.node, "it was added and has not begun")
    if voters >= goal:
        return _none("")
    # An even number is a way station: the one after this is to be there already.
    if (voters + 1) % 2 == 0 and not spare:
        return _none("the next voter has to be at hand first")
    return Step("promote", seat.node, f"the cluster is to have {goal} voters")


def _made_odd(own: str, voters: Sequence[Seat], even_for: float) -> Step:
    if even_for < EVEN_FOR:
        return _none(f"{len(voters)} voters wait for the next one")
    why = f"{len(voters)} voters bear no more losses than one less"
    return Step("remove", _least(own, voters), why)


def _least(own: str, voters: Sequence[Seat]) -> str:
    """Which of the *voters* is missed least: one that is away. A majority is up, and stays one."""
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
    """A sentence about the effect of losing a node now.

    Args:
      others: Nodes of the cluster that have no seat.
    """

    def called(seat: Seat) -> str:
        return names.get(seat.node) or seat.node[:8]

    voters = [seat for seat in seats if not seat.learner]
    up = [seat for seat in voters if seat.up]
    spare = len(up) - (len(voters) // 2 + 1)
    if not voters:
        return "nobody is known to have the state"
    if spare < 0:
        return (
            f"nothing can be decided now: {len(up)} of {len(voters)} voters answer. Have one of "
            + ", ".join(called(seat) for seat in voters if not seat.up)
            + " back; if none ever comes back: novacron cluster recover"
        )
    if len(voters) == 1:
        (only,) = voters
        text = f"without {called(only)} nothing can be decided until it is back"
        copies = [called(seat) for seat in seats if seat.learner and seat.up]
        if copies:
            text += f"; {copies[0]} has a copy of the state"
        elif others:
            text += ", and there is no copy of the state"
        return text if others or copies else "this is the only node"
    if spare == 0:
        return "any voter that is lost now stops all decisions until one is back"
    which = "one voter" if spare == 1 else f"{spare} voters"
    text = f"{which} may be lost, and decisions go on; any other node too"
    if len(seats) == 3 and others >= 2:
        text += ". To bear the loss of any two, set dwcp.ass.voters to 5 on all nodes"
    return text
