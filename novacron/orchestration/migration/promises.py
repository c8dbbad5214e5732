"""Deadlines and floors of moves: what is promised before one, and what came of it."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Iterator

from novacron.component import JsonObject
from novacron.dwcp.pba.flows import MoveFlow
from novacron.orchestration.peers import Peers
from novacron.orchestration.requests import MigrateVm
from novacron.orchestration.tasks.queue import Task
from novacron.vm.errors import VmConflictError


def promise(wanted: MigrateVm, plan: JsonObject, asked_at: float) -> JsonObject:
    """The promise that is stored with the task of a move.

    Raises:
      VmConflictError: the deadline cannot be kept even at best.
    """
    within, low = wanted.deadline_seconds, plan["seconds_low"]
    if within is not None and low is not None and low > within:
        raise VmConflictError(
            f"{plan['vm']} cannot be on {plan['node']} in {round(within, 1):g} s",
            why=f"it takes about {math.ceil(low)} s at best",
            remedy="give a later time, or move it without one",
        )
    return {
        "deadline_at": None if within is None else asked_at + within,
        "floor_bps": wanted.floor_bps,
        "promised": bool(plan["promised"]),
        **{name: plan[name] for name in ("seconds_low", "seconds_high", "wire_bytes")},
    }


@contextlib.contextmanager
def sharing(peers: Peers, move: str, task: Task) -> Iterator[MoveFlow]:
    """Within it the streams of *move* have their share of the link."""
    given = task.arguments.get("promise", {})
    flow = MoveFlow(
        task.arguments["node"],
        task.subject,
        size_bytes=given.get("wire_bytes", 0),
        deadline_at=given.get("deadline_at"),
        floor_bps=given.get("floor_bps", 0),
    )
    with peers.pba.carrying(move, flow) if peers.pba is not None else contextlib.nullcontext():
        yield flow


def outcome(task: Task, flow: MoveFlow) -> JsonObject:
    """For the result of a move that has just ended."""
    if "promise" not in task.arguments:
        return {}
    early = None if flow.deadline_at is None else round(flow.deadline_at - time.time(), 3)
    came = {"early_seconds": early, "rate_bps": round(flow.mean_bps())}
    return {"promise": task.arguments["promise"] | came}
