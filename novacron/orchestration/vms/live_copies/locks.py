"""A lock for each VM, which exists only while it is held."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

import trio


class VmLocks:
    def __init__(self) -> None:
        self._locks: dict[str, trio.Lock] = {}

    @contextlib.asynccontextmanager
    async def locked(self, id: str) -> AsyncIterator[None]:
        while (lock := self._locks.get(id)) is not None:
            async with lock:
                pass
        lock = self._locks[id] = trio.Lock()
        lock.acquire_nowait()
        try:
            yield
        finally:
            del self._locks[id]
            lock.release()
