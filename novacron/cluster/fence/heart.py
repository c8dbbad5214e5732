"""Sends this node's heartbeats and detects failed nodes from theirs."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection
from typing import Final

from novacron.cluster.fence.core import EVERY, TERM, Standstill, Term, lost
from novacron.cluster.state.store import Entry, Expect, Put, Revision, StateStore

logger = logging.getLogger("novacron.fence")

BEATS: Final = "beat/"
"""Followed by the node id. The value is ``COUNTER[ LEASE_SECONDS]`` or :data:`FENCED`."""
FENCED: Final = b"fenced"
LOOK_EVERY: Final = 1.0


def boot_time() -> float:
    """Return the seconds since boot, from a monotonic clock that includes suspend."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Heart:
    """Renews this node's lease by incrementing its counter in the cluster state.

    Args:
      fenced: Called when this node finds itself fenced, before it gets a new lease. Must stop
        everything that other nodes may have taken over.
    """

    def __init__(
        self,
        store: StateStore,
        node: str,
        fenced: Callable[[], None],
        now: Callable[[], float] = boot_time,
    ) -> None:
        self.term = Term()
        self._store = store
        self._key = BEATS + node
        self._fenced = fenced
        self._now = now
        self._count = 0
        self._last: Revision | None = None
        self._inherited = TERM
        """The lease that a previous run left with the watchdog. It is advertised until the watchdog
        has a new deadline, since the node may fail between a heartbeat and that update."""

    def watchdog_told(self) -> None:
        """Record that the watchdog now enforces the current :attr:`lease`."""
        self._inherited = TERM

    async def beat(self, term: float = TERM) -> None:
        """Send one heartbeat to renew the lease; on StateError the outcome is unknown."""
        if await self._raise(term):
            return
        # The key was changed by another node, a previous run or an unacknowledged heartbeat.
        entry = await self._store.get(self._key, within=EVERY)
        if entry is not None and entry.value == FENCED:
            logger.warning("this node was fenced; other nodes may have taken over its VMs")
            self.term.end()
            self._fenced()
        self._last = None if entry is None else entry.revision
        self._inherited = TERM if entry is None else _term(entry.value)
        await self._raise(term)

    async def _raise(self, term: float) -> bool:
        asked_at = self._now()
        self._count += 1
        said = max(term, self._inherited)
        value = str(self._count) if said == TERM else f"{self._count} {said:g}"
        changes = [Put(self._key, value.encode())]
        revision = await self._store.commit([Expect(self._key, self._last)], changes, within=EVERY)
        if revision is None:
            return False
        self._last = revision
        self.term.renewed(asked_at, term)
        return True


class Lookout:
    """Detects failed nodes from their heartbeat counters.

    Args:
      removed: Ids of the nodes that were removed from the cluster.
    """

    def __init__(
        self,
        store: StateStore,
        node: str,
        now: Callable[[], float] = boot_time,
        removed: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._removed = removed
        self._store = store
        self._key = BEATS + node
        self._now = now
        self._seen: dict[str, Standstill] = {}
        self._beats: dict[str, Entry] = {}

    async def look(self) -> None:
        """Read all nodes' heartbeats from the cluster state. Raises StateError."""
        listing = await self._store.list(BEATS, within=EVERY)
        now = self._now()
        self._beats = {entry.key: entry for entry in listing.entries}
        self._seen = {key: self._seen.get(key, Standstill()) for key in self._beats}
        for key, entry in self._beats.items():
            self._seen[key].saw(now, entry.revision)

    def pause(self) -> float:
        """Return the seconds until the next poll, shortened if a lease expires before then."""
        now = self._now()
        due = (seen.due(_term(self._beats[key].value)) - now for key, seen in self._seen.items())
        return min([LOOK_EVERY, *(seconds for seconds in due if seconds > 0)])

    def lost(self) -> frozenset[str]:
        """Return the ids of the nodes that may be fenced without an operator's confirmation."""
        # Nodes fenced earlier failed separately and no longer count.
        fenced = {key for key, entry in self._beats.items() if entry.value == FENCED}
        # Nor does a removed node with an expired lease, or the next failure would look like two.
        fenced |= self._silent() & {BEATS + node for node in self._removed()}
        nodes = (self._beats.keys() | {self._key}) - fenced
        found = lost(self._silent() & nodes, self._quiet() & nodes, nodes) | fenced
        return frozenset(key.removeprefix(BEATS) for key in found)

    def doubtful(self) -> frozenset[str]:
        """Return the ids of expired nodes that need an operator because too many failed at once."""
        silent = frozenset(key.removeprefix(BEATS) for key in self._silent())
        return silent - self.lost()

    def _silent(self) -> set[str]:
        now = self._now()
        beats = self._beats
        return {k for k, seen in self._seen.items() if seen.may_take(now, _term(beats[k].value))}

    def _quiet(self) -> set[str]:
        """Return the keys of nodes that missed a heartbeat without announcing a longer lease."""
        now = self._now()
        return {
            key
            for key, seen in self._seen.items()
            if seen.quiet(now) and _term(self._beats[key].value) == TERM
        }

    async def fence(self, node: str, *, sure: bool = False) -> Revision | None:
        """Fence a failed node so that it cannot renew its lease; return None if it is alive.

        Otherwise returns the fence's revision, for :meth:`.Owners.take_over`.

        Args:
          confirmed: An operator confirmed that it is off, so :meth:`unconfirmed_nodes` qualify too.
        """
        key = BEATS + node
        entry = self._beats.get(key)
        if entry is None or node not in (self.lost() | self.doubtful() if sure else self.lost()):
            return None
        if entry.value == FENCED:
            return entry.revision
        await self._store.commit([Expect(key, entry.revision)], [Put(key, FENCED)])
        # All nodes get here at about the same time, and any node's fence will do.
        await self.look()
        entry = self._beats.get(key)
        return entry.revision if entry is not None and entry.value == FENCED else None


def _term(value: bytes) -> float:
    """Return the lease duration encoded in a heartbeat *value*."""
    _, space, seconds = value.partition(b" ")
    return float(seconds) if space else TERM
