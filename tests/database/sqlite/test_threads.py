"""Who may use a connection's thread, when, and what becomes of whoever waits for it."""

from __future__ import annotations

import contextlib
import gc
import threading
import time
import weakref
from collections import deque
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from novacron.database.sqlite import store as module
from novacron.database.sqlite.connection import SqliteConnection
from novacron.database.sqlite.store import SqliteStore
from novacron.database.store import (
    DatabaseInvalidError,
    DatabaseLimitError,
    DatabaseUnavailableError,
    Value,
)
from tests.clocks import slowed
from tests.database.sqlite.test_store import ENDLESS, new_store
from tests.database.sqlite.test_together import all_at_once, ids
from tests.database.support import busy_writer
from tests.waiting import DEADLINE


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[SqliteStore]:
    store = await new_store(tmp_path / "test.db")
    yield store
    await store.close()


def hanging(store: SqliteStore, connection: SqliteConnection | None = None) -> threading.Event:
    """What lets the SQL function ``hang()`` return: SQLite cannot be interrupted in it, as by a disk
    that answers nothing."""
    let_go = threading.Event()
    raw = (connection or store._writer)._raw
    assert raw is not None
    raw.create_function("hang", 0, lambda: int(let_go.wait(DEADLINE)))
    return let_go


async def test_closing_while_a_thread_empties_the_line_answers_everybody(
    store: SqliteStore,
) -> None:
    let_go = hanging(store)

    class Slow(deque[object]):
        """As if the thread went on just when the loop has seen that somebody waits."""

        def __len__(self) -> int:
            found = super().__len__()
            if found and not let_go.is_set():
                let_go.set()
                for _ in range(20):
                    if super().__len__():
                        time.sleep(0.01)
            return found

    answered: list[int] = []

    async def insert(value: str) -> None:
        with contextlib.suppress(DatabaseUnavailableError):
            await store.execute(f"INSERT INTO item (id) VALUES ({value})")
        answered.append(1)

    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(insert, "hang()")
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(insert, "2")
            await trio.testing.wait_all_tasks_blocked()
            store._writing._queue = Slow(store._writing._queue)  # type: ignore[assignment]
            await store.close()
    assert len(answered) == 2
    assert store.statistics().connections == 0


async def test_closing_twice_at_once_waits_for_a_running_statement(
    store: SqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CLOSE_GRACE_SECONDS", 5.0)
    interrupted: list[SqliteConnection] = []
    monkeypatch.setattr(SqliteConnection, "interrupt", interrupted.append)
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery, busy_writer(store):
            for _ in range(3):
                nursery.start_soon(store.close)
                await trio.testing.wait_all_tasks_blocked()
    assert interrupted == []
    assert store.statistics().connections == 0


async def test_no_thread_to_be_had_is_a_limit_and_costs_no_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "test.db").touch()
    store = SqliteStore(tmp_path / "test.db", readers=1, busy_timeout=1.0, query_timeout=10.0)

    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with trio.fail_after(DEADLINE):
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", refuse)
            for _ in range(2):
                with pytest.raises(DatabaseLimitError) as caught:
                    await store.fetch_one("SELECT 1")
                assert "TasksMax" in caught.value.remedy
                with pytest.raises(DatabaseLimitError):
                    await store.execute("VACUUM")
        assert await store.fetch_one("SELECT 1") == (1,)
        await store.close()


def test_a_store_serves_a_second_run_of_the_loop(tmp_path: Path) -> None:
    stores: list[SqliteStore] = []

    async def first() -> None:
        stores.append(await new_store(tmp_path / "test.db"))

    async def second() -> None:
        with trio.fail_after(DEADLINE):
            await stores[0].execute("INSERT INTO item (id) VALUES (1)")
            assert await ids(stores[0]) == [1]
            await stores[0].close()

    def run() -> None:
        trio.run(first)
        trio.run(second)
        done.set()

    # In a thread: who waits for an answer that never comes cannot be cancelled.
    done = threading.Event()
    threading.Thread(target=run, daemon=True).start()
    assert done.wait(DEADLINE)


# --- What a caller is told, and what is left of it -----------------------------------------------


async def test_one_that_waited_and_then_ran_too_long_is_told_so(
    store: SqliteStore, steered_clock: MockClock
) -> None:
    caught: list[str] = []
    let_go = hanging(store)

    async def endless() -> None:
        with pytest.raises(DatabaseLimitError) as error:
            await store.execute(
                f"INSERT INTO item (id) SELECT hang() + ({ENDLESS})", timeout_seconds=1.0
            )
        caught.append(str(error.value))

    with trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            with slowed(steered_clock):
                async with busy_writer(store):
                    nursery.start_soon(endless)
                    await trio.testing.wait_all_tasks_blocked()
            # SQLite looks up only when the loop has told it to stop, too.
            await trio.sleep(1.0)
            let_go.set()
    assert "timed out after 1 s" in caught[0]


