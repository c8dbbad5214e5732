"""Worker that takes one sample of the cache benchmark, with JSON on standard input and output."""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, cast

import trio
import trio.lowlevel

from bench.harness import percentile
from novacron.cache import Cache
from novacron.cache.memory import MemoryCache
from novacron.config.schema import CacheSettings
from novacron.network import Network
from novacron.security import Security

_WARM_UP_SHARE = 0.2
_HITS_PER_BATCH = 1000
"""Hits between clock reads; reading the clock costs as much as one hit."""
_VALUE = b"x" * 64
KEY_COUNT = 400_000
MAX_STALENESS_SECONDS = 3600.0
"""Long enough that no key expires during the benchmark."""


def build_cache(request: dict[str, Any]) -> Cache:
    security = SimpleNamespace(certificates=SimpleNamespace(cluster_hashes=lambda: ("0" * 64,)))
    settings = {"engine": request["engine"]}
    if request["engine"] == "redis":
        settings["redis"] = {
            "address": request["address"],
            "tls": "off",
            "prefix": request["prefix"],
            # Client and server share this host's CPUs; a load spike is not an outage.
            "timeout": 5.0,
            "connect_timeout": 60.0,
            "max_staleness": MAX_STALENESS_SECONDS,
        }
    alone = SimpleNamespace(
        nodes=lambda: [{}],
        register_handler=lambda method, handler: None,
        remove_handler=lambda method: None,
    )
    return Cache(
        cast(Security, security), CacheSettings.model_validate(settings), cast(Network, alone)
    )


@asynccontextmanager
async def open_cache(request: dict[str, Any]) -> AsyncIterator[MemoryCache]:
    cache = build_cache(request)
    async with trio.open_nursery() as nursery:
        await cache.initialize(nursery)
        try:
            yield cache.store
        finally:
            await cache.shutdown()
            nursery.cancel_scope.cancel()


async def _load() -> bytes:
    return _VALUE


async def measure_memory_hits(request: dict[str, Any]) -> dict[str, float]:
    async with open_cache(request) as cache:
        await cache.get_or_load("key", _load)
        began, hits, seconds = time.perf_counter(), 0, request["seconds"]
        while time.perf_counter() - began < seconds:
            if request["work"] == "get":
                for _ in range(_HITS_PER_BATCH):
                    await cache.get("key")
            else:
                for _ in range(_HITS_PER_BATCH):
                    cache.get_nowait("key")
            hits += _HITS_PER_BATCH
        return {"rate": hits / (time.perf_counter() - began)}


async def measure_operation(
    operation: Callable[[int], Awaitable[object]], tasks: int, seconds: float
) -> dict[str, float]:
    """Measure the rate and latency of *operation* in *tasks* tasks, with a new key per call."""
    begin = time.perf_counter() + seconds * _WARM_UP_SHARE
    end = begin + seconds  # extended on a slow host until one call is measured
    latencies: list[float] = []

    async def repeat(number: int) -> None:
        while (started := time.perf_counter()) < end or not latencies:
            await operation(number % KEY_COUNT)
            number += tasks
            if started >= begin:
                latencies.append(time.perf_counter() - started)

    async with trio.open_nursery() as nursery:
        for number in range(tasks):
            nursery.start_soon(repeat, number)
    return {
        "rate": len(latencies) / max(seconds, time.perf_counter() - begin),
        "p50_us": percentile(latencies, 0.5) * 1e6,
        "p99_us": percentile(latencies, 0.99) * 1e6,
    }


async def measure_redis_hits(request: dict[str, Any]) -> dict[str, float]:
    """Measure reads of values that are in Redis but not yet in memory."""
    async with open_cache(request) as cache:

        async def read(number: int) -> None:
            if await cache.get(f"key:{number}") is None:
                raise AssertionError(f"key:{number} not found")

        return await measure_operation(read, request["tasks"], request["seconds"])


async def measure_redis_writes(request: dict[str, Any]) -> dict[str, float]:
    """Measure cache misses, each of which claims its key in Redis, loads and stores the value."""
    run = os.getpid()
    async with open_cache(request) as cache:

        async def write(number: int) -> None:
            await cache.get_or_load(f"written:{run}:{number}", _load)

        return await measure_operation(write, request["tasks"], request["seconds"])


async def measure_driver(request: dict[str, Any]) -> dict[str, float]:
    """Measure Redis reads or writes with bare coredis, as a baseline."""
    from coredis import Redis

    host, _, port = request["address"].rpartition(":")
    async with Redis(host=host, port=int(port)) as redis:

        async def read(number: int) -> None:
            if await redis.get(f"{request['prefix']}2:key:{number}") is None:
                raise AssertionError(f"key:{number} not found")

        async def write(number: int) -> None:
            await redis.set(f"{request['prefix']}plain:{number % 1000}", _VALUE, px=300_000)

        operation = read if request["work"] == "read" else write
        return await measure_operation(operation, request["tasks"], request["seconds"])


_SUBJECTS: dict[str, Callable[[dict[str, Any]], Awaitable[dict[str, float]]]] = {
    "memory_hits": measure_memory_hits,
    "redis_hits": measure_redis_hits,
    "redis_writes": measure_redis_writes,
    "driver": measure_driver,
}

if __name__ == "__main__":
    wanted = json.load(sys.stdin)
    print(json.dumps(trio.run(_SUBJECTS[wanted["subject"]], wanted)))
