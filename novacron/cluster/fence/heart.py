"""This node's heartbeats, and what it sees of the others'."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection
from typing import Final

from novacron.cluster.fence.core import EVERY, TERM, Standstill, Term, lost
from novacron.cluster.state.store import Entry, Expect, Put, Revision, StateStore

logger = logging.getLogger("novacron.fence")

BEATS: Final = "beat/"
"""Before the id of each node: its counter, and behind a space the seconds that this is good for, where they are
not :data:`TERM`; or :data:`FENCED`."""
FENCED: Final = b"fenced"
LOOK_EVERY: Final = 1.0


def boot_time() -> float:
    """Runs on while the machine sleeps, and is never set."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Heart:
    """
    Args:
      fenced: Called when others have taken over, before this node has a term again: what they may own by
        now must have stopped when it returns.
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
        """The term that an earlier run has left to the watchdog. Others have to wait as long, until that has a
        new deadline: this node may be cut off between its heartbeat and telling it."""

    def watchdog_told(self) -> None:
        """All that this node owns stops at the end of :attr:`term`."""
        self._inherited = TERM

    async def beat(self, term: float = TERM) -> None:
        """Raise the counter once, for *term* seconds. Raises StateError: it is not known whether it was."""
        if await self._raise(term):
            return
        # Another has changed it; or it is of before a restart, or of a heartbeat without an answer.
        entry = await self._store.get(self._key, within=EVERY)
        if entry is not None and entry.value == FENCED:
            logger.warning("other nodes have taken over what this one owned")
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
    """Knows which nodes have stopped, by their counters.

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
        """Raises StateError: nothing was seen."""
        listing = await self._store.list(BEATS, within=EVERY)
        now = self._now()
        self._beats = {entry.key: entry for entry in listing.entries}
        self._seen = {key: self._seen.get(key, Standstill()) for key in self._beats}
        for key, entry in self._beats.items():
            self._seen[key].saw(now, entry.revision)

    def pause(self) -> float:
        """Seconds until the next look: less than usual where a node would be lost before that."""
        now = self._now()
        due = (seen.due(_term(self._beats[key].value)) - now for key, seen in self._seen.items())
        return min([LOOK_EVERY, *(seconds for seconds in due if seconds > 0)])

    def lost(self) -> frozenset[str]:
        """Ids of the nodes that can be fenced without a person's word."""
        # Those before were lost one after the other, and count no more.
        fenced = {key for key, entry in self._beats.items() if entry.value == FENCED}
        # Nor does a removed one once its lease is over, or it would make the next loss look like two.
        fenced |= self._silent() & {BEATS + node for node in self._removed()}
        nodes = (self._beats.keys() | {self._key}) - fenced
        found = lost(self._silent() & nodes, self._quiet() & nodes, nodes) | fenced
        return frozenset(key.removeprefix(BEATS) for key in found)

    def doubtful(self) -> frozenset[str]:
        """Ids of those that have fallen silent with too many others: a person has to say what it is."""
        silent = frozenset(key.removeprefix(BEATS) for key in self._silent())
        return silent - self.lost()

    def _silent(self) -> set[str]:
        now = self._now()
        beats = self._beats
        return {k for k, seen in self._seen.items() if seen.may_take(now, _term(beats[k].value))}

    def _quiet(self) -> set[str]:
        """But for those that have said so."""
        now = self._now()
        return {
            key
            for key, seen in self._seen.items()
            if seen.quiet(now) and _term(self._beats[key].value) == TERM
        }

    async def fence(self, node: str, *, sure: bool = False) -> Revision | None:
        """Keep *node*, which is :meth:`lost`, from renewing its term; the revision that says so, for
        :meth:`~novacron.cluster.fence.owners.Owners.take`. None: it lives.

        Args:
          sure: Whether a person has said that it is off: then it may be :meth:`doubtful` too.
        """
        key = BEATS + node
        entry = self._beats.get(key)
        if entry is None or node not in (self.lost() | self.doubtful() if sure else self.lost()):
            return None
        if entry.value == FENCED:
            return entry.revision
        await self._store.commit([Expect(key, entry.revision)], [Put(key, FENCED)])
        # All come to this in the same second, and anybody's fence will do.
        await self.look()
        entry = self._beats.get(key)
        return entry.revision if entry is not None and entry.value == FENCED else None


def _term(value: bytes) -> float:
    """Seconds for which the heartbeat *value* is valid."""
    _, space, seconds = value.partition(b" ")
    return float(seconds) if space else TERM
