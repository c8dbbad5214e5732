"""The cluster state interface: a key-value store with compare-and-swap and watches.

Each read chooses its consistency:

* ``linearizable``: reflects every commit completed before the read. Needs a quorum.
* ``eventual``: whatever the responding node has, possibly stale. Needs only that node.

Decide with :meth:`StateStore.commit`, not with a read: a paused process resumes with stale data. A
commit's revision is a fencing token: it only increases, even across a restore.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Final, Literal, Protocol, Self

from novacron.cluster.state.errors import StateCompactedError, StateInvalidError
from novacron.record import Record

Reads = Literal["linearizable", "eventual"]

MAX_KEY_BYTES: Final = 512
MAX_VALUE_BYTES: Final = 512 * 1024
MAX_COMMIT_BYTES: Final = 768 * 1024
"""All keys and values together; fits both a peer frame and an etcd request."""
MAX_CHANGES: Final = 100
"""Per commit, for changes and conditions each; etcd allows 128."""
DEFAULT_TIMEOUT_SECONDS: Final = 15.0
"""Covers a leader election, which takes 1 to 3 s."""
CLUSTER_PREFIX: Final = "cluster/"
"""Keys about the state itself, which only etcd members may change."""
HEARTBEAT_PREFIX: Final = "beat/"
"""Followed by the node id. The value is ``COUNTER[ LEASE_SECONDS]``, or ``fenced``."""
GATEWAY_HEARTBEAT_PREFIX: Final = "gateway/beat/"
LEASE_PREFIXES: Final = (HEARTBEAT_PREFIX, GATEWAY_HEARTBEAT_PREFIX)
"""Requests for these keys wait behind no others."""
PROBE_KEY: Final = "cluster/probe"
"""Never written. Only a leader can confirm that it is absent."""
VM_OWNER_PREFIX: Final = "vm/owner/"
"""Followed by a fail-over VM's id; names the node that may run the VM."""
STARTED_OVER_KEY: Final = "cluster/started-over"
"""Exists in a state that an operator created to replace a lost one."""
AWAITS_START_OVER_PREFIX: Final = "vm/awaits-start-over/"
"""Followed by the id of each node whose fail-over VMs belong to another state."""


class Revision(Record):
    """The version of a change, ordered by epoch and then number."""

    epoch: int
    """Increases when the state is restored or migrates to another engine."""
    number: int


class Entry(Record):
    key: str
    value: bytes
    revision: Revision


class Change(Record):
    """A watch event: a key was written, or deleted if the value is None."""

    key: str
    value: bytes | None
    revision: Revision


class Put(Record):
    key: str
    value: bytes


class Delete(Record):
    key: str


class Expect(Record):
    """A commit condition: the key is unchanged since it was read."""

    key: str
    revision: Revision | None
    """The revision of the key's last change; None if the key must not exist."""


class Listing(Record):
    entries: tuple[Entry, ...]
    """Sorted by key."""
    revision: Revision
    """A watch from this revision misses no change."""


class Watch(Protocol):
    """An ordered, gapless stream of changes; use it with ``async with``."""

    @property
    def position(self) -> Revision:
        """The revision up to which changes were returned, from which a new watch can resume."""

    async def next(self) -> Sequence[Change]:
        """Wait for changes; those of one commit arrive together. Safe to cancel and call again.

        Raises StateCompactedError if history is lost; on StateUnavailableError, call again to
        resume.
        """

    async def __aenter__(self) -> Self: ...

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...


