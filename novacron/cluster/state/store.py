"""The interface of the shared state: small values under keys, changed by compare-and-swap, and watched.

Whoever reads says how sure it has to be:

* ``linearizable``: what was there when the answer was given, or later. It needs a majority of the voters.
* ``eventual``: what the node that answers knows, perhaps of some time ago. It needs that node alone.

Decide by :meth:`StateStore.commit`, not by what was read: a process that was paused goes on with what it
read before. The revision of a change is a fencing token: it only grows, also where the state was put back to
an older copy.
"""

from __future__ import annotations

from collections.abc import Sequence
from types import TracebackType
from typing import Final, Literal, Protocol, Self

from novacron.cluster.state.errors import StateCompactedError, StateInvalidError
from novacron.record import Record

Reads = Literal["linearizable", "eventual"]

LONGEST_KEY: Final = 512
LARGEST_VALUE: Final = 512 * 1024
LARGEST_COMMIT: Final = 768 * 1024
"""Bytes of all keys and values of a commit: it fits a frame between nodes, and what etcd takes."""
MOST_CHANGES: Final = 100
"""Changes of one commit, and keys that it compares; etcd takes 128."""
WITHIN: Final = 15.0
"""Seconds for a call where nothing else is said: a new leader is there after 1 to 3."""
CLUSTER_PREFIX: Final = "cluster/"
"""Of the keys about the state itself, which only the nodes that hold it may change."""
STARTED_OVER: Final = "cluster/started-over"
"""Exists in a state that an operator has put in the place of a lost one."""
AWAITS_START_OVER: Final = "vm/awaits-start-over/"
"""Before the id of each node whose fail-over VMs belong to another state."""


class Revision(Record):
    """When something was changed. Later ones are greater, as tuples are."""

    epoch: int
    """Grows when the state was put back to an older copy, and when it moved to another engine."""
    number: int


class Entry(Record):
    key: str
    value: bytes
    revision: Revision
    """The revision of its last change."""


class Change(Record):
    """Something that has happened."""

    key: str
    value: bytes | None
    """None: the key was deleted."""
    revision: Revision


class Put(Record):
    """A value that is to be there."""

    key: str
    value: bytes


class Delete(Record):
    """A key that is to be gone; harmless where it is."""

    key: str


class Expect(Record):
    """A key that has to be as it was when it was read."""

    key: str
    revision: Revision | None
    """The revision of the key's last change; None: there must be none."""


class Listing(Record):
    entries: tuple[Entry, ...]
    """In the order of their keys."""
    revision: Revision
    """Watch from here, and nothing is missed."""


class Watch(Protocol):
    """Changes as they happen, in their order and without gaps; left by ``async with``."""

    @property
    def position(self) -> Revision:
        """All up to here was returned: where another watch can go on."""
        ...

    async def next(self) -> Sequence[Change]:
        """Wait for changes. All changes of one commit come together. May be cancelled and called again.

        Raises:
          StateCompactedError: what comes next is not kept any more.
          StateAwayError: for a while there was nobody to watch. Calling again goes on where it stopped.
        """
        ...

    async def __aenter__(self) -> Self: ...

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...


class StateStore(Protocol):
    """The state. *within* is the seconds for the whole call. Besides what is named, every call raises
    StateAwayError where nobody can answer in that time, and each that changes something
    StateUnknownError where it may have been done."""

    async def get(
        self, key: str, reads: Reads = "linearizable", *, within: float = WITHIN
    ) -> Entry | None: ...

    async def list(
        self, prefix: str, reads: Reads = "linearizable", *, within: float = WITHIN
    ) -> Listing:
        """All keys that begin with *prefix*, as they were at one moment."""
        ...

    async def put(self, key: str, value: bytes, *, within: float = WITHIN) -> Revision:
        return _made(await self.commit((), (Put(key, value),), within=within))

    async def delete(self, key: str, *, within: float = WITHIN) -> Revision:
        return _made(await self.commit((), (Delete(key),), within=within))

    async def commit(
        self,
        expected: Sequence[Expect],
        changes: Sequence[Put | Delete],
        *,
        within: float = WITHIN,
    ) -> Revision | None:
        """Make all *changes* if all is as *expected*, else none, and return None. Done once, however
        often it had to be sent.

        Raises:
          StateInvalidError: it is too large, names a key twice, or a key or value is none.
          StateFullError: there is no room.
        """
        ...

    def watch(self, prefix: str, after: Revision) -> Watch:
        """Changes of keys that begin with *prefix*, made after the revision *after*."""
        ...


def _made(revision: Revision | None) -> Revision:
    assert revision is not None, "a change that expects nothing is not refused"
    return revision


def compacted(prefix: str, after: Revision) -> StateCompactedError:
    return StateCompactedError(
        f"cannot watch {prefix} from {after.epoch}.{after.number}",
        why="the changes since then are not kept",
        remedy="list anew, and watch from there",
    )


def check_key(key: str) -> None:
    """Raises StateInvalidError: *key* is none."""
    if not 0 < len(key) <= LONGEST_KEY or not key.isascii() or not key.isprintable() or " " in key:
        raise StateInvalidError(
            f"{key[:64]!r} is no key of the shared state",
            why=f"a key has 1 to {LONGEST_KEY} printable ASCII characters and no spaces",
        )


def check_commit(expected: Sequence[Expect], changes: Sequence[Put | Delete]) -> None:
    """Raises StateInvalidError: see :meth:`StateStore.commit`."""
    for named in (expected, changes):
        for item in named:
            check_key(item.key)
        if len(named) > MOST_CHANGES:
            raise _too_much(f"it has {len(named)} keys, and {MOST_CHANGES} are the most")
        if len({item.key for item in named}) < len(named):
            raise _too_much("it names a key twice")
    total = 0
    for change in changes:
        size = len(change.value) if isinstance(change, Put) else 0
        if size > LARGEST_VALUE:
            raise _too_much(f"the value of {change.key} has {size} bytes, of {LARGEST_VALUE}")
        total += size + len(change.key)
    if total > LARGEST_COMMIT:
        raise _too_much(f"it has {total} bytes, and {LARGEST_COMMIT} are the most")


def _too_much(why: str) -> StateInvalidError:
    return StateInvalidError("a change of the shared state is refused", why=why)
