"""Bounds the work that a voter does for other nodes, so that leases find it responsive."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Literal, TypeVar

import trio

from novacron.cluster.state.engine import Commit
from novacron.cluster.state.errors import StateUnavailableError, StateUnknownError
from novacron.cluster.state.store import LEASE_PREFIXES, PROBE_KEY
from novacron.observe import Counter

T = TypeVar("T")

Kind = Literal["lease", "write", "read", "eventual", "list", "page"]
"""A `list` is the first page of a listing, and a `page` any later one."""

SLOTS: Final[dict[Kind, int]] = {"write": 8, "read": 8, "eventual": 8, "list": 3, "page": 4}
"""Each kind has its own queue: without a leader, for example, only eventual reads get on."""
MAX_PATIENCE_SECONDS: Final = 10.0
"""No caller waits longer. Earlier releases do not say how long they wait."""
QUEUE_SHARE: Final = 0.5
"""Of the caller's patience. Work that begins later would probably end too late."""
MIN_WORK_SECONDS: Final = 3.0
"""etcd finishes cancelled work, so freeing its slot sooner would only move the queue there."""

_SHED: Final = Counter(
    "novacron_state_shed_total",
    "Cluster state requests of other nodes that this voter refused because it was overloaded.",
    ("kind",),
)


def kind_of_read(key_or_prefix: str, *, eventual: bool, after: str | None = None) -> Kind:
    """*after* is None for one key, and otherwise the last key that a listing has so far."""
    if eventual:
        return "eventual"
    # In gossip mode, a probe precedes each heartbeat.
    if key_or_prefix.startswith(LEASE_PREFIXES) or key_or_prefix == PROBE_KEY:
        return "lease"
    if after is None:
        return "read"
    return "page" if after else "list"


def kind_of_write(commits: Sequence[Commit]) -> Kind:
    """Earlier releases batch their heartbeats with other commits."""
    keys = (change.key for commit in commits for change in commit.changes)
    return "lease" if any(key.startswith(LEASE_PREFIXES) for key in keys) else "write"


def overloaded_error() -> StateUnavailableError:
    return StateUnavailableError("a voter is overloaded, or has no leader")


class Admission:
    def __init__(self) -> None:
        self._slots = {kind: trio.Semaphore(count) for kind, count in SLOTS.items()}

    async def run(self, kind: Kind, patience_seconds: float, work: Callable[[], Awaitable[T]]) -> T:
        """Do *work* in its turn, for a caller that gives up after *patience_seconds*.

        Raises StateUnavailableError if it was not begun, and StateUnknownError if it was cut off.
        """
        # Even a heartbeat that comes too late for its sender shows the others that it lives.
        if kind == "lease" or not 0 <= patience_seconds <= MAX_PATIENCE_SECONDS:
            patience_seconds = MAX_PATIENCE_SECONDS
        with trio.move_on_after(max(patience_seconds, MIN_WORK_SECONDS)):
            if kind == "lease":
                return await work()
            await self._take_slot(kind, QUEUE_SHARE * patience_seconds)
            try:
                return await work()
            finally:
                self._slots[kind].release()
        raise StateUnknownError("a voter's cluster state did not respond in time")

    async def _take_slot(self, kind: Kind, seconds: float) -> None:
        slots = self._slots[kind]
        if slots.value:
            slots.acquire_nowait()
            return
        with trio.move_on_after(seconds):
            await slots.acquire()
            return
        _SHED.inc(kind)
        raise overloaded_error()
