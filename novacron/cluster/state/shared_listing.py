"""One read from etcd answers many nodes that poll the same keys.

Without it, a voter that falls behind never catches up: each late poll is repeated, and in full.
"""

from __future__ import annotations

import math
from typing import Final

import trio

from novacron.cluster.state.engine import Page, StateEngine
from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import Revision

SPACING_SECONDS: Final = 0.05
"""Between the beginnings of two reads. A request after a longer pause waits for nothing."""
SLOW_SPACING_SECONDS: Final = 0.25
"""The same while the earlier read has not ended: a change of leader can leave it hanging."""
_BEFORE_ALL_ENTRIES: Final = Revision(0, 1)
"""For etcd, number 0 would mean no limit."""


class _Batch:
    def __init__(self, engine: StateEngine, unchanged: Revision | None) -> None:
        self.engine = engine
        self.unchanged = unchanged
        """No request wants a later entry. Encoding the entries is most of what a read costs."""
        self.page: Page | None = None
        self.ended = trio.Event()

    def include(self, unchanged: Revision | None) -> None:
        if self.unchanged and (unchanged is None or unchanged.number > self.unchanged.number):
            self.unchanged = unchanged


class SharedListing:
    """Lists *prefix* linearizably: a request shares only a read that begins after its arrival."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self._open: _Batch | None = None
        self._read_at = -math.inf
        self._last: _Batch | None = None

    async def first_page(self, engine: StateEngine, unchanged: Revision | None) -> Page | None:
        """Return what :meth:`StateEngine.page` would. Raises StateError."""
        page = await self._join_or_read(engine, unchanged)
        if page is None or unchanged is None:
            return page
        if page.more:
            return await engine.page(self.prefix, "", None, eventual=False, unchanged=unchanged)
        return page._replace(entries=tuple(e for e in page.entries if e.revision <= unchanged))

    async def revision(self, engine: StateEngine) -> Revision | None:
        """Return the state's revision, as a leader confirms it. Raises StateError."""
        page = await self._join_or_read(engine, _BEFORE_ALL_ENTRIES)
        return None if page is None else page.revision

    async def _join_or_read(self, engine: StateEngine, unchanged: Revision | None) -> Page | None:
        if (batch := self._open) is not None and batch.engine is engine:
            batch.include(unchanged)
            await batch.ended.wait()
            if batch.page is None:
                raise StateUnavailableError(engine.name, why="a shared read failed")
            return batch.page
        batch = self._open = _Batch(engine, unchanged)
        try:
            try:
                await trio.sleep_until(self._read_at + SPACING_SECONDS)
                if self._last is not None:
                    with trio.move_on_at(self._read_at + SLOW_SPACING_SECONDS):
                        await self._last.ended.wait()
            finally:
                if self._open is batch:
                    self._open = None
            self._last, self._read_at = batch, trio.current_time()
            batch.page = await engine.page(
                self.prefix, "", None, eventual=False, unchanged=batch.unchanged
            )
            return batch.page
        finally:
            batch.ended.set()
