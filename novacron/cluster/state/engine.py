"""One way to the state: a file on this node, a voter's etcd, another node. Each call is one attempt.

:class:`~novacron.cluster.state.client.StateClient` makes of several ways, each of which may fail, a store that
does what is asked once.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final, Protocol

from novacron.cluster.state.store import Change, Delete, Entry, Expect, Put, Revision
from novacron.record import Record

PAGE: Final = 500
"""Most entries of a page."""
NEVER: Final = Revision(0, 0)
"""Before anything: no state has the epoch 0."""


class Ticket(Record):
    """Identifies a change, so that a repeated request is applied once.

    With its change an engine stores which request it was under the writer's name, and it makes the change
    only if the writer's last one was *seen*. So of all copies on the way at most one counts, and whoever
    comes later finds out that it did.
    """

    writer: str
    """One at a time uses it."""
    request: str
    """Unlike every other of that writer."""
    seen: Revision
    """The revision of the writer's last change; the number 0 where it made none in that epoch."""


class Commit(Record):
    """See :meth:`~novacron.cluster.state.store.StateStore.commit`."""

    expected: tuple[Expect, ...]
    changes: tuple[Put | Delete, ...]


class Outcome(Record):
    revision: Revision
    """The revision of the writer's last change, as in a ticket."""
    made: tuple[bool, ...] | None
    """Whether each commit found all as expected. None: nothing was done, since the writer's last change is
    another than the ticket says."""


class Page(Record):
    entries: tuple[Entry, ...]
    revision: Revision
    """The revision of the whole state when the page was read."""
    more: bool
    """Whether others follow these."""


class EngineWatch(Protocol):
    async def next(self) -> tuple[Sequence[Change], Revision]:
        """Changes, perhaps none, and up to where they are complete.

        Raises:
          StateCompactedError: see :class:`~novacron.cluster.state.store.Watch`.
          StateAwayError: this way is lost. Open another watch.
        """
        ...

    async def aclose(self) -> None: ...


def next_epoch(epoch: int) -> int:
    """The epoch after *epoch*. It is the time, so that it grows where even the last one was lost."""
    return max(epoch + 1, int(time.time()))


class Engine(Protocol):
    """Every call raises StateAwayError if it was not done, StateUnknownError if it may have been; in both
    cases another engine may do it."""

    @property
    def name(self) -> str:
        """For messages: which way this is."""
        ...

    async def get(self, key: str, *, eventual: bool) -> tuple[Entry | None, Revision]:
        """The entry, and the revision of the whole state."""
        ...

    async def page(
        self, prefix: str, after: str, at: Revision | None, *, eventual: bool
    ) -> Page | None:
        """The first entries behind the key *after*, as they were *at*; None: that is not known any more."""
        ...

    async def apply(self, ticket: Ticket, commits: Sequence[Commit]) -> Outcome:
        """Make each of *commits* that finds all as expected. None has a key of another."""
        ...

    async def watch(self, prefix: str, after: Revision) -> EngineWatch: ...
