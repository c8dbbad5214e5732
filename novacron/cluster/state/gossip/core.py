"""The gossip protocol: one node's replica of all nodes' records. No clock, no I/O.

Each record has one writer, its owner, which numbers its changes. So there are no conflicts, and one
version summarises what a node has from an owner. Deltas apply atomically, so a replica always
matches some past state of the owner. Messages may be lost, duplicated or delayed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from hashlib import blake2b
from itertools import takewhile
from random import Random
from typing import Final

from novacron.cluster.state.errors import StateFullError
from novacron.cluster.state.store import Revision
from novacron.record import Record
from novacron.units import MIB

GOSSIP_INTERVAL_SECONDS: Final = 1.0
PUSH_INTERVAL_SECONDS: Final = 0.05
"""Changes are batched for this long after a push."""
RANDOM_PARTNERS: Final = 2
OWNER_FANOUT: Final = 16
"""Nodes to which an owner pushes a change. If that covers all nodes, none forwards it."""
FANOUT: Final = 3
"""Nodes to which a change is forwarded. This misses 1 node in 17, which digests repair."""
QUOTA_BYTES: Final = 8 * MIB
"""The limit for one owner's keys and values: every node holds them in memory."""
MAX_MESSAGE_BYTES: Final = MIB
"""A soft limit: further deltas wait for the next round."""
MAX_TOMBSTONES: Final = 1000
"""Kept for an absent node. Beyond this, it gets a full resync when it returns."""
ZERO_VERSION: Final = Revision(0, 0)

Changes = Mapping[str, bytes | None]
"""New values by key; None means deleted."""


class Row(Record):
    key: str
    value: bytes | None
    """None for a tombstone."""
    number: int


class Delta(Record):
    """An owner's changes after a given number of the same epoch."""

    owner: str
    version: Revision
    after: int
    """0 if the delta holds all of the owner's records."""
    collected: int
    """Tombstones up to this number have been garbage-collected."""
    rows: Sequence[Row]


class Message(Record):
    """A gossip push, or an exchange step: digest; versions; versions and deltas; deltas."""

    digest: bytes | None = None
    versions: Mapping[str, Revision] | None = None
    deltas: Sequence[Delta] = ()


class Members:
    def __init__(self, ids: Iterable[str]) -> None:
        self.ids = frozenset(ids)
        self.ordered = sorted(self.ids)


class _OwnerRecords:
    __slots__ = ("collected", "rows", "size_bytes", "tombstones", "version")

    def __init__(self) -> None:
        self.version = ZERO_VERSION
        self.collected = 0
        self.rows: dict[str, Row] = {}
        """Ordered by number, so that building a delta costs only its size."""
        self.tombstones: dict[str, int] = {}
        self.size_bytes = 0

    def replace_or_drop_row(self, key: str, row: Row | None) -> None:
        """Store a gossip record, or remove it if *row* is None, updating size and tombstones."""
        if (old := self.rows.pop(key, None)) is not None:
            self.size_bytes -= _record_size_bytes(key, old.value)
            self.tombstones.pop(key, None)
        if row is not None:
            self.rows[key] = row
            self.size_bytes += _record_size_bytes(key, row.value)
            if row.value is None:
                self.tombstones[key] = row.number

    def rows_newer_than(self, number: int) -> list[Row]:
        """Return one owner's gossiped rows with a version above *number*, oldest first."""
        newer = takewhile(lambda row: row.number > number, reversed(self.rows.values()))
        return list(newer)[::-1]


