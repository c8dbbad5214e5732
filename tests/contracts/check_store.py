"""What every :class:`novacron.database.store.Store` must do. Each case gets an empty store that
has one table, ``item (id, name unique, size >= 0)``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest
import trio

from novacron.database.store import (
    DatabaseConflictError,
    DatabaseInvalidError,
    DatabaseLimitError,
    DatabaseMisuseError,
    DatabaseUnavailableError,
    Store,
)

Case = Callable[[Store], Awaitable[None]]

TABLE = (
    "CREATE TABLE item (id BIGINT PRIMARY KEY, name TEXT NOT NULL UNIQUE,"
    " size BIGINT NOT NULL CHECK (size >= 0))"
)
INSERT = "INSERT INTO item (id, name, size) VALUES (:id, :name, :size)"


def item(number: int, size: int = 0) -> dict[str, int | str]:
    return {"id": number, "name": f"item {number}", "size": size}


async def count(store: Store) -> int:
    row = await store.fetch_one("SELECT count(*) FROM item")
    assert row is not None
    return int(row[0])


async def what_is_written_is_read(store: Store) -> None:
    assert await store.execute(INSERT, item(1, 5)) == 1
    assert await store.fetch_all("SELECT id, name, size FROM item") == [(1, "item 1", 5)]
    assert await store.fetch_one("SELECT size FROM item WHERE id = :id", {"id": 1}) == (5,)
    assert await store.fetch_one("SELECT size FROM item WHERE id = :id", {"id": 2}) is None
    assert await store.execute("UPDATE item SET size = 6 WHERE id = :id", {"id": 2}) == 0


async def every_value_type_survives(store: Store) -> None:
    await store.execute(
        "CREATE TABLE kinds (i BIGINT, f DOUBLE PRECISION, t TEXT, n TEXT)",
    )
    values = {"i": 2**63 - 1, "f": 0.1, "t": "snow ☃ and 'quotes'; --", "n": None}
    await store.execute("INSERT INTO kinds VALUES (:i, :f, :t, :n)", values)
    assert await store.fetch_one("SELECT i, f, t, n FROM kinds") == tuple(values.values())


async def writers_take_turns_and_lose_nothing(store: Store) -> None:
    await store.execute(INSERT, item(1))

    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(store.execute, "UPDATE item SET size = size + 1 WHERE id = 1")
    assert await store.fetch_one("SELECT size FROM item") == (20,)


async def a_duplicate_is_a_conflict(store: Store) -> None:
    await store.execute(INSERT, item(1))
    with pytest.raises(DatabaseConflictError):
        await store.execute(INSERT, item(1))


async def a_value_out_of_range_is_invalid(store: Store) -> None:
    with pytest.raises(DatabaseInvalidError):
        await store.execute(INSERT, item(1, size=-1))
    with pytest.raises(DatabaseInvalidError):
        await store.execute(INSERT, item(1, size=2**70))
    assert await count(store) == 0


async def a_bad_statement_is_invalid(store: Store) -> None:
    with pytest.raises(DatabaseInvalidError):
        await store.execute("INSERT INTO nowhere VALUES (1)")
    with pytest.raises(DatabaseInvalidError):
        await store.fetch_all("SELEKT 1")
    with pytest.raises(DatabaseInvalidError):
        await store.fetch_all("SELECT id FROM item WHERE id = :id", {"other": 1})


async def no_error_repeats_a_parameter(store: Store) -> None:
    secret = "hunter2-hunter2"
    await store.execute(INSERT, {"id": 1, "name": secret, "size": 0})
    for parameters in (
        {"id": 2, "name": secret, "size": 0},
        {"id": 2, "name": secret, "size": -1},
        {"id": secret, "name": None, "size": 0},
    ):
        with pytest.raises((DatabaseConflictError, DatabaseInvalidError)) as caught:
            await store.execute(INSERT, parameters)
        assert secret not in str(caught.value)


async def reads_are_bounded(store: Store) -> None:
    for number in range(11):
        await store.execute(INSERT, item(number))
    assert len(await store.fetch_all("SELECT id FROM item", limit=11)) == 11
    with pytest.raises(DatabaseLimitError):
        await store.fetch_all("SELECT id FROM item", limit=10)


async def a_read_cannot_write(store: Store) -> None:
    with pytest.raises(DatabaseInvalidError):
        await store.fetch_all(INSERT + " RETURNING id", item(1))
    assert await count(store) == 0


async def a_stray_begin_is_refused_and_leaves_no_transaction(store: Store) -> None:
    with pytest.raises(DatabaseMisuseError):
        await store.execute("BEGIN")
    await store.execute(INSERT, item(1))
    assert await count(store) == 1


async def a_sound_store_passes_its_own_check(store: Store) -> None:
    assert await store.check() == []


async def what_happens_is_counted(store: Store) -> None:
    before = store.statistics()
    await store.execute(INSERT, item(1))
    await count(store)
    with pytest.raises(DatabaseConflictError):
        await store.execute(INSERT, item(1))
    after = store.statistics()
    assert after.writes == before.writes + 1
    assert after.reads == before.reads + 1
    assert after.errors == before.errors + 1
    assert after.waiting == 0
    assert after.connections >= 1


async def a_closed_store_refuses_everything(store: Store) -> None:
    await store.close()
    await store.close()
    with pytest.raises(DatabaseUnavailableError):
        await store.fetch_one("SELECT 1")
    with pytest.raises(DatabaseUnavailableError):
        await store.execute(INSERT, item(1))
    assert store.statistics().connections == 0


CASES: tuple[Case, ...] = (
    what_is_written_is_read,
    every_value_type_survives,
    writers_take_turns_and_lose_nothing,
    a_duplicate_is_a_conflict,
    a_value_out_of_range_is_invalid,
    a_bad_statement_is_invalid,
    no_error_repeats_a_parameter,
    reads_are_bounded,
    a_read_cannot_write,
    a_stray_begin_is_refused_and_leaves_no_transaction,
    a_sound_store_passes_its_own_check,
    what_happens_is_counted,
    a_closed_store_refuses_everything,
)
