"""What every :class:`novacron.cluster.state.store.StateStore` must do. Each case gets a store, and the
beginning of keys that nobody else uses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, cast

import pytest
import trio

from novacron.cluster.state.errors import StateCompactedError, StateInvalidError
from novacron.cluster.state.store import (
    MAX_CHANGES,
    MAX_VALUE_BYTES,
    Change,
    Delete,
    Expect,
    Put,
    Revision,
    StateStore,
    Watch,
)

Case = Callable[[StateStore, str], Awaitable[None]]


async def what_is_put_is_there(store: StateStore, at: str) -> None:
    assert await store.get(f"{at}a") is None
    revision = await store.put(f"{at}a", b"one")
    for reads in ("linearizable", "eventual"):
        entry = await store.get(f"{at}a", cast(Any, reads))
        assert entry is not None
        assert tuple(entry) == (f"{at}a", b"one", revision)
    later = await store.put(f"{at}a", bytes(range(256)))
    assert later > revision
    entry = await store.get(f"{at}a")
    assert entry is not None
    assert (entry.value, entry.revision) == (bytes(range(256)), later)
    await store.put(f"{at}a", b"")
    assert (await store.get(f"{at}a"))[1] == b""  # type: ignore[index]


async def what_is_deleted_is_gone(store: StateStore, at: str) -> None:
    await store.put(f"{at}a", b"one")
    await store.delete(f"{at}a")
    assert await store.get(f"{at}a") is None
    await store.delete(f"{at}a")


async def a_commit_is_made_whole_or_not_at_all(store: StateStore, at: str) -> None:
    first = await store.commit([Expect(f"{at}a", None)], [Put(f"{at}a", b"1"), Put(f"{at}b", b"1")])
    assert first is not None
    assert await store.commit([Expect(f"{at}a", None)], [Put(f"{at}b", b"2")]) is None
    entry = await store.get(f"{at}b")
    assert entry is not None
    assert (entry.value, entry.revision) == (b"1", first)
    both = [Expect(f"{at}a", first), Expect(f"{at}b", first)]
    second = await store.commit(both, [Delete(f"{at}a"), Put(f"{at}b", b"3")])
    assert second is not None
    assert second > first
    assert await store.commit(both, [Delete(f"{at}b")]) is None
    assert [(e.key, e.value) for e in (await store.list(at)).entries] == [(f"{at}b", b"3")]


async def a_revision_of_another_epoch_is_expected_in_vain(store: StateStore, at: str) -> None:
    revision = await store.put(f"{at}a", b"one")
    earlier = revision._replace(epoch=revision.epoch - 1)
    assert await store.commit([Expect(f"{at}a", earlier)], [Put(f"{at}a", b"two")]) is None


async def of_those_who_swap_at_once_one_wins_each_time(store: StateStore, at: str) -> None:
    key = f"{at}count"
    await store.put(key, b"0")

    async def count() -> None:
        for _ in range(5):
            while True:
                entry = await store.get(key)
                assert entry is not None
                value = str(int(entry.value) + 1).encode()
                if await store.commit([Expect(key, entry.revision)], [Put(key, value)]):
                    break

    async with trio.open_nursery() as nursery:
        for _ in range(4):
            nursery.start_soon(count)
    entry = await store.get(key)
    assert entry is not None
    assert entry.value == b"20"


async def a_list_has_all_of_a_prefix_in_order(store: StateStore, at: str) -> None:
    names = [f"{at}{number:04}" for number in range(1100)]
    for start in range(0, len(names), MAX_CHANGES):
        await store.commit([], [Put(name, b"v") for name in names[start : start + MAX_CHANGES]])
    await store.put(f"{at[:-1]}~behind", b"v")
    listing = await store.list(at)
    assert [entry.key for entry in listing.entries] == names
    assert [entry.key for entry in (await store.list(f"{at}0007")).entries] == [f"{at}0007"]
    assert (await store.list(f"{at}none")).entries == ()


async def a_watch_misses_nothing_from_where_it_begins(store: StateStore, at: str) -> None:
    await store.put(f"{at}a", b"before")
    begin = (await store.list(at)).revision
    await store.put(f"{at}a", b"1")
    async with store.watch(at, begin) as watch:
        await store.commit([], [Put(f"{at}a", b"2"), Put(f"{at}b", b"2")])
        await store.put(f"{at[:-1]}~other", b"not of this prefix")
        await store.delete(f"{at}a")
        seen = await _changes(watch, 4)
        assert [(change.key[-1], change.value) for change in seen] == [
            ("a", b"1"),
            ("a", b"2"),
            ("b", b"2"),
            ("a", None),
        ]
        assert [c.revision for c in seen] == sorted(c.revision for c in seen)
        assert seen[1].revision == seen[2].revision
        position = watch.position
    last = await store.put(f"{at}c", b"3")
    async with store.watch(at, position) as watch:
        assert await _changes(watch, 1) == [Change(f"{at}c", b"3", last)]


async def a_watch_waits_for_what_comes(store: StateStore, at: str) -> None:
    begin = (await store.list(at)).revision
    seen: list[Change] = []

    async def look() -> None:
        async with store.watch(at, begin) as watch:
            while len(seen) < 20:
                seen.extend(await watch.next())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(look)
        for number in range(20):
            await store.put(f"{at}k", str(number).encode())
    assert [change.value for change in seen] == [str(number).encode() for number in range(20)]


async def a_watch_that_is_given_up_goes_on(store: StateStore, at: str) -> None:
    begin = (await store.list(at)).revision
    async with store.watch(at, begin) as watch:
        with trio.move_on_after(0.05) as scope:
            await watch.next()
        assert scope.cancelled_caught
        await store.put(f"{at}a", b"1")
        (change,) = await _changes(watch, 1)
        assert change.value == b"1"


async def a_watch_from_another_epoch_says_so(store: StateStore, at: str) -> None:
    now = (await store.list(at)).revision
    async with store.watch(at, Revision(now.epoch - 1, now.number)) as watch:
        with pytest.raises(StateCompactedError):
            await watch.next()


async def what_no_engine_takes_is_refused(store: StateStore, at: str) -> None:
    for key in ("", "two words", "ü", "k" * 513, "new\nline"):
        with pytest.raises(StateInvalidError):
            await store.put(key, b"")
    with pytest.raises(StateInvalidError, match="bytes"):
        await store.put(f"{at}a", bytes(MAX_VALUE_BYTES + 1))
    with pytest.raises(StateInvalidError, match="duplicate key"):
        await store.commit([], [Put(f"{at}a", b""), Delete(f"{at}a")])
    with pytest.raises(StateInvalidError, match="the limit"):
        await store.commit([], [Put(f"{at}{n}", b"") for n in range(MAX_CHANGES + 1)])
    assert (await store.list(at)).entries == ()


async def the_largest_is_taken(store: StateStore, at: str) -> None:
    await store.put(f"{at}a", bytes(MAX_VALUE_BYTES))
    await store.put(f"{at}b", bytes(MAX_VALUE_BYTES))
    await store.put(f"{at}c", bytes(MAX_VALUE_BYTES))
    assert [len(e.value) for e in (await store.list(at)).entries] == [MAX_VALUE_BYTES] * 3


async def _changes(watch: Watch, count: int) -> list[Change]:
    found: list[Change] = []
    while len(found) < count:
        found += await watch.next()
    return found


CASES: list[Case] = [
    what_is_put_is_there,
    what_is_deleted_is_gone,
    a_commit_is_made_whole_or_not_at_all,
    a_revision_of_another_epoch_is_expected_in_vain,
    of_those_who_swap_at_once_one_wins_each_time,
    a_list_has_all_of_a_prefix_in_order,
    a_watch_misses_nothing_from_where_it_begins,
    a_watch_waits_for_what_comes,
    a_watch_that_is_given_up_goes_on,
    a_watch_from_another_epoch_says_so,
    what_no_engine_takes_is_refused,
    the_largest_is_taken,
]
