"""Lets the nodes that list the same keys share the pages, as all do after a power cut.

Reading a page from etcd and encoding it costs ten times as much as asking etcd whether it has
changed. Every use of a cached page asks, so a listing stays linearizable.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol, runtime_checkable

import trio
from cachetools import TTLCache

from novacron.cluster.state.admission import QUEUE_SHARE, overloaded_error
from novacron.cluster.state.engine import Page, StateEngine
from novacron.cluster.state.messages import (
    count_fitting,
    encode_message_body,
    encode_state_entry,
    join_message_bodies,
)
from novacron.cluster.state.store import MAX_KEY_BYTES, Entry, Revision
from novacron.record import Record
from novacron.units import MIB

MAX_CACHED_BYTES: Final = 64 * MIB
"""The records of 10,000 VMs take about a third of it."""
KEEP_SECONDS: Final = 60.0
"""After a page's last use."""


@runtime_checkable
class RangeChecker(Protocol):
    async def confirm_range(
        self, first: str, last: str, count: int, newest: Revision, at: Revision | None
    ) -> Revision | None:
        """Return *at*, or else the current revision, if the keys are then as they were read.

        They are if *count* keys lie from *first* to *last*, and the revision *newest* of the one
        that had changed last is still the highest. Otherwise return None.
        """


class _CachedPage(Record):
    body: bytes
    """A message with the entries alone."""
    last: str
    size: int
    """The number of entries."""
    newest: Revision


class PageCache:
    """Keeps the pages that are not the last of their listing, so a small state needs none."""

    def __init__(self) -> None:
        self._pages: TTLCache[tuple[str, str], _CachedPage] = TTLCache(
            MAX_CACHED_BYTES, KEEP_SECONDS, trio.current_time, lambda page: len(page.body)
        )
        self._reading = trio.Lock()

    def expire(self) -> None:
        self._pages.expire()

    async def read(
        self, engine: StateEngine, prefix: str, after: str, at: Revision | None
    ) -> bytes:
        """Return the response with a page of a linearizable listing. Raises StateError."""
        known = self._pages.get((prefix, after))
        if response := await self._confirm(engine, prefix, after, at, known):
            return response
        if not after:  # Most listings end with their first page, and need not wait.
            return await self._read_and_keep(engine, prefix, after, at)
        await self._wait_for_turn()
        try:
            found = self._pages.get((prefix, after))
            if found is not known:
                response = await self._confirm(engine, prefix, after, at, found)
            return response or await self._read_and_keep(engine, prefix, after, at)
        finally:
            self._reading.release()

    async def _wait_for_turn(self) -> None:
        """Read one page at a time: leases share the event loop, and wait for the CPU time of each."""
        left = trio.current_effective_deadline() - trio.current_time()
        with trio.move_on_after(max(0.0, QUEUE_SHARE * left)):
            await self._reading.acquire()
            return
        raise overloaded_error()

    async def _confirm(
        self,
        engine: StateEngine,
        prefix: str,
        after: str,
        at: Revision | None,
        page: _CachedPage | None,
    ) -> bytes | None:
        if page is None or not isinstance(engine, RangeChecker):
            return None
        first = f"{after}\0" if after else prefix
        revision = await engine.confirm_range(first, page.last, page.size, page.newest, at)
        if revision is None:
            return None
        self._pages[prefix, after] = page
        return _with_position(page.body, revision, more=True)

    async def _read_and_keep(
        self, engine: StateEngine, prefix: str, after: str, at: Revision | None
    ) -> bytes:
        page = await engine.page(prefix, after, at, eventual=False)
        if page is None:
            return encode_page(None)
        entries, body, more = _encode_fitting(page)
        if more and isinstance(engine, RangeChecker) and len(prefix + after) <= 2 * MAX_KEY_BYTES:
            newest = max(entry.revision for entry in entries)
            self._pages[prefix, after] = _CachedPage(body, entries[-1].key, len(entries), newest)
        return _with_position(body, page.revision, more=more)


def encode_page(page: Page | None) -> bytes:
    """Return the response with as much of *page* as fits; None means that it was compacted."""
    if page is None:
        return encode_message_body({"entries": None})
    _, body, more = _encode_fitting(page)
    return _with_position(body, page.revision, more=more)


def _encode_fitting(page: Page) -> tuple[Sequence[Entry], bytes, bool]:
    entries = page.entries[: count_fitting(page.entries)]
    body = encode_message_body({"entries": [encode_state_entry(entry) for entry in entries]})
    return entries, body, page.more or len(entries) < len(page.entries)


def _with_position(body: bytes, revision: Revision, *, more: bool) -> bytes:
    return join_message_bodies(
        body, encode_message_body({"revision": list(revision), "more": more})
    )
