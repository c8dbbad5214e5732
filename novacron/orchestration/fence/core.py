"""Decides a node's next fail-over step for a VM from local records and the cluster state."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, Literal

from novacron.pacing.retry import backoff_delay
from novacron.record import Record

RANK_DELAY_SECONDS: Final = 2.0
"""How long a node has to take a VM over before the next-ranked node may."""
BACKOFF_SECONDS: Final = 10.0
"""Initial delay before retrying a VM that failed to start here; doubles with each failure."""
MAX_BACKOFF_SECONDS: Final = 600.0
LEAVE_TIMEOUT_SECONDS: Final = 4.0
"""Longer than an election: in an upgrade, the leader may have stopped a moment ago."""

Step = Literal["none", "claim", "describe", "release", "adopt", "yield", "take"]


class VmView(Record):
    """One node's view of a VM's fail-over state."""

    owner: str | None
    """Id of the owner node; empty if any node may take the VM over; None if it is unclaimed."""
    here: bool
    busy: bool = False
    """Whether a local task is changing the VM's spec."""
    protected: bool = False
    """Whether fail-over is enabled and possible."""
    described: bool = False
    """Whether the spec in the cluster state matches the local one."""


def next_step(own: str, seen: VmView, lost: Collection[str]) -> Step:
    """Return a VM's next fail-over step on *own* (lease confirmed); *lost* has fenced node ids."""
    if seen.busy:
        return "none"
    if seen.owner is None:
        return "claim" if seen.protected else "none"
    if seen.owner == own:
        if not seen.here:
            # The takeover was interrupted, or the disk with the local records was lost.
            return "adopt"
        if not seen.protected:
            return "release"
        return "none" if seen.described else "describe"
    if seen.here:
        return "yield"
    return "take" if not seen.owner or seen.owner in lost else "none"


def may_take_over(rank: int, waited: float) -> bool:
    """Return whether a node of this *rank* has *waited* enough seconds to take a VM over.

    Views differ between nodes, so two may both rank first; the faster one wins.
    """
    return waited >= rank * RANK_DELAY_SECONDS


def backoff_seconds(failures: int) -> float:
    """Return the delay before retrying a VM that has failed to start *failures* times."""
    return backoff_delay(failures, BACKOFF_SECONDS, MAX_BACKOFF_SECONDS) if failures else 0.0
