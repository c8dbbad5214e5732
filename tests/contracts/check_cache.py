"""What every engine of the cache must do. Each case gets an empty cache with
room for 64 KiB of memory, a time to live of 60 s, and a function that lets time pass.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, cast

import pytest
import trio
import trio.testing

from novacron.cache.errors import CacheInvalidError, CacheLimitError
from novacron.cache.memory import MemoryCache
from tests.cache.values import put

Pass = Callable[[float], Awaitable[None]]
Case = Callable[[MemoryCache, Pass], Awaitable[None]]

ROOM = 64 * 1024
TTL = 60.0


class Loader:
    """Counts its runs; waits until it is let go."""

    def __init__(self, value: bytes = b"loaded", failure: Exception | None = None) -> None:
        self.value = value
        self.failure = failure
        self.runs = 0
        self.began = trio.Event()
        self.go = trio.Event()

    async def __call__(self) -> bytes:
        self.runs += 1
        self.began.set()
        await self.go.wait()
        if self.failure is not None:
            raise self.failure
        return self.value


async def what_is_set_is_got(cache: MemoryCache, later: Pass) -> None:
    assert await cache.get("key") is None
    await put(cache, "key", b"value")
    await put(cache, "empty", b"")
    await put(cache, "schlüssel ☃", bytes(range(256)))
    assert await cache.get("key") == b"value"
    assert await cache.get("empty") == b""
    assert await cache.get("schlüssel ☃") == bytes(range(256))
    await put(cache, "key", b"other")
    assert await cache.get("key") == b"other"


async def delete_says_whether_there_was_one(cache: MemoryCache, later: Pass) -> None:
    await put(cache, "key", b"value")
    assert await cache.delete("key")
    assert not await cache.delete("key")
    assert await cache.get("key") is None


async def an_entry_lives_as_long_as_its_writer_says(cache: MemoryCache, later: Pass) -> None:
    await put(cache, "short", b"1", ttl=TTL / 2)
    await put(cache, "usual", b"2")
    await put(cache, "long", b"3", ttl=3600.0)
    await later(TTL / 4)
    assert await cache.get("short") == b"1"
    await later(TTL / 4)
    assert await cache.get("short") is None
    assert not await cache.delete("short")
    assert await cache.get("usual") == b"2"
    await later(TTL)
    assert await cache.get("usual") is None
    assert await cache.get("long") == b"3"


async def setting_again_starts_the_time_anew(cache: MemoryCache, later: Pass) -> None:
    await put(cache, "key", b"1", ttl=100.0)
    await later(60.0)
    await put(cache, "key", b"2", ttl=100.0)
    await later(60.0)
    assert await cache.get("key") == b"2"


async def the_room_is_never_exceeded(cache: MemoryCache, later: Pass) -> None:
    for number in range(150):
        await put(cache, f"key {number}", b"x" * (number * 23 % 2000))
        assert await cache.get(f"key {number}") is not None
        figures = cache.statistics()
        assert figures["bytes"] <= figures["max_bytes"]
    figures = cache.statistics()
    assert figures["evictions"] + figures["entries"] == 150
    assert cache.get_nowait("key 149") is not None


async def what_was_used_last_stays(cache: MemoryCache, later: Pass) -> None:
    await put(cache, "used", b"x" * 1000)
    assert await cache.get("used") is not None
    for number in range(60):
        await put(cache, f"filler {number}", b"x" * 1000)
        assert await cache.get(f"filler {number}") is not None
        assert cache.get_nowait("used") is not None
    assert cache.get_nowait("filler 0") is None


async def keys_count_too(cache: MemoryCache, later: Pass) -> None:
    await put(cache, "k" * 10_000, b"")
    assert await cache.get("k" * 10_000) == b""
    assert cache.statistics()["bytes"] > 10_000
    with pytest.raises(CacheLimitError):
        await put(cache, "k" * ROOM, b"")


async def what_is_larger_than_the_room_is_refused(cache: MemoryCache, later: Pass) -> None:
    await put(cache, "other", b"stays")
    await put(cache, "key", b"small")
    with pytest.raises(CacheLimitError) as caught:
        await put(cache, "key", b"x" * ROOM)
    assert caught.value.key == "cache.max_bytes"
    assert str(ROOM) in str(caught.value)
    assert await cache.get("key") is None, "the old value is wrong now"
    assert await cache.get("other") == b"stays"
    assert cache.statistics()["oversize"] == 1


async def what_cannot_be_kept_is_refused(cache: MemoryCache, later: Pass) -> None:
    for key, value, ttl in (
        ("key", "text", None),
        ("key", None, None),
        (b"key", b"value", None),
        ("key", b"value", 0.0),
        ("key", b"value", -1.0),
        ("key", b"value", float("nan")),
    ):
        loader = Loader(cast(bytes, value))
        loader.go.set()
        with pytest.raises(CacheInvalidError):
            await cache.get_or_load(cast(str, key), loader, ttl=ttl)
    assert cache.statistics()["entries"] == 0


async def one_loader_runs_for_all_who_ask(cache: MemoryCache, later: Pass) -> None:
    loader = Loader()
    got: list[bytes] = []

    async def ask() -> None:
        got.append(await cache.get_or_load("key", loader))

    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(ask)
        await loader.began.wait()
        await trio.testing.wait_all_tasks_blocked()
        assert loader.runs == 1
        loader.go.set()
    assert got == [b"loaded"] * 100
    assert await cache.get_or_load("key", loader) == b"loaded"
    assert loader.runs == 1
    assert cache.statistics()["loads"] == 1


async def loaders_of_different_keys_do_not_wait_for_each_other(
    cache: MemoryCache, later: Pass
) -> None:
    slow, quick = Loader(), Loader()
    quick.go.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cache.get_or_load, "slow", slow)
        await slow.began.wait()
        assert await cache.get_or_load("quick", quick) == b"loaded"
        slow.go.set()


async def a_loaders_failure_reaches_all_who_wait_and_is_not_kept(
    cache: MemoryCache, later: Pass
) -> None:
    loader = Loader(failure=KeyError("nothing there"))
    failed: list[KeyError] = []

    async def ask() -> None:
        try:
            await cache.get_or_load("key", loader)
        except KeyError as error:
            failed.append(error)

    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(ask)
        await loader.began.wait()
        await trio.testing.wait_all_tasks_blocked()
        loader.go.set()
    assert len(failed) == 10
    assert loader.runs == 1
    assert cache.statistics()["load_failures"] == 1
    loader.failure = None
    assert await cache.get_or_load("key", loader) == b"loaded"


async def a_waiting_caller_takes_over_when_the_loading_one_is_cancelled(
    cache: MemoryCache, later: Pass
) -> None:
    first, second = Loader(b"first"), Loader(b"second")
    got: list[bytes] = []

    async def ask() -> None:
        got.append(await cache.get_or_load("key", second))

    async with trio.open_nursery() as nursery:
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as doomed:
                doomed.start_soon(cache.get_or_load, "key", first)
                await first.began.wait()
                for _ in range(10):
                    nursery.start_soon(ask)
                await trio.testing.wait_all_tasks_blocked()
                scope.cancel()
        await second.began.wait()
        await trio.testing.wait_all_tasks_blocked()
        assert second.runs == 1
        second.go.set()
    assert got == [b"second"] * 10


async def a_waiting_caller_that_is_cancelled_leaves_alone(cache: MemoryCache, later: Pass) -> None:
    loader = Loader()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cache.get_or_load, "key", loader)
        await loader.began.wait()
        with trio.CancelScope() as scope:
            scope.cancel()
            await cache.get_or_load("key", loader)
        assert scope.cancelled_caught
        loader.go.set()
    assert await cache.get("key") == b"loaded"


async def a_change_during_a_load_wins_over_what_it_returns(cache: MemoryCache, later: Pass) -> None:
    async def replace() -> None:
        await put(cache, "key", b"newer")

    async def delete() -> None:
        await cache.delete("key")

    changes: list[tuple[Callable[[], Awaitable[Any]], bytes | None]] = [
        (replace, b"newer"),
        (delete, None),
    ]
    for change, left in changes:
        await delete()
        loader = Loader(b"older")
        got: list[bytes] = []

        async def ask(loader: Loader = loader, got: list[bytes] = got) -> None:
            got.append(await cache.get_or_load("key", loader))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            nursery.start_soon(ask)
            await loader.began.wait()
            await trio.testing.wait_all_tasks_blocked()
            await change()
            loader.go.set()
        assert got == [b"older", b"older"]
        assert await cache.get("key") == left


async def who_asks_after_a_delete_gets_a_new_load(cache: MemoryCache, later: Pass) -> None:
    old, new = Loader(b"old"), Loader(b"new")
    new.go.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cache.get_or_load, "key", old)
        await old.began.wait()
        await cache.delete("key")
        assert await cache.get_or_load("key", new) == b"new"
        old.go.set()
    assert await cache.get("key") == b"new"


async def hits_and_misses_are_counted(cache: MemoryCache, later: Pass) -> None:
    assert cache.statistics()["hit_rate"] == 0.0
    await put(cache, "key", b"value", ttl=5.0)
    for _ in range(3):
        await cache.get("key")
    await later(6.0)
    await cache.get("key")
    await cache.delete("key")
    figures = cache.statistics()
    assert (figures["hits"], figures["misses"], figures["sets"], figures["deletes"]) == (3, 2, 1, 0)
    assert figures["hit_rate"] == 0.6
    assert figures["entries"] == 0


CASES: tuple[Case, ...] = (
    what_is_set_is_got,
    delete_says_whether_there_was_one,
    an_entry_lives_as_long_as_its_writer_says,
    setting_again_starts_the_time_anew,
    the_room_is_never_exceeded,
    what_was_used_last_stays,
    keys_count_too,
    what_is_larger_than_the_room_is_refused,
    what_cannot_be_kept_is_refused,
    one_loader_runs_for_all_who_ask,
    loaders_of_different_keys_do_not_wait_for_each_other,
    a_loaders_failure_reaches_all_who_wait_and_is_not_kept,
    a_waiting_caller_takes_over_when_the_loading_one_is_cancelled,
    a_waiting_caller_that_is_cancelled_leaves_alone,
    a_change_during_a_load_wins_over_what_it_returns,
    who_asks_after_a_delete_gets_a_new_load,
    hits_and_misses_are_counted,
)
