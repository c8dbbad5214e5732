"""The cache in this process's memory.

Any entry may be evicted at any time. Values enter only through a loader, so the caller can always
recreate them. They are bytes, so that one node can read what another wrote.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Awaitable, Callable
from typing import ClassVar

import trio
from cachetools import TLRUCache

from novacron.cache.errors import CacheInvalidError, CacheLimitError
from novacron.observe import Counter, Gauge
from novacron.pacing import clock

Loader = Callable[[], Awaitable[bytes]]
Listener = Callable[[str | None], None]
"""Is called with a key that has changed, or with None if any key may have. Must not raise."""
Entry = tuple[bytes, float, int]
"""The value, its expiry, and the bytes that it counts against the limit."""

ENTRY_OVERHEAD_BYTES = 560
"""Object headers, tuple, dictionary slots and up to two heap items. Rounded up from 515 bytes of
RSS per entry, measured on CPython 3.11 with 300,000 small entries overwritten twice."""

HITS = Counter("novacron_cache_hits_total", "Reads that found a value.", ("engine",))
MISSES = Counter("novacron_cache_misses_total", "Reads that found no value.", ("engine",))
EVICTIONS = Counter(
    "novacron_cache_evictions_total",
    "Entries evicted before expiry because the cache was full.",
    ("engine",),
)
LOADS = Counter("novacron_cache_loads_total", "Loaders that were run.", ("engine",))
BYTES = Gauge(
    "novacron_cache_bytes", "Bytes that the entries count against the size limit.", ("engine",)
)

ENGINE = "memory"


class _Entries(TLRUCache[str, Entry]):
    """An LRU cache with per-entry expiry that counts its evictions."""

    def __init__(self, max_bytes: int, clock: Callable[[], float]) -> None:
        super().__init__(
            maxsize=max_bytes,
            ttu=lambda _key, entry, _now: entry[1],
            timer=clock,
            getsizeof=lambda entry: entry[2],
        )
        self.evictions = 0

    def popitem(self) -> tuple[str, Entry]:
        """Evict the least recently used entry, and count the eviction."""
        self.evictions += 1
        EVICTIONS.inc(ENGINE)
        return super().popitem()


class Load:
    """A running load of one key, which other callers of that key wait for ("single flight")."""

    def __init__(self, until: float) -> None:
        self.until = until
        """For a caller that arrives after this time, the result is too stale."""
        self.done = trio.Event()
        self.value: bytes | None = None
        self.failure: Exception | None = None


class MemoryCache:
    """A cache of at most *max_bytes*, for one thread; its ``get`` and ``delete`` do not checkpoint.

    Args:
      ttl: default lifetime of a value in seconds, counted from the start of its loader.
      max_ttl: upper limit of every lifetime.
      on_delete: called with each key that was deleted here.
    """

    engine: ClassVar[str] = ENGINE

    def __init__(
        self,
        *,
        max_bytes: int,
        ttl: float,
        max_ttl: float = math.inf,
        clock: Callable[[], float] = clock.monotonic,
        on_delete: Listener = lambda key: None,
    ) -> None:
        self._max_bytes = max_bytes
        self._ttl = ttl
        self._max_ttl = max_ttl
        self._clock = clock
        self._on_delete = on_delete
        self._entries = _Entries(max_bytes, clock)
        self._loads: dict[str, Load] = {}
        """The running loads whose key has not changed since they began."""
        self._listeners: list[Listener] = []
        self._hits = self._misses = 0
        self._counts = dict.fromkeys(("sets", "deletes", "loads", "load_failures", "oversize"), 0)

    def get_nowait(self, key: str) -> bytes | None:
        """Return the cached value if it is in this process's memory."""
        try:
            value = self._entries[key][0]
        except KeyError:
            self._misses += 1
            MISSES.inc(ENGINE)
            return None
        self._hits += 1
        HITS.inc(ENGINE)
        return value

    async def get(self, key: str) -> bytes | None:
        """Return the cached value, or None if it is missing or expired."""
        return self.get_nowait(key)

    async def delete(self, key: str) -> bool:
        """Invalidate *key* on all nodes. Returns whether there was a value."""
        existed = self.forget(key)
        self._counts["deletes"] += existed
        self._on_delete(key)
        return existed

    async def get_or_load(self, key: str, loader: Loader, *, ttl: float | None = None) -> bytes:
        """Return the cached value, or load it with *loader* and cache it for *ttl* seconds.

        One loader runs for a key at a time; other callers get its value or its exception, and one
        takes over if it is cancelled. If the key is deleted meanwhile, the result goes only to the
        callers that already wait, and is not cached.

        Raises CacheLimitError if the value exceeds the cache, CacheInvalidError for a bad argument.
        """
        await trio.lowlevel.checkpoint()
        while (value := self.get_nowait(key)) is None:
            load = self._loads.get(key)
            if load is None:
                return await self._load_once_for_all_waiters(
                    key, loader, self._ttl if ttl is None else ttl
                )
            requested_at = self._clock()
            await load.done.wait()
            # Only now is the expiry known: the load may have found a value that was about to expire.
            fresh = requested_at < load.until
            if fresh and load.failure is not None:
                raise load.failure
            if fresh and load.value is not None:
                return load.value
        return value

    def watch(self, listener: Listener) -> None:
        """Call *listener* for each key that is deleted, here or on another node."""
        self._listeners.append(listener)

    def forget(self, key: str | None) -> bool:
        """Drop *key*, or all keys for None, from local memory; return whether any was there."""
        for listener in self._listeners:
            listener(key)
        if key is not None:
            self._loads.pop(key, None)
            return self._entries.pop(key, None) is not None
        self._loads.clear()
        # Not entries.clear(): some releases drop one entry after the other as if evicted.
        old, self._entries = self._entries, _Entries(self._max_bytes, self._clock)
        self._entries.evictions = old.evictions
        BYTES.set(0, ENGINE)
        return bool(old)

    def statistics(self) -> dict[str, float]:
        """Return the cache's hit rate, operation counts and size."""
        self._entries.expire()
        hits, misses = self._hits, self._misses
        return {
            "hit_rate": round(hits / max(1, hits + misses), 4),
            "hits": hits,
            "misses": misses,
            **self._counts,
            "evictions": self._entries.evictions,
            "entries": len(self._entries),
            "bytes": int(self._entries.currsize),
            "max_bytes": self._max_bytes,
        }

    async def _load_once_for_all_waiters(self, key: str, loader: Loader, ttl: float) -> bytes:
        """Load a missing cache value, sharing the result with concurrent callers of *key*."""
        _require_valid_entry(isinstance(key, str) and ttl > 0)
        load = self._loads[key] = Load(self._clock() + self._max_ttl)
        try:
            load.value = await self._run_loader_and_store(
                key, loader, min(ttl, self._max_ttl), load
            )
            return load.value
        except Exception as error:
            self._counts["load_failures"] += 1
            load.failure = error
            raise
        finally:
            if self._loads.get(key) is load:
                del self._loads[key]
            load.done.set()

    async def _run_loader_and_store(
        self, key: str, loader: Loader, ttl: float, load: Load
    ) -> bytes:
        self._counts["loads"] += 1
        LOADS.inc(self.engine)
        until = self._clock() + ttl
        value = await loader()
        _require_valid_entry(isinstance(value, bytes))
        if self._loads.get(key) is load and not self._store_entry(key, value, until):
            raise CacheLimitError(
                "a value is too large for the cache",
                why=f"the value and its key exceed the cache size of {self._max_bytes} bytes",
                remedy="raise the limit",
                key="cache.max_bytes",
            )
        return value

    def _store_entry(self, key: str, value: bytes, until: float) -> bool:
        """Store an entry in memory; return False if it is too large for the cache."""
        # Characters may take up to four bytes each in memory.
        size = (
            len(value) + (len(key) if key.isascii() else sys.getsizeof(key)) + ENTRY_OVERHEAD_BYTES
        )
        if size > self._max_bytes:
            self._counts["oversize"] += 1
            return False
        self._counts["sets"] += 1
        self._entries[key] = value, until, size
        BYTES.set(self._entries.currsize, ENGINE)
        return True


def _require_valid_entry(valid: bool) -> None:
    """Raise CacheInvalidError unless *valid*, the check of a cache key, value or TTL."""
    if not valid:
        raise CacheInvalidError(
            "invalid cache entry",
            why="keys must be strings, values bytes, and TTLs positive",
            remedy="this is a defect in NovaCron; report it with this message",
        )
