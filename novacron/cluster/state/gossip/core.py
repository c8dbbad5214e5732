"""One node's copy of what all nodes say of themselves, and what it tells whom. No clock, no I/O.

Each record has one writer, its owner, which numbers its changes. So there are no conflicts, and one version says
all that a node has of an owner. A delta is taken whole or not at all: a copy is always what the owner had at some
moment. Messages may be lost, repeated or late.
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

EVERY: Final = 1.0
"""Seconds between two rounds of digests."""
GATHER: Final = 0.05
"""Seconds after a push for which news is gathered."""
RANDOM_PARTNERS: Final = 2
OWNER_FANOUT: Final = 16
"""Nodes to which an owner pushes a change. Where these are all, nobody passes it on."""
FANOUT: Final = 3
"""Nodes to which a change is passed on. That misses one node in seventeen, which the digests find."""
QUOTA_BYTES: Final = 8 * MIB
"""The limit for one owner's keys and values: every node holds them in memory."""
MESSAGE_BYTES: Final = MIB
"""Past these a message takes no further delta; the rest comes with the next round."""
MOST_TOMBSTONES: Final = 1000
"""Kept for a node that is away. Past these it gets all records anew when it is back."""
NOTHING: Final = Revision(0, 0)

Changes = Mapping[str, bytes | None]
"""By key; None: deleted."""


class Row(Record):
    key: str
    value: bytes | None
    """None: a tombstone."""
    number: int


class Delta(Record):
    """An owner's changes after a given number of the same epoch."""

    owner: str
    version: Revision
    after: int
    """0: these are all of its records."""
    collected: int
    """Tombstones up to this number are gone."""
    rows: Sequence[Row]


class Message(Record):
    """An exchange is: the digest; if that differs, the other's versions; versions and deltas; deltas. A push is
    deltas alone."""

    digest: bytes | None = None
    versions: Mapping[str, Revision] | None = None
    deltas: Sequence[Delta] = ()


class Members:
    """The ids of all nodes, to look up and to draw from."""

    def __init__(self, ids: Iterable[str]) -> None:
        self.ids = frozenset(ids)
        self.ordered = sorted(self.ids)


class _Records:
    """The records of one owner."""

    __slots__ = ("collected", "rows", "size", "tombstones", "version")

    def __init__(self) -> None:
        self.version = NOTHING
        self.collected = 0
        self.rows: dict[str, Row] = {}
        """In the order of their numbers, so that a delta costs its own size."""
        self.tombstones: dict[str, int] = {}
        self.size = 0
        """Bytes of the keys and values."""

    def set(self, key: str, row: Row | None) -> None:
        if (old := self.rows.pop(key, None)) is not None:
            self.size -= _size(key, old.value)
            self.tombstones.pop(key, None)
        if row is not None:
            self.rows[key] = row
            self.size += _size(key, row.value)
            if row.value is None:
                self.tombstones[key] = row.number

    def after(self, number: int) -> list[Row]:
        newer = takewhile(lambda row: row.number > number, reversed(self.rows.values()))
        return list(newer)[::-1]


