"""Finds out whether a compaction has hidden a deletion from a watch.

A compaction at revision N also drops the deletions of N, but Debian 12's etcd still serves a watch
that continues at N, with neither those events nor an error. That hits a resumed watch, and an open
one that has fallen behind. Nothing else is lost silently, so the number of keys reveals it.
"""

from __future__ import annotations

import enum
from typing import Final

from novacron.cluster.state.errors import (
    StateCompactedError,
    StateUnavailableError,
    StateUnknownError,
)
from novacron.cluster.state.etcd.connection import JsonObject
from novacron.cluster.state.etcd.member import Member
from novacron.pacing import stalls

READ_SECONDS: Final = 10.0
"""The read has a connection of its own, which may be dead while the watch's is alive."""
_FUTURE: Final = "future revision"


class Verdict(enum.Enum):
    COMPLETE = enum.auto()
    LOST = enum.auto()
    UNDECIDED = enum.auto()


class DeletionCheck:
    """Follows the responses to a watch of the range *keys* that began after revision *after*."""

    def __init__(self, member: Member, keys: JsonObject, after: int) -> None:
        self._member = member
        self._keys = keys
        self._after = after
        self._first_count: int | None = None
        self._growth = 0
        self._sent_at = after
        """etcd's revision when it made the latest response."""
        self._intact_before = 0
        """Responses made before this revision came from a history that no compaction had cut."""
        self.reached = after

    def add(self, response: JsonObject) -> None:
        self._sent_at = int(response["header"]["revision"])
        events = response.get("events", ())
        for event in events:
            if event.get("type") == "DELETE":
                self._growth -= 1
            elif int(event["kv"]["version"]) == 1:
                self._growth += 1
        # Advance on progress notifications, so that a resumed watch skips compacted revisions.
        number = int(events[-1]["kv"]["mod_revision"]) if events else self._sent_at
        self.reached = max(self.reached, number)

    async def count_first_keys(self) -> Verdict:
        """Count the keys at the watch's start, which a lagging member may not have reached yet."""
        if self._first_count is None:
            try:
                self._first_count = await self._count(self._after)
            except StateCompactedError as exc:
                return Verdict.UNDECIDED if _FUTURE in exc.why else Verdict.LOST
        return Verdict.COMPLETE

    async def check(self, delivered: int, *, is_quiet: bool) -> Verdict:
        """Judge the responses after revision *delivered*; *is_quiet* if no more are coming."""
        # So one read covers a whole backlog, and a busy node makes fewer of them.
        if not is_quiet and self._sent_at < self._intact_before:
            return Verdict.COMPLETE
        verdict = await self.count_first_keys()
        if self._first_count is None:
            return verdict
        if await self._has_history_from(delivered):
            return Verdict.COMPLETE
        expected = self._first_count + self._growth
        if self.reached == delivered:
            return Verdict.LOST if await self._count(0) < expected else Verdict.COMPLETE
        try:
            is_complete = await self._count(self.reached) == expected
        except StateCompactedError:
            if not is_quiet:
                return Verdict.UNDECIDED
            # A key that was created since would make up for a deleted one.
            newer = {"min_create_revision": str(self.reached + 1), "keys_only": True, "limit": "1"}
            found = await self._read({**self._keys, **newer})
            is_complete = int(found.get("count", 0)) == expected and not found.get("kvs")
        return Verdict.COMPLETE if is_complete else Verdict.LOST

    async def _has_history_from(self, revision: int) -> bool:
        request = {"key": self._keys["key"], "revision": str(revision), "count_only": True}
        try:
            found = await self._read(request)
        except StateCompactedError:
            return False
        self._intact_before = int(found["header"]["revision"])
        return True

    async def _count(self, revision: int) -> int:
        """Count the keys at *revision*, or now if it is 0. Raises StateCompactedError."""
        found = await self._read({**self._keys, "revision": str(revision), "count_only": True})
        return int(found.get("count", 0))

    async def _read(self, request: JsonObject) -> JsonObject:
        try:
            with stalls.move_on_after(READ_SECONDS):
                return await self._member.ask("kv/range", {**request, "serializable": True})
        except StateUnknownError as exc:
            # A read changes nothing, so the watch can resume on any member.
            raise StateUnavailableError(self._member.name, why=exc.why) from exc
        raise StateUnavailableError(self._member.name, why=f"no response in {READ_SECONDS:g} s")
