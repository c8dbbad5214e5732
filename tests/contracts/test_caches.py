"""The cache contract on every engine."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import pytest
import trio

from bench.servers.redis import RedisServer
from novacron.cache.memory import MemoryCache
from tests.cache.redis_nodes import Node, age_server, new_prefix
from tests.contracts.check_cache import CASES, ROOM, TTL, Case, Pass
from tests.waiting import DEADLINE

Opener = Callable[[RedisServer], AbstractAsyncContextManager[tuple[MemoryCache, Pass]]]


@asynccontextmanager
async def memory(server: RedisServer) -> AsyncIterator[tuple[MemoryCache, Pass]]:
    now = 1000.0

    async def later(seconds: float) -> None:
        nonlocal now
        await trio.lowlevel.checkpoint()
        now += seconds

    yield MemoryCache(max_bytes=ROOM, ttl=TTL, clock=lambda: now), later


@asynccontextmanager
async def redis(server: RedisServer) -> AsyncIterator[tuple[MemoryCache, Pass]]:
    # As long as any entry of the cases: the bound is tested elsewhere.
    node = Node(new_prefix(), server.port, max_staleness=3600)

    async def later(seconds: float) -> None:
        node.lifetimes.shift += seconds
        age_server(server, seconds)

    async with node.connected() as cache:
        yield cache, later


@asynccontextmanager
async def redis_away(server: RedisServer) -> AsyncIterator[tuple[MemoryCache, Pass]]:
    """What serves while Redis does not."""
    node = Node(new_prefix(), server.port, max_staleness=3600)

    async def later(seconds: float) -> None:
        await trio.lowlevel.checkpoint()
        node.lifetimes.shift += seconds

    yield node.cache, later


ENGINES: dict[str, Opener] = {"memory": memory, "redis": redis, "redis_away": redis_away}


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
@pytest.mark.parametrize("engine", ENGINES)
async def test_a_cache(engine: str, case: Case, redis_server: RedisServer) -> None:
    with trio.fail_after(DEADLINE):
        async with ENGINES[engine](redis_server) as (cache, later):
            await case(cache, later)
