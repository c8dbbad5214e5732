"""What is PostgreSQL's own behind the seam: several nodes, repetition, sessions, statements."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from bench.backends.proxy import Proxy
from bench.servers.postgresql import PostgreSQL
from novacron.database.postgresql import pool as postgresql_pool
from novacron.database.postgresql.connection import MAX_PREPARED_STATEMENTS
from novacron.database.postgresql.dial import dial
from novacron.database.postgresql.session import open_session
from novacron.database.postgresql.store import PostgresqlStore
from novacron.database.postgresql.target import PgTarget
from novacron.database.store import DatabaseInvalidError, DatabaseLimitError, DatabaseTransientError
from tests.clocks import slowed
from tests.contracts.check_store import INSERT, TABLE, count, item
from tests.database.support import held_connection
from tests.servers import Cluster
from tests.waiting import DEADLINE

ADD = "UPDATE item SET size = size + 1 WHERE id = 1"


@pytest.fixture
def name(cluster: Cluster) -> str:
    return cluster.new_database()


@asynccontextmanager
async def open_store(target: PgTarget) -> AsyncIterator[PostgresqlStore]:
    store = PostgresqlStore(target)
    store.pool.adopt(await dial(target))
    # Not in a nursery around the block: its exceptions would come out in a group.
    trio.lowlevel.spawn_system_task(store.supervise)
    try:
        yield store
    finally:
        await store.close()


@asynccontextmanager
async def opened(
    cluster: Cluster, name: str, *, query_timeout: float = 60.0, **changes: Any
) -> AsyncIterator[PostgresqlStore]:
    settings = cluster.settings(name=name, **changes)
    with trio.fail_after(DEADLINE):
        async with open_store(PgTarget(settings, query_timeout=query_timeout)) as store:
            yield store


# --- Several nodes ------------------------------------------------------------------------------


async def test_work_of_several_nodes_loses_nothing(cluster: Cluster, name: str) -> None:
    async with AsyncExitStack() as stack:
        stores = [
            await stack.enter_async_context(opened(cluster, name, retry_for=30.0)) for _ in range(3)
        ]
        await stores[0].execute(TABLE)
        await stores[0].execute(INSERT, item(1))
        async with trio.open_nursery() as nursery:
            for store in stores:
                for _ in range(10):
                    nursery.start_soon(store.execute, ADD)
        assert await stores[0].fetch_one("SELECT size FROM item") == (30,)


@pytest.mark.parametrize("retry_for", [0.0, 30.0])
async def test_two_nodes_cannot_both_act_on_what_the_other_has_not_done_yet(
    cluster: Cluster, name: str, retry_for: float
) -> None:
    """Write skew: each reads that nobody is there and enters. The later one fails, or is repeated."""
    enter = "INSERT INTO item SELECT :id, :name, :size {} WHERE NOT EXISTS (SELECT 1 FROM item)"
    async with opened(cluster, name, retry_for=retry_for) as one, opened(cluster, name) as other:
        await one.execute(TABLE)

        async def late() -> None:
            slow = enter.format("FROM pg_advisory_xact_lock(1)")
            if retry_for:
                assert await one.execute(slow, item(1)) == 0
            else:
                with pytest.raises(DatabaseTransientError, match="conflicts with another"):
                    await one.execute(slow, item(1))

        async with trio.open_nursery() as nursery:
            with open_session(other.target, 5.0, writable=True) as gate:
                gate.fetch("SELECT pg_advisory_lock(1)")
                nursery.start_soon(late)
                while not gate.fetch("SELECT 1 FROM pg_locks WHERE NOT granted"):
                    await trio.sleep(0.01)
                assert await other.execute(enter.format(""), item(2)) == 1
        assert await count(one) == 1


# --- Statements ---------------------------------------------------------------------------------


async def test_a_statement_that_fails_goes_on_failing_alike(cluster: Cluster, name: str) -> None:
    async with opened(cluster, name, pool_max=2) as store:
        await store.execute(TABLE)
        for _ in range(5):
            for sql in ("SELECT nothing FROM item", "SELECT id FROM nowhere WHERE id = :id"):
                with pytest.raises(DatabaseInvalidError):
                    await store.fetch_all(sql, {"id": 1})
            assert await store.fetch_all("SELECT id FROM item WHERE id = :id", {"id": 1}) == []


async def test_more_statements_than_are_kept_prepared_are_no_matter(
    cluster: Cluster, name: str
) -> None:
    async with opened(cluster, name, pool_max=2) as store:
        for _ in range(3):
            for number in range(MAX_PREPARED_STATEMENTS + 50):
                sql = f"SELECT {number} + :more"
                assert await store.fetch_one(sql, {"more": 1}) == (number + 1,)
        row = await store.fetch_one("SELECT count(*) FROM pg_prepared_statements")
        assert row is not None
        assert row[0] <= MAX_PREPARED_STATEMENTS


async def test_a_changed_table_is_no_matter_to_prepared_statements(
    cluster: Cluster, name: str
) -> None:
    async with opened(cluster, name, pool_max=2) as store:
        await store.execute(TABLE)
        await store.execute(INSERT, item(1))
        for _ in range(4):
            assert await store.fetch_all("SELECT * FROM item") == [(1, "item 1", 0)]
        await store.execute("ALTER TABLE item ADD COLUMN more BIGINT")
        for _ in range(4):
            assert await store.fetch_all("SELECT * FROM item") == [(1, "item 1", 0, None)]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT sum(n) FROM (SELECT CAST(1 AS BIGINT) AS n UNION ALL SELECT 2) AS x", 3),
        ("SELECT avg(n) FROM (SELECT CAST(1 AS BIGINT) AS n UNION ALL SELECT 2) AS x", 1.5),
        ("SELECT 1 = 1", 1),
        ("SELECT ':not' || ':this'", ":not:this"),
        ("SELECT CAST(:n AS BIGINT) + 1", 2**62 + 1),
    ],
)
async def test_values_are_those_of_the_seam(
    cluster: Cluster, name: str, sql: str, expected: object
) -> None:
    async with opened(cluster, name) as store:
        assert await store.fetch_one(sql, {"n": 2**62}) == (expected,)


async def test_bytes_survive(cluster: Cluster, name: str) -> None:
    value = bytes(range(256)) * 1000
    async with opened(cluster, name) as store:
        await store.execute("CREATE TABLE box (data BYTEA)")
        await store.execute("INSERT INTO box VALUES (:data)", {"data": value})
        assert await store.fetch_one("SELECT data FROM box") == (value,)


async def test_a_value_larger_than_the_buffers_gets_through(cluster: Cluster, name: str) -> None:
    """More than the buffers on the way hold, in both directions."""
    async with opened(cluster, name) as store:
        value = b"x" * 8_000_000
        assert await store.fetch_one("SELECT :data", {"data": value}) == (value,)


async def test_a_text_with_a_zero_byte_is_refused_and_not_cut_short(
    cluster: Cluster, name: str
) -> None:
    async with opened(cluster, name) as store:
        await store.execute(TABLE)
        with pytest.raises(DatabaseInvalidError):
            await store.execute(INSERT, {"id": 1, "name": "a\0b", "size": 0})
        assert await count(store) == 0


async def test_what_a_failed_conversion_quotes_is_not_repeated(cluster: Cluster, name: str) -> None:
    async with opened(cluster, name) as store:
        with pytest.raises(DatabaseInvalidError) as caught:
            await store.fetch_one("SELECT CAST(:x AS BIGINT)", {"x": "hunter2"})
        assert "hunter2" not in str(caught.value)


# --- Deadlines ----------------------------------------------------------------------------------


async def running(store: PostgresqlStore) -> int:
    row = await store.fetch_one(
        "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%pg_sleep%'"
        " AND pid <> pg_backend_pid()"
    )
    assert row is not None
    return int(row[0])


@asynccontextmanager
async def once_waiting(
    server: PostgreSQL, event: str, then: Callable[[], object]
) -> AsyncIterator[None]:
    """Call *then* once a statement waits for *event*: a server drops a cancellation that is early."""
    waiting = f"SELECT 1 FROM pg_stat_activity WHERE wait_event = '{event}'"

    async def watch() -> None:
        while not await trio.to_thread.run_sync(server.psql, waiting):
            pass
        then()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        yield
        nursery.cancel_scope.cancel()


async def test_a_statement_has_its_deadline_and_ends_on_the_server(
    cluster: Cluster, name: str, steered_clock: MockClock
) -> None:
    async with opened(cluster, name) as store:
        for run in (store.fetch_one, store.execute):
            with slowed(steered_clock):
                async with once_waiting(cluster.server, "PgSleep", lambda: steered_clock.jump(0.2)):
                    with pytest.raises(DatabaseLimitError):
                        await run("SELECT pg_sleep(30)", timeout_seconds=0.2)
        assert await running(store) == 0
        assert store.statistics().connections <= 2, "the connections were kept"


async def test_a_cancelled_statement_ends_on_the_server(cluster: Cluster, name: str) -> None:
    async with opened(cluster, name) as store:
        scope = trio.CancelScope()
        async with once_waiting(cluster.server, "PgSleep", scope.cancel):
            with scope:
                await store.fetch_one("SELECT pg_sleep(30)")
        assert scope.cancelled_caught
        assert await running(store) == 0


async def test_the_server_keeps_the_deadline_where_the_node_does_not(
    cluster: Cluster, name: str
) -> None:
    async with opened(cluster, name, query_timeout=5.0) as store:
        assert await store.fetch_one("SHOW statement_timeout") == ("5s",)
        assert await store.fetch_one("SHOW statement_timeout", timeout_seconds=60.0) == ("1min",)
        assert await store.fetch_one("SHOW statement_timeout") == ("5s",)


async def test_a_full_pool_has_a_deadline_and_a_bounded_line(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(postgresql_pool, "MAX_WAITING", 3)
    async with opened(cluster, name, pool_max=2) as store:
        refused: list[str] = []

        async def late() -> None:
            with pytest.raises(DatabaseLimitError) as caught:
                await store.fetch_one("SELECT 1", timeout_seconds=0.3)
            refused.append(str(caught.value))
            assert caught.value.key == "database.postgresql.pool_max"

        async with (
            held_connection(store),
            held_connection(store),
            trio.open_nursery() as nursery,
        ):
            for _ in range(4):
                nursery.start_soon(late)
        assert sum("3 calls" in each for each in refused) == 1
        assert await store.fetch_one("SELECT 1") == (1,)
        assert store.statistics().waiting == 0


async def test_one_round_trip_reads_and_writes(cluster: Cluster, name: str) -> None:
    with Proxy(("127.0.0.1", cluster.server.port)) as proxy:
        async with opened(cluster, name, hosts=(proxy.address,), pool_max=2) as store:
            await store.execute(TABLE)
            connection = await store.pool.acquire(None, trio.current_time() + DEADLINE)
            store.pool.release(connection)
            sent = []
            plain = connection._flush_send_buffer

            async def watched() -> None:
                sent.append(1)
                await plain()

            connection._flush_send_buffer = watched  # type: ignore[method-assign]
            await store.execute(INSERT, item(1))
            await store.fetch_one("SELECT 1")
            assert len(sent) == 2, "the change of the mode travels with the statement"
