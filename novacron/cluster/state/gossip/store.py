"""The gossiped records as a :class:`~novacron.cluster.state.store.StateStore`.

Keys have the form ``gossip/OWNER/…``, and only that node may write them. A ``linearizable`` read
syncs with the owners first. Revisions count changes in arrival order and are local to this node.
Records are held in memory; an owner rewrites its own when it starts.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import Final, Self

import trio

from novacron.cluster.state.errors import StateInvalidError, StateUnavailableError
from novacron.cluster.state.gossip.core import Changes
from novacron.cluster.state.gossip.exchange import GossipExchange
from novacron.cluster.state.store import (
    DEFAULT_TIMEOUT_SECONDS,
    Change,
    Delete,
    Entry,
    Expect,
    Listing,
    Put,
    Reads,
    Revision,
    StateStore,
    check_commit,
    check_key,
    revision_compacted_error,
)
from novacron.network import Network

PREFIX: Final = "gossip/"
MAX_RETAINED_COMMITS: Final = 256
"""Watch history. Small, since it pins old values and listing again is a local operation."""


def prefix_of(node: str) -> str:
    """Return the key prefix under which *node* writes its gossiped records."""
    return f"{PREFIX}{node}/"


def owner_of_gossip_key(key: str) -> str:
    return key.removeprefix(PREFIX).partition("/")[0]


class GossipStore(StateStore):
    def __init__(self, node: str, network: Network) -> None:
        self.own_prefix = prefix_of(node)
        self.exchange = GossipExchange(node, network, self._apply_gossiped_changes)
        self._revision = Revision(self.exchange.epoch, 0)
        self._entries: dict[str, dict[str, Entry]] = {}
        self._history: deque[Sequence[Change]] = deque(maxlen=MAX_RETAINED_COMMITS)
        self._watchers = trio.lowlevel.ParkingLot()

    async def get(
        self, key: str, reads: Reads = "linearizable", *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Entry | None:
        """Read one gossiped key, syncing with its owner first unless the read is eventual."""
        check_key(key)
        await self._sync_with_owners(key, reads, within)
        return self._lookup_local_entry(key)

    async def list(
        self, prefix: str, reads: Reads = "linearizable", *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Listing:
        """List the gossiped entries under *prefix*, syncing with their owners unless eventual."""
        await self._sync_with_owners(prefix, reads, within)
        entries = (
            entry
            for owner, owned in self._entries.items()
            if _prefix_overlaps_owner_keys(prefix, owner)
            for key, entry in owned.items()
            if key.startswith(prefix)
        )
        return Listing(tuple(sorted(entries)), self._revision)

    async def commit(
        self,
        expected: Sequence[Expect],
        changes: Sequence[Put | Delete],
        *,
        within: float = DEFAULT_TIMEOUT_SECONDS,
    ) -> Revision | None:
        """Change this node's own gossiped keys if the conditions hold, else return None."""
        check_commit(expected, changes)
        for item in (*expected, *changes):
            if not item.key.startswith(self.own_prefix):
                raise StateInvalidError(
                    f"{item.key} is not owned by this node",
                    why=f"gossip writes accept only keys that start with {self.own_prefix}",
                )
        await trio.lowlevel.checkpoint()
        for key, revision in expected:
            entry = self._lookup_local_entry(key)
            if revision != (None if entry is None else entry.revision):
                return None
        self.exchange.replica.write(
            {
                change.key.removeprefix(self.own_prefix): change.value
                if isinstance(change, Put)
                else None
                for change in changes
            }
        )
        return self._revision

    def watch(self, prefix: str, after: Revision) -> _GossipWatch:
        """Watch the gossiped keys under *prefix* for changes after revision *after*."""
        return _GossipWatch(self, prefix, after)

    async def changes(self, prefix: str, after: Revision) -> tuple[Sequence[Change], Revision]:
        """Wait for a revision after *after* and return the changes up to it, possibly none."""
        await trio.lowlevel.checkpoint()
        while after == self._revision:
            await self._watchers.park()
        retained, behind = len(self._history), self._revision.number - after.number
        if after.epoch != self._revision.epoch or not 0 < behind <= retained:
            raise revision_compacted_error(prefix, after)
        commits = islice(self._history, retained - behind, None)
        found = [change for commit in commits for change in commit if change.key.startswith(prefix)]
        return found, self._revision

    def _lookup_local_entry(self, key: str) -> Entry | None:
        return self._entries.get(owner_of_gossip_key(key), {}).get(key)

    async def _sync_with_owners(self, prefix: str, reads: Reads, within: float) -> None:
        """Fetch the gossip records under *prefix* from their owners, unless reads are eventual."""
        await trio.lowlevel.checkpoint()
        if reads == "eventual":
            return
        owners = [
            id for id in self.exchange.refresh_peers() if _prefix_overlaps_owner_keys(prefix, id)
        ]
        if failures := await self.exchange.sync_with(owners, within):
            owner, why = min(failures.items())
            raise StateUnavailableError(
                f"cannot read {prefix} from its owner",
                why=f"node {owner[:8]}: {why}",
                remedy="run `novacron nodes` to see which peers can reach that node",
            )

    def _apply_gossiped_changes(self, owner: str, changes: Changes) -> None:
        revision = self._revision = Revision(self._revision.epoch, self._revision.number + 1)
        applied = [
            Change(prefix_of(owner) + key, value, revision) for key, value in changes.items()
        ]
        entries = self._entries.setdefault(owner, {})
        for key, value, _ in applied:
            if value is None:
                del entries[key]
            else:
                entries[key] = Entry(key, value, revision)
        if not entries:
            del self._entries[owner]
        self._history.append(applied)
        self._watchers.unpark_all()


def _prefix_overlaps_owner_keys(prefix: str, owner: str) -> bool:
    return prefix.startswith(prefix_of(owner)) or prefix_of(owner).startswith(prefix)


class _GossipWatch:
    def __init__(self, store: GossipStore, prefix: str, after: Revision) -> None:
        self.position = after
        self._store = store
        self._prefix = prefix

    async def next(self) -> Sequence[Change]:
        """Wait for the next gossiped changes under the watched prefix."""
        while True:
            found, self.position = await self._store.changes(self._prefix, self.position)
            if found:
                return found

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *failure: object) -> None:
        pass