class StateStore(Protocol):
    """The cluster's key-value store; *within* is a call's total timeout in seconds.

    A timeout raises StateUnavailableError, or StateUnknownError if a write may have been applied.
    """

    async def get(
        self, key: str, reads: Reads = "linearizable", *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Entry | None:
        """Read one key from the cluster state; return None if it does not exist."""

    async def list(
        self, prefix: str, reads: Reads = "linearizable", *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Listing:
        """Return a consistent snapshot of all entries whose keys start with *prefix*."""

    async def list_patiently(
        self, prefix: str, on_progress: Callable[[], None] = lambda: None
    ) -> Listing:
        """Like a linearizable :meth:`list`, but with no deadline while it makes progress.

        It is for what all nodes read at their start. If each gave up halfway, none would finish.
        *on_progress* is called for each page but the last, and when a voter sheds a request.
        """
        return await self.list(prefix)

    async def list_unchanged(
        self, prefix: str, since: Revision, *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Listing:
        """Like a linearizable :meth:`list`, but without the entries that changed after *since*."""
        listing = await self.list(prefix, within=within)
        unchanged = tuple(entry for entry in listing.entries if entry.revision <= since)
        return Listing(unchanged, listing.revision)

    async def put(
        self, key: str, value: bytes, *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Revision:
        """Write one key to the cluster state unconditionally and return the revision."""
        return _assert_commit_succeeded(await self.commit((), (Put(key, value),), within=within))

    async def delete(self, key: str, *, within: float = DEFAULT_TIMEOUT_SECONDS) -> Revision:
        """Delete one key from the cluster state unconditionally and return the revision."""
        return _assert_commit_succeeded(await self.commit((), (Delete(key),), within=within))

    async def commit(
        self,
        expected: Sequence[Expect],
        changes: Sequence[Put | Delete],
        *,
        within: float = DEFAULT_TIMEOUT_SECONDS,
    ) -> Revision | None:
        """Atomically apply *changes* if all *expected* revisions match; otherwise return None.

        A commit is applied at most once, however often it is resent. Raises StateFullError, or
        StateInvalidError if it is too large, repeats a key, or has an invalid key.
        """

    def watch(self, prefix: str, after: Revision) -> Watch:
        """Watch the keys that start with *prefix* for changes after revision *after*."""


def _assert_commit_succeeded(revision: Revision | None) -> Revision:
    assert revision is not None, "an unconditional commit cannot conflict"
    return revision


def revision_compacted_error(prefix: str, after: Revision) -> StateCompactedError:
    return StateCompactedError(
        f"cannot watch {prefix} from {after.epoch}.{after.number}",
        why="the revision has been compacted",
        remedy="list again and watch from there",
    )


def check_key(key: str) -> None:
    """Raise StateInvalidError if *key* is not a valid cluster state key."""
    if (
        not 0 < len(key) <= MAX_KEY_BYTES
        or not key.isascii()
        or not key.isprintable()
        or " " in key
    ):
        raise StateInvalidError(
            f"invalid cluster state key {key[:64]!r}",
            why=f"a key must have 1 to {MAX_KEY_BYTES} printable ASCII characters and no spaces",
        )


def check_commit(expected: Sequence[Expect], changes: Sequence[Put | Delete]) -> None:
    """Raise StateInvalidError if a commit is too large or has invalid or duplicate keys."""
    for named in (expected, changes):
        for item in named:
            check_key(item.key)
        if len(named) > MAX_CHANGES:
            raise _invalid_commit_error(
                f"the commit has {len(named)} keys; the limit is {MAX_CHANGES}"
            )
        if len({item.key for item in named}) < len(named):
            raise _invalid_commit_error("the commit contains a duplicate key")
    total = 0
    for change in changes:
        size = len(change.value) if isinstance(change, Put) else 0
        if size > MAX_VALUE_BYTES:
            raise _invalid_commit_error(
                f"the value of {change.key} has {size} bytes; the limit is {MAX_VALUE_BYTES}"
            )
        total += size + len(change.key)
    if total > MAX_COMMIT_BYTES:
        raise _invalid_commit_error(
            f"the commit has {total} bytes; the limit is {MAX_COMMIT_BYTES}"
        )


def _invalid_commit_error(why: str) -> StateInvalidError:
    return StateInvalidError("invalid write to the cluster state", why=why)