async def test_the_number_of_those_that_wait_is_right_after_a_cancellation(
    store: SqliteStore,
) -> None:
    with trio.fail_after(DEADLINE):
        async with busy_writer(store), trio.open_nursery() as nursery:
            nursery.start_soon(store.execute, "INSERT INTO item (id) VALUES (1)")
            nursery.start_soon(store.execute, "VACUUM")
            await trio.testing.wait_all_tasks_blocked()
            assert module.WAITING.values[()] == 2
            nursery.cancel_scope.cancel()
    assert module.WAITING.values[()] == 0


class Raising(dict[str, Value]):
    """Parameters of which one cannot be had."""

    def __getitem__(self, name: str) -> Value:
        raise RuntimeError(name)


async def test_a_value_that_raises_of_itself_fails_for_its_owner_alone(
    store: SqliteStore,
) -> None:
    insert = "INSERT INTO item (id) VALUES (:id)"
    found = await all_at_once(
        store,
        lambda: store.execute(insert, {"id": 1}),
        lambda: store.execute(insert, Raising(id=2)),
        lambda: store.execute(insert, {"id": 3}),
    )
    assert [type(each) for each in found] == [int, RuntimeError, int]
    assert await ids(store) == [1, 3]


async def test_no_memory_for_a_statement_is_a_limit(store: SqliteStore) -> None:
    def refuse() -> int:
        raise MemoryError

    raw = store._writer._raw
    assert raw is not None
    raw.create_function("huge", 0, refuse)
    with pytest.raises(DatabaseLimitError) as caught:
        await store.execute("INSERT INTO item (id) VALUES (huge())")
    assert "SQLITE_NOMEM" in caught.value.why
    found = await all_at_once(
        store,
        lambda: store.execute("INSERT INTO item (id) VALUES (1)"),
        lambda: store.execute("INSERT INTO item (id) VALUES (huge())"),
    )
    assert [type(each) for each in found] == [int, DatabaseLimitError]


async def test_an_error_keeps_its_parameters_no_longer_than_itself(store: SqliteStore) -> None:
    class Large(dict[str, Value]):
        pass

    parameters = Large(id="not a number", text="x" * 1000)
    left = weakref.ref(parameters)
    gc.disable()
    try:
        with contextlib.suppress(DatabaseInvalidError):
            await store.execute("INSERT INTO item VALUES (:id, :text)", parameters)
        del parameters
        # The thread lets go of what it did when it takes what is next.
        await store.execute("DELETE FROM item")
        assert left() is None
    finally:
        gc.enable()


# --- What goes together does not wait for each other ---------------------------------------------


async def test_one_that_its_group_has_not_come_to_leaves_at_its_deadline(
    store: SqliteStore,
) -> None:
    let_go = hanging(store)
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            async with busy_writer(store):
                nursery.start_soon(store.execute, "INSERT INTO item (id) VALUES (hang())")
                await trio.testing.wait_all_tasks_blocked()
                for within in (0.1, 0.2):
                    nursery.start_soon(refused_in_line, store, within)
                    await trio.testing.wait_all_tasks_blocked()
            while store.statistics().waiting:
                await trio.sleep(0.01)
            let_go.set()
    assert await ids(store) == [1]


async def refused_in_line(store: SqliteStore, within: float) -> None:
    with pytest.raises(DatabaseLimitError) as caught:
        await store.execute("INSERT INTO item (id) VALUES (5)", timeout_seconds=within)
    assert "no connection" in str(caught.value)


async def test_one_that_is_slow_does_not_keep_the_answers_of_others(store: SqliteStore) -> None:
    scope = trio.CancelScope()
    done: list[int] = []

    async def insert(number: int) -> None:
        await store.execute("INSERT INTO item (id) VALUES (:id)", {"id": number})
        done.append(number)

    async def endless() -> None:
        with scope:
            await store.execute(f"INSERT INTO item (text) {ENDLESS}")

    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            async with busy_writer(store):
                nursery.start_soon(insert, 1)
                await trio.testing.wait_all_tasks_blocked()
                nursery.start_soon(endless)
                await trio.testing.wait_all_tasks_blocked()
                nursery.start_soon(insert, 2)
                await trio.testing.wait_all_tasks_blocked()
            while not done:
                await trio.sleep(0.01)
            assert done == [1], "the endless one runs by itself now"
            scope.cancel()
    assert scope.cancelled_caught
    assert await ids(store) == [1, 2]