class GossipReplica:
    """One node's replica of all gossiped records; calls *changed* with an owner's changes.

    *epoch* is unique to this run of the node, whose records replace those of earlier runs.
    """

    def __init__(
        self, node: str, epoch: int, random: Random, changed: Callable[[str, Changes], None]
    ) -> None:
        self.node = node
        self.members = Members([node])
        self._epoch = epoch
        self._random = random
        self._changed = changed
        self._own = _OwnerRecords()
        self._owners = {node: self._own}
        self._digest = 0
        self._unpushed: dict[str, Revision] = {}
        """Owners with unpushed changes, and their versions before those changes."""
        self._contacted: dict[str, None] = {}
        """Least recently contacted first."""
        self._acked: dict[str, Revision] = {}
        """The version of this node's records that each peer has."""

    def versions_by_owner(self) -> dict[str, Revision]:
        return {id: one.version for id, one in self._owners.items() if one.version != ZERO_VERSION}

    def rows_of_owner(self, owner: str) -> Collection[Row]:
        """Return the gossiped key-value rows that the node *owner* has written."""
        return self._owners[owner].rows.values() if owner in self._owners else ()

    def set_members(self, members: Members) -> None:
        """Set the membership, which must include this node, and drop non-members' records."""
        self.members = members
        for owner in self._owners.keys() - members.ids:
            self._apply_delta(Delta(owner, ZERO_VERSION, 0, 0, ()))
            del self._owners[owner], self._unpushed[owner]
        self._contacted = {id: None for id in self._contacted if id in members.ids}
        self._acked = {id: seen for id, seen in self._acked.items() if id in members.ids}

    def write(self, changes: Changes) -> None:
        """Change this node's own records; raise StateFullError if they would exceed the quota."""
        size, rows = self._own.size_bytes, self._own.rows
        for key, value in changes.items():
            size += _record_size_bytes(key, value) - (
                _record_size_bytes(key, rows[key].value) if key in rows else 0
            )
        if size > QUOTA_BYTES:
            raise StateFullError(
                "this node's gossip quota is exceeded",
                why=f"its records would take {size} bytes; the limit is {QUOTA_BYTES}",
                remedy="delete unused VMs or images",
            )
        self._apply_local_writes(changes, self._own.collected)

    def collect_tombstones(self) -> None:
        """Drop the tombstones that all members have seen."""
        numbers = list(self._own.tombstones.values())
        if 0 < len(numbers) <= MAX_TOMBSTONES:
            others = (
                self._acked.get(id, ZERO_VERSION) for id in self.members.ids if id != self.node
            )
            seen = min(others, default=self._own.version)
            numbers = [number for number in numbers if Revision(self._epoch, number) <= seen]
        if numbers:
            self._apply_local_writes({}, max(numbers))

    def _apply_local_writes(self, changes: Changes, collected: int) -> None:
        """Apply this node's own *changes* to the gossip replica as one new version."""
        last = self._own.version.number
        rows = [Row(key, value, last + 1) for key, value in changes.items()]
        self._apply_delta(Delta(self.node, Revision(self._epoch, last + 1), last, collected, rows))

    def choose_partners(self, at_random: int = RANDOM_PARTNERS) -> list[str]:
        """Choose the peers for a gossip round: some at random, plus the least recently contacted."""
        found = self._pick_random_peers(at_random)
        for id in found:
            self._mark_peer_contacted(id)
        ids = self.members.ordered
        start = self._random.randrange(len(ids))
        turned = (ids[start - step] for step in range(len(ids)))
        unmet = (id for id in turned if id != self.node and id not in self._contacted)
        longest = next(unmet, None) or next(iter(self._contacted), None)
        if longest is not None and longest not in found:
            # Even if it does not respond, or a dead node would hold this slot forever.
            self._mark_peer_contacted(longest)
            found.append(longest)
        return found

    def next_push(self, hubs: Sequence[str] = ()) -> tuple[list[str], Message]:
        """Return the recipients and the message for the changes since the last push.

        With *hubs*, only those get it, and the other nodes fetch it from them.
        """
        news, self._unpushed = self._unpushed, {}
        if hubs or len(self.members.ids) <= OWNER_FANOUT + 1:
            news = {id: before for id, before in news.items() if id == self.node}
        if not news:
            return [], Message()
        fanout = OWNER_FANOUT if self.node in news else FANOUT
        recipients = list(hubs) or self._pick_random_peers(fanout)
        return recipients, Message(deltas=self._deltas_since_versions(news, news))

    def _pick_random_peers(self, count: int) -> list[str]:
        ids = self.members.ordered
        drawn = self._random.sample(ids, min(count + 1, len(ids)))
        return [id for id in drawn if id != self.node][:count]

    def _mark_peer_contacted(self, peer: str) -> None:
        self._contacted.pop(peer, None)
        if peer in self.members.ids:
            self._contacted[peer] = None

    def build_digest_message(self) -> Message:
        return Message(self._digest.to_bytes(16))

    def build_versions_message(self) -> Message:
        """Ask for all news at once; unlike a digest, this does not offer what the peer lacks."""
        return Message(versions=self.versions_by_owner())

    def handle_request(self, peer: str, request: Message) -> Message:
        """Apply a peer's gossip request and return the response."""
        lacking = self._merge_message(peer, request)
        if request.digest is None:
            return Message(deltas=lacking)
        self._mark_peer_contacted(peer)
        own = self.build_digest_message()
        return own if own.digest == request.digest else Message(versions=self.versions_by_owner())

    def handle_response(self, peer: str, response: Message) -> Message | None:
        """Apply a peer's gossip response and return the next request, if any."""
        lacking = self._merge_message(peer, response)
        return (
            None if response.versions is None else Message(None, self.versions_by_owner(), lacking)
        )

    def _merge_message(self, peer: str, message: Message) -> list[Delta]:
        """Apply a message's deltas; return those that *peer* lacks, if it sent its versions."""
        for delta in message.deltas:
            if self._is_applicable(delta):
                self._apply_delta(delta)
        if message.versions is None:
            if message.digest == self.build_digest_message().digest:
                self._acked[peer] = self._own.version
            return []
        seen = self._acked[peer] = message.versions.get(self.node, ZERO_VERSION)
        if seen > self._own.version:
            # From an earlier run, perhaps with a fast clock. Randomise to keep epochs unique.
            self._epoch = max(self._epoch, seen.epoch + self._random.randrange(1, 1 << 32))
            self._apply_local_writes({}, self._own.collected)
        return self._deltas_since_versions(
            (id for id in self._owners if id != peer), message.versions
        )

    def _deltas_since_versions(
        self, owners: Iterable[str], known: Mapping[str, Revision]
    ) -> list[Delta]:
        found = []
        size = 0
        for owner in owners:
            records, has = self._owners[owner], known.get(owner, ZERO_VERSION)
            if has >= records.version:
                continue
            follows = has.epoch == records.version.epoch and has.number >= records.collected
            after = has.number if follows else 0
            rows = records.rows_newer_than(after)
            found.append(Delta(owner, records.version, after, records.collected, rows))
            size += sum(len(row.key) + len(row.value or b"") for row in rows)
            if size >= MAX_MESSAGE_BYTES:
                break
        return found

    def _is_applicable(self, delta: Delta) -> bool:
        """Return whether *delta* is newer than the replica and leaves no gap."""
        if delta.owner == self.node or delta.owner not in self.members.ids:
            return False
        has = self._owners[delta.owner].version if delta.owner in self._owners else ZERO_VERSION
        begins = Revision(delta.version.epoch, delta.after) if delta.after else ZERO_VERSION
        return begins <= has < delta.version

    def _apply_delta(self, delta: Delta) -> None:
        owner = delta.owner
        records = self._owners.setdefault(owner, _OwnerRecords())
        rows = {row.key: row for row in sorted(delta.rows, key=lambda row: row.number)}
        removed = [] if delta.after else [key for key in records.rows if key not in rows]
        changes: dict[str, bytes | None] = {}
        for key in (*removed, *rows):
            old, new = records.rows.get(key), rows.get(key)
            value = None if new is None else new.value
            if new != old and (value is not None or (old is not None and old.value is not None)):
                changes[key] = value
            records.replace_or_drop_row(key, new)
        for key in [key for key, number in records.tombstones.items() if number <= delta.collected]:
            records.replace_or_drop_row(key, None)
        self._unpushed.setdefault(owner, records.version)
        self._digest ^= _hash_owner_version(owner, records.version) ^ _hash_owner_version(
            owner, delta.version
        )
        records.version, records.collected = delta.version, delta.collected
        self._changed(owner, changes)


def _record_size_bytes(key: str, value: bytes | None) -> int:
    return 0 if value is None else len(key) + len(value)


def _hash_owner_version(owner: str, version: Revision) -> int:
    """Return one node's contribution to the gossip digest: a hash of its id and version."""
    if version == ZERO_VERSION:
        return 0
    text = f"{owner} {version.epoch} {version.number}"
    return int.from_bytes(blake2b(text.encode(), digest_size=16).digest())
