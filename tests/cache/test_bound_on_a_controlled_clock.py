"""The bound, where the test decides how long each request and each reply is under way.

Time is Trio's mock clock, for the nodes and for the expiry of keys; all else is a real Redis.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from typing import Any

import pytest
import trio

from bench.servers.redis import RedisServer
from novacron.cache.redis import _SETTLE, RedisCache
from novacron.cache.redis_client import Words
from novacron.config.schema import CacheSettings
from tests.cache.redis_nodes import new_prefix

BOUND_SECONDS = 0.4
TIMEOUT_SECONDS = 0.15

Delays = Callable[[], tuple[float, float]]
"""Seconds that the next request takes to the server, and its reply back."""


class Cluster:
    def __init__(self, server: RedisServer, nursery: trio.Nursery) -> None:
        self._server, self._nursery = server, nursery
        self._prefix = new_prefix().encode()
        self._expiry_ms: dict[Any, int] = {}
        server.command("SCRIPT", "LOAD", _SETTLE)

    def node(self, delays: Delays = lambda: (0, 0)) -> RedisCache:
        redis = {"address": "127.0.0.1:1", "max_staleness": BOUND_SECONDS}
        cache = RedisCache(CacheSettings.model_validate({"redis": redis}), clock=trio.current_time)
        cache._prefix = self._prefix

        async def ask(*commands: Words) -> list[Any] | None:
            there, back = delays()
            replies: list[Any] = []
            answered = trio.Event()

            async def travel() -> None:  # goes on after its caller timed out
                await trio.sleep(there)
                replies.extend(map(self._execute, commands))
                await trio.sleep(back)
                answered.set()

            self._nursery.start_soon(travel)
            with trio.move_on_after(TIMEOUT_SECONDS):
                await answered.wait()
                return replies
            return None

        cache.client.execute = ask  # type: ignore[method-assign]
        return cache

    def _execute(self, words: Words) -> Any:
        now_ms = math.floor(trio.current_time() * 1000)
        for name in [name for name, end in self._expiry_ms.items() if end < now_ms]:
            self._server.command("UNLINK", name)
            del self._expiry_ms[name]
        match words:
            case (b"PTTL", name) if self._server.command("EXISTS", name):
                return self._expiry_ms[name] - now_ms
            case (b"SET", name, claim, b"NX", b"GET", b"PX", int(lifetime_ms)):
                before = self._server.command("SET", name, claim, "NX", "GET")
                if before is None:
                    self._expiry_ms[name] = now_ms + lifetime_ms
                return before
        return self._server.command(*words)


def loader(seconds: float = 0.0) -> Callable[[], Any]:
    """Its value is the time at which it began."""

    async def load() -> bytes:
        began = trio.current_time()
        await trio.sleep(seconds)
        return repr(began).encode()

    return load


def then_at_once(*first: tuple[float, float]) -> Delays:
    delays = iter(first)
    return lambda: next(delays, (0, 0))


async def test_a_caller_that_joins_a_slow_read_gets_no_value_that_expired_before_it_asked(
    redis_server: RedisServer, autojump_clock: object
) -> None:
    async with trio.open_nursery() as nursery:
        cluster = Cluster(redis_server, nursery)
        old = await cluster.node().get_or_load("key", loader())
        node = cluster.node(then_at_once((0, 0.14)))
        await trio.sleep_until(0.39)
        assert await cluster.node().get("key") == old
        nursery.start_soon(node.get_or_load, "key", loader())
        await trio.sleep_until(0.514)
        assert float(await node.get_or_load("key", loader())) >= 0.514


async def test_a_claim_that_arrives_after_the_loader_began_does_not_prolong_its_value(
    redis_server: RedisServer, autojump_clock: object
) -> None:
    async with trio.open_nursery() as nursery:
        cluster = Cluster(redis_server, nursery)
        late = cluster.node(then_at_once((0.3, 0)))
        began = float(await late.get_or_load("key", loader(0.2)))
        await trio.sleep_until(began + BOUND_SECONDS + 0.01)
        assert await cluster.node().get("key") is None


@pytest.mark.parametrize("seed", range(3))
async def test_no_delay_makes_a_value_older_than_the_bound(
    redis_server: RedisServer, autojump_clock: object, seed: int
) -> None:
    chance = random.Random(seed)
    ages: list[float] = []

    def delay() -> float:
        return (
            chance.choice([0.001, 0.001, 0.001, TIMEOUT_SECONDS, BOUND_SECONDS]) * chance.random()
        )

    async def read(cache: RedisCache) -> None:
        while trio.current_time() < 20:
            await trio.sleep(chance.random() / 5)
            asked, value = trio.current_time(), None
            match chance.randrange(20):
                case 0:
                    await cache.delete("key")
                case 1 | 2 | 3 | 4:
                    value = await cache.get("key")
                case _:
                    seconds = chance.choice([0, BOUND_SECONDS * 1.5 * chance.random()])
                    value = await cache.get_or_load("key", loader(seconds))
            if value is not None:
                ages.append(asked - float(value))

    async with trio.open_nursery() as nursery:
        cluster = Cluster(redis_server, nursery)
        for cache in [cluster.node(lambda: (delay(), delay())) for _ in range(3)] * 3:
            nursery.start_soon(read, cache)
    assert BOUND_SECONDS / 2 < max(ages) <= BOUND_SECONDS
