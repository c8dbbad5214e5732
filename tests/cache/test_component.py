"""The cache component."""

from __future__ import annotations

import typing
from typing import cast

import trio

from novacron.cache import Cache
from novacron.component import Component, HealthDepth, HealthState
from novacron.config.schema import CacheSettings
from novacron.network import Network
from novacron.security import Security
from tests.cache.networks import LoneNetwork
from tests.cache.values import put


def new_cache() -> Cache:
    settings = CacheSettings(max_bytes=4096, ttl=60.0)
    return Cache(cast(Security, None), settings, cast(Network, LoneNetwork()))


async def test_it_serves_from_start_to_stop(autojump_clock: trio.testing.MockClock) -> None:
    cache = new_cache()
    assert (await cache.health_check(HealthDepth.DEEP)).state is HealthState.UNKNOWN
    assert cache.statistics() == {}
    async with trio.open_nursery() as nursery:
        await cache.initialize(nursery)

        async def load() -> bytes:
            await trio.sleep(1)
            return b"loaded"

        await put(cache.store, "key", b"value", ttl=5.0)
        assert await cache.store.get("key") == b"value"
        assert cache.store.get_nowait("key") == b"value"
        assert await cache.store.get_or_load("other", load) == b"loaded"
        assert await cache.store.delete("key")
        assert await cache.store.delete("other")
        assert await cache.store.get("other") is None
        assert (await cache.health_check(HealthDepth.DEEP)).state is HealthState.HEALTHY
        figures = cache.statistics()
        assert figures["engine"] == "memory"
        assert figures["max_bytes"] == 4096
        assert figures["hits"] == 2
        await cache.shutdown()
    assert (await cache.health_check(HealthDepth.DEEP)).state is HealthState.UNKNOWN


async def test_it_starts_empty_again_after_a_stop() -> None:
    cache = new_cache()
    async with trio.open_nursery() as nursery:
        await cache.initialize(nursery)
        await put(cache.store, "key", b"value")
        await cache.shutdown()
        await cache.initialize(nursery)
        assert await cache.store.get("key") is None
        await cache.shutdown()
        await cache.shutdown()


def test_the_engine_can_read_the_constructor() -> None:
    hints = typing.get_type_hints(Cache.__init__)
    assert issubclass(hints["security"], Component)
    assert issubclass(hints["network"], Component)
    assert hints["settings"] is CacheSettings
