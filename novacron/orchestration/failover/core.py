"""Decides a node's next step for one machine, from its own records and the shared state."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, Literal

from novacron.record import Record

TURN: Final = 2.0
"""Seconds that the best node for a machine has to take it, before the next one may."""
AGAIN: Final = 10.0
"""Seconds before a node tries a machine again that it could not run; doubled each time."""
LONGEST_AGAIN: Final = 600.0

Step = Literal["none", "claim", "describe", "release", "adopt", "yield", "take"]


class Seen(Record):
    """One machine, as one node sees it."""

    owner: str | None
    """Id of the node that may run it; empty: any that can may take it; None: it is not shared."""
    here: bool
    """Whether this node has it on record."""
    busy: bool = False
    """Whether a task here works on what others would have to know."""
    protected: bool = False
    """Whether it is to start elsewhere if this node is lost, and can."""
    described: bool = False
    """Whether what the nodes share of it is what this node has on record."""


def step(own: str, seen: Seen, lost: Collection[str]) -> Step:
    """The next step of the node *own*, which has confirmed that it owns the machines on record as its own.

    Args:
      lost: Ids of nodes that have stopped what they own.
    """
    if seen.busy:
        return "none"
    if seen.owner is None:
        return "claim" if seen.protected else "none"
    if seen.owner == own:
        if not seen.here:
            # It was taken, or is in the records of a disk that is gone.
            return "adopt"
        if not seen.protected:
            return "release"
        return "none" if seen.described else "describe"
    if seen.here:
        return "yield"
    return "take" if not seen.owner or seen.owner in lost else "none"


def may_try(rank: int, waited: float) -> bool:
    """Whether the node that is number *rank* for a machine may take it, *waited* seconds after it could be
    taken. Nodes do not see the same at the same time: two may be the first, and one of them is faster."""
    return waited >= rank * TURN


def pause(failures: int) -> float:
    """Seconds before a node tries a machine again after so many *failures*."""
    return min(LONGEST_AGAIN, AGAIN * 2.0 ** min(failures - 1, 10)) if failures else 0.0
