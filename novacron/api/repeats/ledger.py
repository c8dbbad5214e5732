"""Where the records of keys are: in the cluster state, or in a standalone node's own records."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Protocol

import trio

from novacron.api.repeats.records import live_record, shard_of
from novacron.cluster.state.store import Delete, Entry, Expect, Put, Revision
from novacron.database import host_records
from novacron.pacing import clock

if TYPE_CHECKING:
    from novacron.cluster.state.store import StateStore

TIMEOUT_SECONDS: Final = 8.0
"""Outlasts an election, and leaves most of a request's time to its operation."""
_KIND: Final = "idempotency-key"


class Ledger(Protocol):
    """Each method raises NovaCronError if the store is unavailable."""

    async def shard(self, name: str, *, fresh: bool) -> Sequence[Entry]:
        """Return the entries of the shard of *name*. Unless *fresh*, they may be outdated."""

    async def get(self, name: str) -> Entry | None: ...

    async def commit(
        self, expected: Sequence[Expect], changes: Sequence[Put | Delete]
    ) -> Revision | None:
        """Apply *changes* durably if the entries are as *expected*; otherwise return None."""


class SharedLedger:
    def __init__(self, store: StateStore) -> None:
        self._store = store

    async def shard(self, name: str, *, fresh: bool) -> Sequence[Entry]:
        listing = await self._store.list(
            shard_of(name), "linearizable" if fresh else "eventual", within=TIMEOUT_SECONDS
        )
        return listing.entries

    async def get(self, name: str) -> Entry | None:
        return await self._store.get(name, within=TIMEOUT_SECONDS)

    async def commit(
        self, expected: Sequence[Expect], changes: Sequence[Put | Delete]
    ) -> Revision | None:
        return await self._store.commit(expected, changes, within=TIMEOUT_SECONDS)


class LocalLedger:
    """Using the cluster state would start it, and make a standalone node a cluster for good."""

    def __init__(self, records: host_records.HostRecords) -> None:
        self.records = records
        self._shards: dict[str, dict[str, Entry]] = {}
        self._number = 0
        self._lock = trio.Lock()
        self._is_loaded = False

    async def load(self) -> None:
        """Read the records once, and delete the expired ones."""
        if self._is_loaded:
            return
        async with self._lock:
            if not self._is_loaded:
                stored = await self.records.load(_KIND)
                self._shards = await trio.to_thread.run_sync(_live_shards, stored)
                live = {name for shard in self._shards.values() for name in shard}
                if expired := await self.records.ids(_KIND) - live:
                    await self.records.apply(*(host_records.Remove(_KIND, id) for id in expired))
            self._is_loaded = True

    def find(self, name: str) -> Entry | None:
        return self._shards.get(shard_of(name), {}).get(name)

    async def shard(self, name: str, *, fresh: bool) -> Sequence[Entry]:
        return tuple(self._shards.get(shard_of(name), {}).values())

    async def get(self, name: str) -> Entry | None:
        return self.find(name)

    async def commit(
        self, expected: Sequence[Expect], changes: Sequence[Put | Delete]
    ) -> Revision | None:
        async with self._lock:
            for name, wanted in expected:
                entry = self.find(name)
                if (entry.revision if entry else None) != wanted:
                    return None
            # What is stored must also be known here.
            with trio.CancelScope(shield=True):
                await self.records.apply(*map(_as_host_change, changes))
            self._number += 1
            revision = Revision(0, self._number)
            for change in changes:
                shard = self._shards.setdefault(shard_of(change.key), {})
                if isinstance(change, Put):
                    shard[change.key] = Entry(change.key, change.value, revision)
                else:
                    del shard[change.key]
            return revision


def _as_host_change(change: Put | Delete) -> host_records.Change:
    if isinstance(change, Delete):
        return host_records.Remove(_KIND, change.key)
    body = json.dumps({"name": change.key, "record": change.value.decode()})
    return host_records.Put(_KIND, change.key, None, body)


def _live_shards(bodies: Sequence[str]) -> dict[str, dict[str, Entry]]:
    shards: dict[str, dict[str, Entry]] = {}
    now = clock.wall()
    for body in bodies:
        try:
            stored = json.loads(body)
            name, value = stored["name"], stored["record"].encode()
        except (ValueError, KeyError, TypeError):
            continue
        if live_record(value, now):
            shards.setdefault(shard_of(name), {})[name] = Entry(name, value, Revision(0, 0))
    return shards
