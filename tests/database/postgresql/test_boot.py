"""The component on PostgreSQL: first boot, later boots, several nodes, and whose database it is."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from bench.backends.proxy import Proxy
from novacron.component import HealthDepth, HealthState
from novacron.database import schema
from novacron.database.postgresql import engine as postgresql_engine
from novacron.database.postgresql import supervisor
from novacron.database.postgresql.connection import PgConnection
from novacron.database.postgresql.migrate import LOCK_KEY
from novacron.database.postgresql.schema import read_authority
from novacron.database.postgresql.session import open_session
from novacron.database.postgresql.target import PgTarget
from novacron.database.registrations import deregister_node, register_node
from novacron.database.store import (
    DatabaseCorruptError,
    DatabaseCredentialsError,
    DatabaseLimitError,
    DatabaseReadOnlyError,
    DatabaseSchemaError,
    DatabaseUnavailableError,
    DatabaseUnreachableError,
)
from tests.database.support import NODE, OTHER, Bench, held_connection, refusal, registrations
from tests.servers import Cluster

OURS, THEIRS = "a" * 64, "b" * 64
NEWEST = schema.revisions()[-1]

Node = Callable[..., Bench]


@pytest.fixture
def name(cluster: Cluster) -> str:
    return cluster.new_database()


@pytest.fixture
def node(cluster: Cluster, name: str, tmp_path: Path) -> Node:
    """Makes nodes that share one new database."""

    def make(**changes: Any) -> Bench:
        about = {key: changes.pop(key) for key in ("node_id", "authorities") if key in changes}
        settings = cluster.settings(**{"name": name, **changes})
        return Bench(tmp_path, engine="postgresql", postgresql=settings, **about)

    return make


async def test_a_first_boot_makes_the_schema_and_claims_the_database(
    node: Node, cluster: Cluster, name: str
) -> None:
    first = node()
    async with first.booted() as database:
        assert database.store.engine == "postgresql"
        await register_node(database.store, NODE, "boot-1", {"rest": "127.0.0.1:1"}, started=1.0)
        health = await database.health_check(HealthDepth.FULL)
        assert health.state is HealthState.HEALTHY
        assert health.details["server"] == cluster.server.address
        assert database.statistics()["engine"] == "postgresql"
    assert any(f"from version none to {NEWEST}" in said for said in first.progress.messages)
    assert cluster.server.psql("SELECT version_num FROM alembic_version", database=name) == NEWEST
    assert cluster.server.psql("SELECT authority FROM cluster_identity", database=name) == OURS
    again = node(node_id=OTHER)
    async with again.booted() as database:
        assert await registrations(database.store) == [
            (NODE, "boot-1", '{"rest": "127.0.0.1:1"}', 1)
        ]
        assert await deregister_node(database.store, NODE, "boot-1")
    assert again.progress.messages == [], "nothing was to be migrated"


@pytest.mark.parametrize("login", ["password", "certificate"])
async def test_a_boot_asks_once_after_the_connection_is_made(
    node: Node,
    cluster: Cluster,
    tmp_path: Path,
    name: str,
    login: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with node().booted():
        pass
    asked = []
    plain = PgConnection.exchange

    async def watched(self: PgConnection, steps: Any, deadline: float, mode: Any = None) -> Any:
        asked.append(steps)
        return await plain(self, steps, deadline, mode)

    monkeypatch.setattr(PgConnection, "exchange", watched)
    choose = cluster.settings if login == "password" else cluster.certified
    async with Bench(tmp_path, engine="postgresql", postgresql=choose(name=name)).booted():
        assert len(asked) == 1


async def test_a_database_whose_sessions_write_numbers_short_is_in_order(
    node: Node, cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pinned = PgTarget.pinned.fget
    assert pinned is not None
    short = {"extra_float_digits": "0"}
    monkeypatch.setattr(PgTarget, "pinned", property(lambda target: pinned(target) | short))
    for _ in range(2):
        async with node().booted():
            pass
    target = PgTarget(cluster.settings(name=name), query_timeout=10.0)
    with await trio.to_thread.run_sync(partial(open_session, target, 5.0, writable=False)) as found:
        assert await trio.to_thread.run_sync(read_authority, found.fetch_row, "") == OURS


async def test_two_nodes_that_boot_at_once_migrate_once(
    node: Node, cluster: Cluster, name: str
) -> None:
    benches = [node(node_id=each) for each in (NODE, OTHER)]

    async def boot(bench: Bench) -> None:
        async with bench.booted() as database:
            await register_node(database.store, bench.node_id, "boot", {}, started=1.0)

    async with trio.open_nursery() as nursery:
        for bench in benches:
            nursery.start_soon(boot, bench)
    assert cluster.server.psql("SELECT count(*) FROM alembic_version", database=name) == "1"
    assert cluster.server.psql("SELECT count(*) FROM cluster_identity", database=name) == "1"
    assert cluster.server.psql("SELECT count(*) FROM node_registration", database=name) == "2"


async def test_a_node_waits_for_another_that_migrates_and_not_for_ever(
    node: Node, cluster: Cluster, name: str
) -> None:
    holder = node()
    async with holder.booted() as database:
        with open_session(database.store.target, 5.0, writable=True) as session:
            # As a node of the previous release holds it.
            session.fetch("SELECT pg_advisory_lock(%s)", (LOCK_KEY,))
            cluster.server.psql("DELETE FROM cluster_identity", database=name)
            late = node(node_id=OTHER, migrate_timeout=0.3)
            with pytest.raises(ExceptionGroup) as caught:
                async with late.booted():
                    raise AssertionError("not reached")
            assert caught.group_contains(DatabaseLimitError, match="is locked")
        assert any("waiting for another node" in said for said in late.progress.messages)
    async with late.booted():
        pass
    assert cluster.server.psql("SELECT authority FROM cluster_identity", database=name) == OURS


async def test_another_clusters_database_is_refused_and_both_are_named(
    node: Node, cluster: Cluster, name: str
) -> None:
    async with node(authorities=(THEIRS,)).booted():
        pass
    with pytest.raises(ExceptionGroup) as caught:
        async with node().booted():
            raise AssertionError("not reached")
    (error,) = caught.value.exceptions
    assert isinstance(error, DatabaseSchemaError)
    assert OURS in str(error)
    assert THEIRS in str(error)
    assert cluster.server.psql("SELECT authority FROM cluster_identity", database=name) == THEIRS


async def test_a_database_stays_its_clusters_when_the_authoritys_key_was_replaced(
    node: Node, cluster: Cluster, name: str
) -> None:
    new, newer = "c" * 64, "d" * 64
    async with node().booted() as running:
        # One that has heard of the new authority, one that trusts it alone, one two authorities on:
        # the first names the cluster. None of them takes the database from those that have not heard.
        for hashes in ((OURS, new), (OURS, new, OURS), (OURS, newer, OURS, new)):
            async with node(node_id=OTHER, authorities=hashes).booted() as other:
                health = await other.health_check(HealthDepth.DEEP)
                assert health.state is HealthState.HEALTHY
        health = await running.health_check(HealthDepth.DEEP)
        assert health.state is HealthState.HEALTHY
    assert cluster.server.psql("SELECT authority FROM cluster_identity", database=name) == OURS
    with pytest.raises(ExceptionGroup) as caught:
        async with node(authorities=(new,)).booted():
            raise AssertionError("not reached")
    assert caught.group_contains(DatabaseSchemaError, match="another cluster")


@pytest.mark.parametrize(
    ("sql", "kind", "text"),
    [
        ("CREATE TABLE invoice (id int)", DatabaseSchemaError, "invoice"),
        (
            "CREATE TABLE alembic_version AS SELECT '0001' AS version_num",
            DatabaseSchemaError,
            "another program",
        ),
        (
            "CREATE TABLE alembic_version (version_num text); CREATE TABLE invoice (id int);"
            " INSERT INTO alembic_version VALUES ('ae1027a6acf')",
            DatabaseSchemaError,
            "not a NovaCron database",
        ),
    ],
)
async def test_another_programs_database_is_refused(
    node: Node, cluster: Cluster, name: str, sql: str, kind: type[Exception], text: str
) -> None:
    cluster.server.psql(sql, database=name)
    before = cluster.server.psql("SELECT count(*) FROM pg_class", database=name)
    with pytest.raises(ExceptionGroup) as caught:
        async with node().booted():
            raise AssertionError("not reached")
    assert caught.group_contains(kind, match=text)
    assert cluster.server.psql("SELECT count(*) FROM pg_class", database=name) == before


@pytest.mark.parametrize(
    ("sql", "kind", "text"),
    [
        ("UPDATE alembic_version SET version_num = '9999'", DatabaseSchemaError, "is newer"),
        ("UPDATE cluster_identity SET created = 1", DatabaseCorruptError, "checksum"),
        ("DROP TABLE node_heartbeat", DatabaseCorruptError, "table is missing"),
    ],
)
async def test_a_database_that_is_newer_or_damaged_is_refused(
    node: Node, cluster: Cluster, name: str, sql: str, kind: type[Exception], text: str
) -> None:
    async with node().booted():
        pass
    cluster.server.psql(sql, database=name)
    with pytest.raises(ExceptionGroup) as caught:
        async with node().booted():
            raise AssertionError("not reached")
    assert caught.group_contains(kind, match=text)


async def test_a_database_without_its_tables_again_is_found_by_a_look(
    node: Node, cluster: Cluster, name: str
) -> None:
    async with node().booted() as database:
        cluster.server.psql("UPDATE cluster_identity SET authority = 'x'", database=name)
        health = await database.health_check(HealthDepth.DEEP)
        assert health.state is HealthState.UNHEALTHY
        assert "another cluster" in health.message


async def test_a_role_that_may_not_make_tables_is_told_so(
    node: Node, cluster: Cluster, name: str
) -> None:
    cluster.server.psql("DROP ROLE IF EXISTS guest", database=name)
    cluster.server.psql(f"CREATE ROLE guest LOGIN PASSWORD '{cluster.server.password}'")
    with pytest.raises(ExceptionGroup) as caught:
        async with node(user="guest").booted():
            raise AssertionError("not reached")
    assert caught.group_contains(DatabaseUnavailableError, match="ALTER DATABASE")


async def test_a_server_that_does_not_say_its_timeline_is_used_all_the_same(
    node: Node, cluster: Cluster, name: str
) -> None:
    cluster.server.psql("DROP ROLE IF EXISTS careful", database=name)
    cluster.server.psql(f"CREATE ROLE careful LOGIN PASSWORD '{cluster.server.password}'")
    cluster.server.psql(f'ALTER DATABASE "{name}" OWNER TO careful', database="postgres")
    cluster.server.psql("REVOKE EXECUTE ON FUNCTION pg_control_system() FROM PUBLIC", database=name)
    async with node(user="careful").booted() as database:
        health = await database.health_check(HealthDepth.FULL)
        assert health.state is HealthState.HEALTHY


async def test_a_database_that_takes_no_changes_yet_is_waited_for(
    node: Node, cluster: Cluster, name: str
) -> None:
    setting = f'ALTER DATABASE "{name}" {{}} default_transaction_read_only'
    cluster.server.psql(setting.format("SET") + " = on", database="postgres")
    async with node().booted() as database:
        with pytest.raises(DatabaseReadOnlyError):
            await database.store.fetch_one("SELECT 1")
        cluster.server.psql(setting.format("RESET"), database="postgres")
        await database.complete.wait()
        assert await registrations(database.store) == []


async def test_a_server_that_is_away_at_boot_is_waited_for_and_looked_at_when_it_is_back(
    node: Node, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(postgresql_engine, "BOOT_CONNECT_TIMEOUT_SECONDS", 0.2)
    with Proxy(("127.0.0.1", cluster.server.port)) as proxy:
        for mode in ("refuse", "silent"):
            proxy.mode(mode)
            bench = node(hosts=(proxy.address,), connect_timeout=1.0)
            async with bench.booted() as database:
                with pytest.raises(DatabaseUnreachableError, match=proxy.address):
                    await database.store.fetch_one("SELECT 1")
                assert (await database.health_check(HealthDepth.DEEP)).state is HealthState.DEGRADED
                proxy.mode("pass")
                await database.complete.wait()
                assert await registrations(database.store) == []
            assert "unavailable since" in bench.progress.messages[0]
        proxy.mode("refuse")
        with pytest.raises(ExceptionGroup) as caught:
            async with node(hosts=(proxy.address,), authorities=(THEIRS,)).booted():
                proxy.mode("pass")
                await trio.sleep_forever()
        assert caught.group_contains(DatabaseSchemaError, match="another cluster", depth=2)


async def test_a_server_that_goes_away_degrades_the_node_and_needs_no_restart(
    node: Node, cluster: Cluster
) -> None:
    with Proxy(("127.0.0.1", cluster.server.port)) as proxy:
        async with node(hosts=(proxy.address,)).booted() as database:
            proxy.mode("refuse")
            proxy.reset_connections()
            with pytest.raises(DatabaseUnreachableError):
                await database.store.fetch_one("SELECT 1")
            for depth in HealthDepth:
                health = await database.health_check(depth)
                assert health.state is HealthState.DEGRADED
                assert "unavailable since" in health.message
            assert database.statistics()["away_since"] > 0
            proxy.mode("pass")
            while (await database.health_check(HealthDepth.DEEP)).state is not HealthState.HEALTHY:
                await trio.sleep(0.05)
            assert await database.store.fetch_one("SELECT 1") == (1,)
            assert "away_since" not in database.statistics()


@pytest.mark.slow
async def test_a_server_that_lets_nobody_else_in_degrades_the_node_until_it_does(
    node: Node, cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "MAX_RECONNECT_SECONDS", 0.1)
    cluster.server.psql("DROP ROLE IF EXISTS changed")
    cluster.server.psql("CREATE ROLE changed LOGIN SUPERUSER PASSWORD 'old'")
    secret = tmp_path / "password"
    secret.touch(mode=0o600)
    secret.write_text("old")
    async with node(user="changed", password=f"file:{secret}").booted() as database:
        await trio.to_thread.run_sync(cluster.server.psql, "ALTER ROLE changed PASSWORD 'new'")
        async with held_connection(database.store):
            error = await refusal(
                lambda within: database.store.fetch_one("SELECT 1", timeout_seconds=within)
            )
            assert isinstance(error, DatabaseCredentialsError)
        health = await database.health_check(HealthDepth.DEEP)
        assert health.state is HealthState.DEGRADED
        assert "login of changed" in health.message
        assert await database.store.fetch_one("SELECT 1") == (1,)
        secret.write_text("new")
        while (await database.health_check(HealthDepth.DEEP)).state is not HealthState.HEALTHY:
            await trio.sleep(0.05)
