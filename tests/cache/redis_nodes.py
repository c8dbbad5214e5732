"""Caches on a private Redis, as several nodes of one cluster would have them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from typing import Any

import trio

from bench.servers.redis import RedisServer
from novacron.cache.redis import RedisCache
from novacron.config.schema import CacheSettings
from novacron.pacing import clock

_prefixes = count(1)


def new_prefix() -> str:
    """For one test: nothing in the server begins with it."""
    return f"test{next(_prefixes)}-[*]:"


class Clock:
    """What entries in memory live by; :attr:`shift` seconds ahead of the real one."""

    def __init__(self) -> None:
        self.shift = 0.0

    def __call__(self) -> float:
        return clock.boot() + self.shift


class Node:
    """One cache, and whom it tells of changes: :attr:`others`, at once, as long as there are any."""

    def __init__(
        self,
        prefix: str,
        port: int,
        *,
        max_bytes: int = 64 * 1024,
        ttl: float = 60.0,
        **redis: Any,
    ) -> None:
        self.lifetimes = Clock()
        self.others: list[Node] = []
        self.prefix = prefix
        redis = {
            "address": f"127.0.0.1:{port}",
            "tls": "off",
            "max_staleness": 60,
            "timeout": 20,
            "connect_timeout": 20,
            **redis,
        }
        self.cache = RedisCache(
            CacheSettings.model_validate({"max_bytes": max_bytes, "ttl": ttl, "redis": redis}),
            clock=self.lifetimes,
            on_delete=self._tell,
        )
        self.client = self.cache.client

    def _tell(self, key: str | None) -> None:
        for other in self.others:
            other.cache.forget(key)

    async def start(self, nursery: trio.Nursery) -> None:
        """Connect; the node lives in *nursery*."""
        await nursery.start(self.cache.run, self.prefix)

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[RedisCache]:
        async with trio.open_nursery() as nursery:
            await self.start(nursery)
            yield self.cache
            nursery.cancel_scope.cancel()

    async def wait_usable(self, usable: bool = True) -> None:
        while self.client.usable is not usable:
            await trio.sleep(0.005)


def introduce(*nodes: Node) -> None:
    """From now on each hears what the others change."""
    for node in nodes:
        node.others = [other for other in nodes if other is not node]


def age_server(server: RedisServer, seconds: float) -> None:
    """Have every key in the server end that much sooner."""
    names = server.command("KEYS", "*")
    assert isinstance(names, list)
    for name in names:
        assert isinstance(name, bytes)
        left = server.command("PTTL", name)
        assert isinstance(left, int)
        if left >= 0:
            server.command("PEXPIRE", name, left - round(seconds * 1000))


async def deadline(seconds: float = 300.0) -> None:
    """For a test's own nursery, which ends it with the test."""
    with trio.fail_after(seconds):
        await trio.sleep_forever()
