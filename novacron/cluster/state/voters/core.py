"""Membership planning: the next change to etcd's members, and the current fault tolerance.

Two voters are only ever transitional: losing either blocks all writes, even the removal of the lost
one. So a two-node cluster has one voter and one learner, and grows from one voter to three only
when both new voters are available.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal

from novacron.record import Record

REPLACE_AFTER_SECONDS: Final = 600.0
"""How long a voter may be down before another node replaces it."""
REMOVAL_GRACE_SECONDS: Final = 900.0
"""How long one of three voters stays a member after `node remove`, if no node can replace it.

Fail-over needs three voters, and the node's lease may run for another ten minutes.
"""
MAX_EVEN_SECONDS: Final = 60.0
"""How long the number of voters may stay even while waiting for the next one."""


class Node(Record):
    """A cluster node as seen by the leader."""

    id: str
    name: str
    down_seconds: float
    """Time since it last responded; 0 if it is up."""
    why_not: str = ""
    """Why it cannot vote; empty if it can."""


class MemberState(Record):
    """An etcd member as seen by the leader."""

    node: str
    learner: bool
    started: bool
    down_seconds: float
    """Time since it last served; 0 if it is serving."""
    gone: bool = False
    """Its node has left the cluster or lost its data."""
    removed: bool = False
    """Its node was removed from the cluster and is unreachable."""

    @property
    def is_up(self) -> bool:
        return self.down_seconds == 0 and not self.gone


class Step(Record):
    kind: Literal["found", "add", "start", "promote", "remove", "none"]
    """found: migrate the state into a local etcd. start: start a member that was added."""
    node: str
    why: str


def next_step(
    own: str,
    nodes: Sequence[Node],
    members: Sequence[MemberState],
    *,
    max_voters: int,
    even_seconds: float,
) -> Step:
    """Plan the next etcd membership change, for the leader *own*.

    *nodes* includes the leader and is in order of preference as voters. *max_voters* is 1, 3 or 5.
    *even_seconds* is how long the number of voters has been even.
    """
    if not members:
        return _plan_first_etcd_member(own, nodes, max_voters)
    member_ids = {member.node for member in members}
    voters = [member for member in members if not member.learner]
    if not has_quorum(members):
        return _no_membership_change("cannot reach a quorum")
    eligible = [node.id for node in nodes if not node.why_not and not node.down_seconds]
    spare = [node for node in eligible if node not in member_ids]
    removal = _plan_member_removal(own, voters, spare, members, even_seconds)
    if removal is not None:
        return removal
    if len(voters) > max_voters:
        return Step("remove", _voter_to_remove(own, voters), f"dwcp.ass.voters is {max_voters}")
    reliable = [
        member
        for member in voters
        if not member.gone and member.down_seconds < REPLACE_AFTER_SECONDS
    ]
    goal = _target_voter_count(len(reliable) + len(spare) + _count_learners_up(members), max_voters)
    for member in members:
        if member.learner:
            return _plan_learner_promotion(member, len(voters), goal, spare)
    if len(voters) < goal and spare:
        return Step("add", spare[0], f"the cluster should have {goal} voters")
    if len(voters) % 2 == 0:
        return _plan_return_to_odd_voters(own, voters, even_seconds)
    if len(voters) == 1 and spare and max_voters > 1:
        return Step("add", spare[0], "the cluster state should have a replica on a second node")
    return _no_membership_change(_why_no_more_voters(nodes, member_ids, len(voters), max_voters))


def has_quorum(members: Sequence[MemberState]) -> bool:
    """Return whether a majority of the voters is up."""
    voters = [member.is_up for member in members if not member.learner]
    return 2 * sum(voters) > len(voters)


def _plan_first_etcd_member(own: str, nodes: Sequence[Node], max_voters: int) -> Step:
    if max_voters == 1:
        return _no_membership_change("dwcp.ass.voters is 1")
    for node in nodes:
        if node.id == own and node.why_not:
            return _no_membership_change(f"{node.name} cannot vote: {node.why_not}")
    if any(node.id != own and not node.down_seconds and not node.why_not for node in nodes):
        return Step("found", own, "a second node can replicate the cluster state")
    return _no_membership_change(_why_no_more_voters(nodes, {own}, 1, 3))


def _plan_member_removal(
    own: str,
    voters: Sequence[MemberState],
    spare: Sequence[str],
    members: Sequence[MemberState],
    even_seconds: float,
) -> Step | None:
    for member in members:
        if member.node == own:
            continue
        if member.gone:
            return Step("remove", member.node, "the node left the cluster or lost its data")
        if member.removed and (
            spare
            or member.learner
            or len(voters) != 3
            or member.down_seconds >= REMOVAL_GRACE_SECONDS
        ):
            return Step("remove", member.node, "the node was removed from the cluster")
        if member.down_seconds >= REPLACE_AFTER_SECONDS and (
            member.learner or (spare and len(voters) > 1)
        ):
            return Step(
                "remove", member.node, f"the node has been down for {member.down_seconds:.0f} s"
            )
        if (
            member.learner
            and member.down_seconds
            and len(voters) % 2 == 0
            and even_seconds >= MAX_EVEN_SECONDS
        ):
            return Step(
                "remove", member.node, "the learner is down, leaving an even number of voters"
            )
    return None


def _target_voter_count(eligible: int, max_voters: int) -> int:
    return max(size for size in (1, 3, 5) if size == 1 or (size <= eligible and size <= max_voters))


def _count_learners_up(members: Sequence[MemberState]) -> int:
    return sum(member.learner and member.is_up for member in members)


def _plan_learner_promotion(
    member: MemberState, voters: int, goal: int, spare: Sequence[str]
) -> Step:
    if not member.is_up:
        return _no_membership_change("the learner is unreachable")
    if not member.started:
        return Step("start", member.node, "the member was added but has not started")
    if voters >= goal:
        return _no_membership_change("")
    # An even number is only transitional, so the following voter must already be available.
    if (voters + 1) % 2 == 0 and not spare:
        return _no_membership_change(
            "waiting for another eligible node, to keep the number of voters odd"
        )
    return Step("promote", member.node, f"the cluster should have {goal} voters")


def _plan_return_to_odd_voters(
    own: str, voters: Sequence[MemberState], even_seconds: float
) -> Step:
    """Plan the removal of a voter once the voter count has been even for too long."""
    if even_seconds < MAX_EVEN_SECONDS:
        return _no_membership_change(f"{len(voters)} voters; waiting for one more")
    why = f"{len(voters)} voters tolerate no more failures than one fewer"
    return Step("remove", _voter_to_remove(own, voters), why)


def _voter_to_remove(own: str, voters: Sequence[MemberState]) -> str:
    """Choose the voter to remove: the one down longest, so that the quorum survives."""
    others = [member for member in voters if member.node != own]
    return max(others, key=lambda member: (member.down_seconds, member.node)).node


def _why_no_more_voters(
    nodes: Sequence[Node], member_ids: set[str], voters: int, max_voters: int
) -> str:
    """Return why the other nodes cannot become voters, or "" if there are enough voters."""
    if voters >= max_voters:
        return ""
    cannot = [f"{node.name}: {node.why_not}" for node in nodes if node.why_not]
    return "; ".join(cannot)


def _no_membership_change(why: str) -> Step:
    return Step("none", "", why)


def describe_fault_tolerance(
    members: Sequence[MemberState], names: dict[str, str], non_members: int
) -> str:
    """Describe, for the operator, what losing a node would do to the quorum."""

    def member_display_name(member: MemberState) -> str:
        return names.get(member.node) or member.node[:8]

    voters = [member for member in members if not member.learner]
    up = [member for member in voters if member.is_up]
    spare = len(up) - (len(voters) // 2 + 1)
    if not voters:
        return "no node is known to have the cluster state"
    if spare < 0:
        return (
            f"no quorum: {len(up)} of {len(voters)} voters are up. Bring back one of "
            + ", ".join(member_display_name(member) for member in voters if not member.is_up)
            + "; if they are permanently lost: novacron cluster recover"
        )
    if len(voters) == 1:
        (only,) = voters
        text = f"losing {member_display_name(only)} loses the quorum until it returns"
        copies = [
            member_display_name(member) for member in members if member.learner and member.is_up
        ]
        if copies:
            text += f"; {copies[0]} has a replica of the cluster state"
        elif non_members:
            text += ", and the cluster state has no replica"
        return text if non_members or copies else "this is the only node"
    if spare == 0:
        return "losing any more voters loses the quorum until one returns"
    which = "one voter" if spare == 1 else f"{spare} voters"
    text = f"the quorum survives the loss of {which} and of any non-voters"
    if len(members) == 3 and non_members >= 2:
        text += ". To tolerate any two failures, set dwcp.ass.voters to 5 on all nodes"
    return text