class Replica:
    """
    Args:
      epoch: Of this run of the node: its records replace those of the runs before. No two runs may have the same.
      changed: Is told the owner and its changes, whenever the copy changes.
    """

    def __init__(
        self, node: str, epoch: int, random: Random, changed: Callable[[str, Changes], None]
    ) -> None:
        self.node = node
        self.members = Members([node])
        self._epoch = epoch
        self._random = random
        self._changed = changed
        self._own = _Records()
        self._owners = {node: self._own}
        self._digest = 0
        self._news: dict[str, Revision] = {}
        """Owners whose changes are yet to be pushed, and their versions before these."""
        self._met: dict[str, None] = {}
        """The one longest unseen first."""
        self._seen: dict[str, Revision] = {}
        """How much of this node's records each other node has."""

    def versions(self) -> dict[str, Revision]:
        return {id: one.version for id, one in self._owners.items() if one.version != NOTHING}

    def rows(self, owner: str) -> Collection[Row]:
        return self._owners[owner].rows.values() if owner in self._owners else ()

    def set_members(self, members: Members) -> None:
        """Forget the records of all others, and take none of them any more. This node has to be a member."""
        self.members = members
        for owner in self._owners.keys() - members.ids:
            self._apply(Delta(owner, NOTHING, 0, 0, ()))
            del self._owners[owner], self._news[owner]
        self._met = {id: None for id in self._met if id in members.ids}
        self._seen = {id: seen for id, seen in self._seen.items() if id in members.ids}

    # --- This node's records -----------------------------------------------------------------------

    def write(self, changes: Changes) -> None:
        """Raises StateFullError: they would be more than the quota."""
        size, rows = self._own.size, self._own.rows
        for key, value in changes.items():
            size += _size(key, value) - (_size(key, rows[key].value) if key in rows else 0)
        if size > QUOTA_BYTES:
            raise StateFullError(
                "this node cannot tell the others more of itself",
                why=f"its records would have {size} bytes, and {QUOTA_BYTES} are the most",
                remedy="delete machines or images that are not needed",
            )
        self._advance(changes, self._own.collected)

    def collect(self) -> None:
        """Drop the tombstones that all members have seen."""
        buried = list(self._own.tombstones.values())
        if 0 < len(buried) <= MOST_TOMBSTONES:
            others = (self._seen.get(id, NOTHING) for id in self.members.ids if id != self.node)
            seen = min(others, default=self._own.version)
            buried = [number for number in buried if Revision(self._epoch, number) <= seen]
        if buried:
            self._advance({}, max(buried))

    def _advance(self, changes: Changes, collected: int) -> None:
        last = self._own.version.number
        rows = [Row(key, value, last + 1) for key, value in changes.items()]
        self._apply(Delta(self.node, Revision(self._epoch, last + 1), last, collected, rows))

    # --- Whom to tell ------------------------------------------------------------------------------

    def partners(self) -> list[str]:
        """For a round of digests: some at random, and the one longest unseen."""
        found = self._draw(RANDOM_PARTNERS)
        for id in found:
            self._meet(id)
        ids = self.members.ordered
        start = self._random.randrange(len(ids))
        turned = (ids[start - step] for step in range(len(ids)))
        unmet = (id for id in turned if id != self.node and id not in self._met)
        longest = next(unmet, None) or next(iter(self._met), None)
        if longest is not None and longest not in found:
            # Also where it does not answer, or one that is gone would have this turn for ever.
            self._meet(longest)
            found.append(longest)
        return found

    def push(self) -> tuple[list[str], Message]:
        """The changes since the last push, and their recipients."""
        news, self._news = self._news, {}
        if len(self.members.ids) <= OWNER_FANOUT + 1:
            news = {id: before for id, before in news.items() if id == self.node}
        if not news:
            return [], Message()
        fanout = OWNER_FANOUT if self.node in news else FANOUT
        return self._draw(fanout), Message(deltas=self._deltas(news, news))

    def _draw(self, count: int) -> list[str]:
        ids = self.members.ordered
        drawn = self._random.sample(ids, min(count + 1, len(ids)))
        return [id for id in drawn if id != self.node][:count]

    def _meet(self, peer: str) -> None:
        self._met.pop(peer, None)
        if peer in self.members.ids:
            self._met[peer] = None

    # --- An exchange -------------------------------------------------------------------------------

    def opening(self) -> Message:
        return Message(self._digest.to_bytes(16))

    def answer(self, peer: str, asked: Message) -> Message:
        """Take a request of *peer*."""
        lacking = self._hear(peer, asked)
        if asked.digest is None:
            return Message(deltas=lacking)
        self._meet(peer)
        own = self.opening()
        return own if own.digest == asked.digest else Message(versions=self.versions())

    def follow_up(self, peer: str, answer: Message) -> Message | None:
        """Take an answer of *peer*; the next request, if the exchange goes on."""
        lacking = self._hear(peer, answer)
        return None if answer.versions is None else Message(None, self.versions(), lacking)

    def _hear(self, peer: str, message: Message) -> list[Delta]:
        """Returns what *peer* lacks, where the message tells that."""
        for delta in message.deltas:
            if self._fits(delta):
                self._apply(delta)
        if message.versions is None:
            if message.digest == self.opening().digest:
                self._seen[peer] = self._own.version
            return []
        seen = self._seen[peer] = message.versions.get(self.node, NOTHING)
        if seen > self._own.version:
            # Of an earlier run, perhaps by a clock that was ahead. Two runs must not find the same epoch.
            self._epoch = max(self._epoch, seen.epoch + self._random.randrange(1, 1 << 32))
            self._advance({}, self._own.collected)
        return self._deltas((id for id in self._owners if id != peer), message.versions)

    def _deltas(self, owners: Iterable[str], known: Mapping[str, Revision]) -> list[Delta]:
        found = []
        size = 0
        for owner in owners:
            records, has = self._owners[owner], known.get(owner, NOTHING)
            if has >= records.version:
                continue
            follows = has.epoch == records.version.epoch and has.number >= records.collected
            after = has.number if follows else 0
            rows = records.after(after)
            found.append(Delta(owner, records.version, after, records.collected, rows))
            size += sum(len(row.key) + len(row.value or b"") for row in rows)
            if size >= MESSAGE_BYTES:
                break
        return found

    def _fits(self, delta: Delta) -> bool:
        """Whether it is news, and leaves no gap."""
        if delta.owner == self.node or delta.owner not in self.members.ids:
            return False
        has = self._owners[delta.owner].version if delta.owner in self._owners else NOTHING
        begins = Revision(delta.version.epoch, delta.after) if delta.after else NOTHING
        return begins <= has < delta.version

    def _apply(self, delta: Delta) -> None:
        owner = delta.owner
        records = self._owners.setdefault(owner, _Records())
        rows = {row.key: row for row in sorted(delta.rows, key=lambda row: row.number)}
        gone = [] if delta.after else [key for key in records.rows if key not in rows]
        changes: dict[str, bytes | None] = {}
        for key in (*gone, *rows):
            old, new = records.rows.get(key), rows.get(key)
            value = None if new is None else new.value
            if new != old and (value is not None or (old is not None and old.value is not None)):
                changes[key] = value
            records.set(key, new)
        for key in [key for key, number in records.tombstones.items() if number <= delta.collected]:
            records.set(key, None)
        self._news.setdefault(owner, records.version)
        self._digest ^= _hash(owner, records.version) ^ _hash(owner, delta.version)
        records.version, records.collected = delta.version, delta.collected
        self._changed(owner, changes)


def _size(key: str, value: bytes | None) -> int:
    return 0 if value is None else len(key) + len(value)


def _hash(owner: str, version: Revision) -> int:
    if version == NOTHING:
        return 0
    text = f"{owner} {version.epoch} {version.number}"
    return int.from_bytes(blake2b(text.encode(), digest_size=16).digest())
