"""Concludes from the rounds of a lock probe which hosts share their file locks, and words it."""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Literal

from novacron.orchestration.frame.peer_calls import PeerMessage
from novacron.orchestration.frame.peers import Node

if TYPE_CHECKING:
    from novacron import responses

_RISK: Final = (
    "`vm recover` and fail-over cannot see that a VM still runs on another host, "
    "and two QEMUs that write to one disk corrupt it"
)


class Outcome(PeerMessage):
    """What one node did in a round."""

    kind: Literal["held", "stopped", "not-stopped", "unsupported", "untested"]
    """A node is stopped if it was refused the lock, and got it after the release."""
    why: str = ""
    """Why it is untested."""


Round = Mapping[str, Outcome]
"""The outcomes by node id, of the node that was to hold the lock and of those that tried it."""


def nodes_with(kind: str, round: Round) -> set[str]:
    return {id for id, outcome in round.items() if outcome.kind == kind}


def judge(
    nodes: Iterable[Node], rounds: Sequence[Round], otherwise: str
) -> list[responses.PoolLockResult]:
    """Return a result for each node. *otherwise* explains those of which the rounds say nothing."""
    passed: set[str] = set()
    pairs: list[set[str]] = []
    latest: dict[str, Outcome] = {}
    for round in rounds:
        holder = nodes_with("held", round)
        if stopped := nodes_with("stopped", round):
            passed |= holder | stopped
        pairs += [holder | {id} for id in nodes_with("not-stopped", round)]
        latest |= round
    # Either host of a pair may be at fault, until one of them has passed with a third.
    local = {id for pair in pairs if pair & passed or not passed for id in pair}

    def result_of(node: Node) -> responses.PoolLockResult:
        outcome = latest.get(node.id, Outcome(kind="untested"))
        if node.id in passed:
            return {"node": node.name, "result": "passed", "why": ""}
        if outcome.kind == "unsupported":
            return {"node": node.name, "result": "unsupported", "why": ""}
        if node.id in local:
            return {"node": node.name, "result": "local", "why": ""}
        return {"node": node.name, "result": "untested", "why": outcome.why or otherwise}

    return [result_of(node) for node in sorted(nodes, key=lambda node: node.name)]


def warnings_of(pool: str, path: str, results: Sequence[responses.PoolLockResult]) -> list[str]:
    """Return what the operator must know and do; nothing if every node has passed."""
    names: defaultdict[str, list[str]] = defaultdict(list)
    untested: defaultdict[str, list[str]] = defaultdict(list)
    for one in results:
        names[one["result"]].append(one["node"])
        if one["result"] == "untested":
            untested[one["why"]].append(one["node"])
    again = f"`novacron pool add {pool} --shared {shlex.quote(path)}`"
    warnings = []
    if local := ", ".join(names["local"]):
        fault = (
            f"are only local on {local}: they are not shared with the other hosts"
            if names["passed"]
            else f"are only local on some or all of {local}: a lock on one host did not stop the others"
        )
        warnings.append(
            f"file locks in pool {pool} {fault}. So {_RISK}. Mount NFS there without nolock and "
            "with local_lock=none, and GFS2 or OCFS2 without localflocks; OCFS2 with the o2cb "
            "stack never shares these locks, and some NFS 3 servers hide them, so prefer NFS 4. "
            f"Then run {again} again"
        )
    if unsupported := ", ".join(names["unsupported"]):
        warnings.append(
            f"pool {pool} has no file locks on {unsupported}. So QEMU may fail to lock its disks "
            f"there, {_RISK}. Mount it with NFS 4, or run lockd and rpc.statd for NFS 3, or use a "
            f"file system with byte-range locks. Then run {again} again"
        )
    warnings += [
        f"file locks in pool {pool} were not tested on {', '.join(nodes)}: {why}. "
        f"When that has changed, run {again} again"
        for why, nodes in untested.items()
    ]
    return warnings
