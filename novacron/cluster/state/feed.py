"""One watch of a voter, shared by all its clients, so that it reads each change only once."""

from __future__ import annotations

import contextlib
from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

import trio

from novacron.cluster.state.engine import EngineWatch, StateEngine
from novacron.cluster.state.store import Change, Revision
from novacron.errors import NovaCronError
from novacron.units import MIB

MAX_BATCH_CHANGES: Final = 400
MAX_RETAINED_BYTES: Final = 4 * MIB
"""A client that is further behind gets a watch of its own, until it has caught up."""
IDLE_SECONDS: Final = 30.0


class ChangeFeed:
    """The recent changes that *watch* of *engine* has found after the revision *position*."""

    def __init__(self, engine: StateEngine, watch: EngineWatch, position: Revision) -> None:
        self._engine = engine
        self._watch = watch
        self._begin = self._position = position
        self._changes: list[Change] = []
        self._size_bytes = 0
        self._waiting: dict[trio.Event, tuple[str, ...]] = {}
        """The polls, each with the prefixes of the changes that must not wake it."""
        self._has_ended = False
        self._scope = trio.CancelScope(deadline=trio.current_time() + IDLE_SECONDS)

    def covers(self, engine: StateEngine, after: Revision) -> bool:
        """Return whether this feed has all changes that *engine* has made after a revision."""
        is_retained = after.epoch == self._begin.epoch and after >= self._begin
        return engine is self._engine and is_retained and not self._has_ended

    def is_current(self, engine: StateEngine, position: Revision) -> bool:
        """Return whether no other feed is needed for a watch of *engine* that is at *position*."""
        is_live = engine is self._engine and not self._has_ended
        return is_live and position.epoch <= self._begin.epoch

    def stop(self) -> None:
        self._scope.cancel()

    async def run(self) -> None:
        """Follow the watch until it fails, nobody has polled for a while, or :meth:`stop`."""
        try:
            # After a failure, each client opens a watch of its own, and so gets its own error.
            with self._scope, contextlib.suppress(NovaCronError):
                while True:
                    self._add(*await self._watch.next())
        finally:
            self._has_ended = True
            for woken in self._waiting:
                woken.set()
            with trio.CancelScope(shield=True):
                await self._watch.aclose()

    def _add(self, found: Sequence[Change], position: Revision) -> None:
        self._position = position
        self._changes += found
        self._size_bytes += sum(map(_size_bytes, found))
        while self._size_bytes > MAX_RETAINED_BYTES:
            # By halves, and by whole commits.
            self._begin = self._changes[len(self._changes) // 2].revision
            self._changes = self._since(self._begin)
            self._size_bytes = sum(map(_size_bytes, self._changes))
        for woken, batched in self._waiting.items():
            if not _may_wait(found, batched):
                woken.set()

    def _since(self, after: Revision) -> list[Change]:
        return self._changes[bisect_right(self._changes, after, key=lambda one: one.revision) :]

    async def wait(self, after: Revision, batched: tuple[str, ...]) -> None:
        """Wait for changes after a revision; those under *batched* do not end the wait.

        So they travel with the response that an idle poll gets anyway; see :class:`.Patience`.
        """
        self._scope.deadline = trio.current_time() + IDLE_SECONDS
        while self.covers(self._engine, after) and _may_wait(self._since(after), batched):
            woken = trio.Event()
            self._waiting[woken] = batched
            try:
                await woken.wait()
            finally:
                del self._waiting[woken]

    def read(self, after: Revision) -> tuple[Sequence[Change], Revision]:
        """Return the changes after a revision that it covers, and up to which they are complete."""
        return self._since(after), max(after, self._position)


def _may_wait(changes: Sequence[Change], batched: tuple[str, ...]) -> bool:
    is_few = len(changes) < MAX_BATCH_CHANGES
    return is_few and all(change.key.startswith(batched) for change in changes)


def _size_bytes(change: Change) -> int:
    return len(change.key) + len(change.value or b"")
