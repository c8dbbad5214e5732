"""Puts a value into a cache as its callers do."""

from __future__ import annotations

from novacron.cache.memory import MemoryCache


async def put(cache: MemoryCache, key: str, value: bytes, ttl: float | None = None) -> None:
    async def load() -> bytes:
        return value

    await cache.delete(key)
    await cache.get_or_load(key, load, ttl=ttl)
