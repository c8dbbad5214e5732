"""The interface of a state endpoint: a local file, etcd or a peer. Each call is one attempt.

``StateClient`` combines several fallible engines into a store that applies each request once.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from novacron.cluster.state.store import Change, Delete, Entry, Expect, Put, Revision
from novacron.pacing import clock
from novacron.record import Record

MAX_PAGE_ENTRIES: Final = 500
ZERO_REVISION: Final = Revision(0, 0)
"""Precedes every real revision, since no state has epoch 0."""


class Ticket(Record):
    """Identifies a change, so that a repeated request is applied once.

    The engine stores the request id under the writer's name, and applies a change only if the
    writer's last change has revision *seen*. So at most one duplicate takes effect, and later ones
    learn its result.
    """

    writer: str
    """Has at most one request in flight."""
    request: str
    """Unique per writer."""
    seen: Revision
    """The revision of the writer's last change; number 0 if it has none in this epoch."""


class Commit(Record):
    """The conditions and changes of one atomic write to the cluster state."""

    expected: tuple[Expect, ...]
    changes: tuple[Put | Delete, ...]


class Outcome(Record):
    revision: Revision
    """The revision of the writer's last change, as in a ticket."""
    made: tuple[bool, ...] | None
    """Whether each commit's conditions held; None if a stale ticket left all unapplied."""


class Page(Record):
    entries: tuple[Entry, ...]
    revision: Revision
    """The revision of the whole state when the page was read."""
    more: bool


class EngineWatch(Protocol):
    async def next(self) -> tuple[Sequence[Change], Revision]:
        """Return the next changes, possibly none, and the revision up to which they are complete.

        Raises StateCompactedError, or StateUnavailableError if a new watch must be opened.
        """

    async def aclose(self) -> None:
        """Stop the watch and release its connection."""


def next_epoch(epoch: int) -> int:
    """Return the next epoch, based on the time so that it grows even if the last was lost."""
    return max(epoch + 1, int(clock.wall()))


class StateEngine(Protocol):
    """One endpoint of the cluster state.

    A call raises StateUnavailableError if it had no effect and StateUnknownError if it may have.
    Either way it can be retried on another engine.
    """

    @property
    def name(self) -> str:
        """The endpoint's name, for messages."""

    async def get(self, key: str, *, eventual: bool) -> tuple[Entry | None, Revision]:
        """Return the entry for *key* and the current revision of the whole state."""

    async def page(
        self,
        prefix: str,
        after: str,
        at: Revision | None,
        *,
        eventual: bool,
        unchanged: Revision | None = None,
    ) -> Page | None:
        """Return a page of entries after key *after* at revision *at*, or None if compacted.

        The engine may leave out the entries that have changed after the revision *unchanged*.
        """

    async def apply(self, ticket: Ticket, commits: Sequence[Commit]) -> Outcome:
        """Apply each commit whose conditions hold; the commits must not share keys."""

    async def watch(self, prefix: str, after: Revision) -> EngineWatch:
        """Open a watch on the keys under *prefix*, from revision *after*."""
