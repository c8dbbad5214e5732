"""What an operator meets on the way to PostgreSQL, and what must not stop a node meanwhile."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest
import trio
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from bench.backends.proxy import Proxy
from bench.nodes.authority import Authority
from novacron.database.postgresql import connection as postgresql_connection
from novacron.database.postgresql import dial as postgresql_dial
from novacron.database.postgresql import parameters as postgresql_parameters
from novacron.database.postgresql.connection import PgConnection
from novacron.database.postgresql.dial import dial
from novacron.database.postgresql.errors import (
    connection_limit_error,
    map_failed_login,
    read_only_error,
    server_unavailable_error,
)
from novacron.database.postgresql.exchange import PipelineStep
from novacron.database.postgresql.migrate import SchemaChange, migrate_database
from novacron.database.postgresql.parameters import BoundStatement
from novacron.database.postgresql.session import PgSession, open_session
from novacron.database.postgresql.target import PgEndpoint, PgTarget, parse_endpoint
from novacron.database.store import (
    DEFAULT_MAX_ROWS,
    DatabaseConnectionsError,
    DatabaseCredentialsError,
    DatabaseInvalidError,
    DatabaseLimitError,
    DatabaseOutcomeUnknownError,
    DatabaseTlsError,
    DatabaseTransientError,
    DatabaseUnavailableError,
    DatabaseUnreachableError,
)
from novacron.errors import DatabaseError
from tests.contracts.check_store import INSERT, TABLE, item
from tests.database.postgresql.test_store import opened
from tests.database.support import held_connection, refusal
from tests.servers import CERTIFIED, Cluster
from tests.waiting import DEADLINE

HUGE = "x" * 24 * 1024 * 1024
"""More than sockets and a path hold."""


@pytest.fixture
def name(cluster: Cluster) -> str:
    return cluster.new_database()


def is_stopped(process: int) -> bool:
    return Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0] == "T"


@contextmanager
def stopped(process: int) -> Iterator[None]:
    """*process* stopped, at most for a minute, whatever becomes of this one."""
    command = f"kill -STOP {process}; sleep 60; kill -CONT {process}"
    watchman = subprocess.Popen(["sh", "-c", command], start_new_session=True)
    while not is_stopped(process):
        pass
    try:
        yield
    finally:
        os.killpg(watchman.pid, signal.SIGKILL)
        watchman.wait()
        os.kill(process, signal.SIGCONT)


# --- Getting there ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("host", "why"),
    [
        ("/nowhere", "No such file or directory"),
        ("/" + "d" * 150, "is too long"),
        ("db..example:5432", "invalid host name"),
        ("x" * 64 + ".example:5432", "invalid host name"),
    ],
)
async def test_a_server_that_cannot_even_be_tried_is_away(
    cluster: Cluster, host: str, why: str
) -> None:
    with trio.fail_after(DEADLINE), pytest.raises(DatabaseUnreachableError) as caught:
        await dial(PgTarget(cluster.settings(hosts=(host,)), query_timeout=5.0))
    assert why in caught.value.why


async def test_a_database_that_cannot_keep_every_text_is_refused(
    cluster: Cluster, name: str
) -> None:
    latin = f"{name}_latin"
    made = f"CREATE DATABASE {latin} ENCODING 'LATIN1' TEMPLATE template0"
    await trio.to_thread.run_sync(partial(cluster.server.psql, made, database="postgres"))
    target = PgTarget(cluster.settings(name=latin), query_timeout=5.0)
    with trio.fail_after(DEADLINE), pytest.raises(DatabaseUnavailableError, match="LATIN1"):
        await dial(target)
    with pytest.raises(DatabaseUnavailableError, match="LATIN1"):
        await trio.to_thread.run_sync(partial(open_session, target, 5.0, writable=True))
    reading = await trio.to_thread.run_sync(partial(open_session, target, 5.0, writable=False))
    reading.close()  # to take a backup of it


@pytest.mark.parametrize("seconds", [0.5, 1.5, 90.0, 7200.0, 86400.0])
async def test_every_setting_arrives_as_it_was_sent(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch, seconds: float
) -> None:
    """Also where the environment says otherwise: libpq has variables that no string overrides."""
    for variable, value in {
        "PGSERVICE": "nowhere",
        "PGTZ": "Asia/Tokyo",
        "PGDATESTYLE": "German",
        "PGREQUIREAUTH": "gss",
        "PGHOSTADDR": "192.0.2.1",
        "PGPASSWORD": cluster.server.password,
    }.items():
        monkeypatch.setenv(variable, value)
    settings = cluster.settings(name=name, password="env:PGPASSWORD")
    target = PgTarget(settings, query_timeout=seconds)
    with trio.fail_after(DEADLINE):
        for _ in range(2):
            (await dial(target)).close()
        session = await trio.to_thread.run_sync(partial(open_session, target, 5.0, writable=False))
        session.close()


def test_a_role_that_does_not_exist_is_not_away() -> None:
    text = 'connection to server on socket "/run" failed: FATAL:  role "database" does not exist'
    error = map_failed_login(text, "/run", user="database", used_password=False)
    assert isinstance(error, DatabaseCredentialsError)


@pytest.mark.parametrize(
    "passed", ["", "-c IntervalStyle=iso_8601 -c TimeZone=UTC"], ids=["nothing", "what is reported"]
)
async def test_a_pooler_in_between_is_refused(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch, passed: str
) -> None:
    monkeypatch.setattr(PgTarget, "_startup_options", lambda _: passed)
    target = PgTarget(cluster.settings(name=name), query_timeout=5.0)
    with trio.fail_after(DEADLINE), pytest.raises(DatabaseUnavailableError) as caught:
        await dial(target)
    assert "settings were dropped" in caught.value.why
    with pytest.raises(DatabaseUnavailableError, match="settings were dropped"):
        await trio.to_thread.run_sync(partial(open_session, target, 5.0, writable=False))
    text = 'connection to server at "db" failed: FATAL:  unsupported startup parameter: options'
    error = map_failed_login(text, "db:6432", user="novacron", used_password=True)
    assert type(error) is DatabaseUnavailableError
    assert "PgBouncer" in error.remedy


async def test_certificates_of_the_node_that_do_not_do_are_named(
    cluster: Cluster, name: str, tmp_path: Path
) -> None:
    good = cluster.certified(name=name)
    assert good.certificate is not None
    assert good.private_key is not None

    def put(content: bytes | tuple[bytes, bytes], index: int = 0) -> str:
        path = tmp_path / f"{len(list(tmp_path.iterdir()))}.pem"
        path.touch(mode=0o600)
        path.write_bytes(content if isinstance(content, bytes) else content[index])
        return str(path)

    expired = cluster.server.authority.issue_names([], common_name=CERTIFIED, days=-1.0)
    stranger = Authority().issue_names([], common_name=CERTIFIED)
    locked = load_pem_private_key(
        Path(good.private_key.removeprefix("file:")).read_bytes(), None
    ).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret"))
    for certificate, key, said, concerns in (
        (put(expired, 0), put(expired, 1), "expired", "certificate"),
        (put(stranger, 0), put(stranger, 1), "unknown ca", "certificate"),
        (good.certificate, put(stranger, 1), "key values mismatch", "private_key"),
        (put(b"junk"), good.private_key, "could not read certificate file", "certificate"),
        (good.certificate, put(locked), "could not load private key", "private_key"),
        (str(tmp_path), good.private_key, "not a regular file", "certificate"),
    ):
        changed = {"certificate": certificate, "private_key": f"file:{key.removeprefix('file:')}"}
        target = PgTarget(good.model_copy(update=changed), query_timeout=5.0)
        with trio.fail_after(DEADLINE), pytest.raises(DatabaseUnavailableError) as caught:
            await dial(target)
        assert said in caught.value.why
        assert caught.value.key == f"database.postgresql.{concerns}"
    endpoint = target.endpoints[0]
    found = PgTarget(good, query_timeout=5.0).parameters(endpoint, None)
    assert found["sslpassword"], "nothing is asked for on the terminal"
    without = good.model_copy(update={"certificate": None, "private_key": None})
    with trio.fail_after(DEADLINE), pytest.raises(DatabaseUnavailableError) as caught:
        await dial(PgTarget(without, query_timeout=5.0))
    assert "client certificate" in caught.value.what


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("SSL error: unexpected eof while reading", DatabaseUnreachableError),
        ("SSL SYSCALL error: Connection reset by peer", DatabaseUnreachableError),
        ("server closed the connection unexpectedly", DatabaseUnreachableError),
        ("SSL error: certificate verify failed", DatabaseTlsError),
        ("SSL error: tlsv13 alert certificate required", DatabaseTlsError),
        ("server does not support SSL, but SSL was required", DatabaseTlsError),
    ],
)
def test_a_handshake_that_was_cut_off_is_no_fault_of_the_certificates(
    text: str, expected: type[DatabaseError]
) -> None:
    error = map_failed_login(
        f'connection to server at "db" failed: {text}', "db", user="n", used_password=False
    )
    assert type(error) is expected


async def test_a_server_notices_a_node_that_lost_its_power(cluster: Cluster, name: str) -> None:
    async with opened(cluster, name) as store:
        found = [
            await store.fetch_one(f"SHOW {setting}")
            for setting in ("tcp_keepalives_idle", "tcp_keepalives_count", "tcp_user_timeout")
        ]
        assert found == [("10",), ("3",), ("10000",)]


async def test_a_password_that_was_changed_at_the_server_first_ends_nothing(
    cluster: Cluster, name: str, tmp_path: Path
) -> None:
    cluster.server.psql("CREATE ROLE rotated LOGIN SUPERUSER PASSWORD 'old'")
    secret = tmp_path / "password"
    secret.touch(mode=0o600)
    secret.write_text("old")
    login = {"user": "rotated", "password": f"file:{secret}"}
    async with opened(cluster, name, pool_max=8, **login) as store:
        await store.execute(TABLE)
        cluster.server.psql("ALTER ROLE rotated PASSWORD 'new'")

        async def change(number: int) -> None:
            await store.execute(INSERT, item(number))

        async with held_connection(store), trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(store.fetch_one, "SELECT 1")
            while store.pool.refusal is None:
                await trio.sleep(0.01)
            # All that is open is in use: then it is said why there is no more.
            error = await refusal(
                lambda within: store.fetch_one("SELECT 1", timeout_seconds=within)
            )
            assert isinstance(error, DatabaseCredentialsError)
            nursery.cancel_scope.cancel()
        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(change, number)
        assert await store.fetch_one("SELECT count(*) FROM item") == (6,)
        assert store.pool.outage is None
        secret.write_text("new")
        async with held_connection(store), held_connection(store):
            assert await store.fetch_one("SELECT 1") == (1,)


async def test_a_standby_beside_a_server_that_is_full_ends_nothing(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    full = connection_limit_error("first:5432", "sorry, too many clients already")
    standby = read_only_error("second:5432", "it is a standby that follows another server")

    async def refuse(target: PgTarget, endpoint: PgEndpoint) -> PgConnection:
        raise full if endpoint.host == "127.0.0.1" else standby

    hosts = ("second.example:5432", cluster.server.address)
    other = PgTarget(cluster.settings(name=name, hosts=hosts), query_timeout=5.0)
    async with opened(cluster, name) as store:
        monkeypatch.setattr(postgresql_dial, "_connect_to_any_address", refuse)
        with pytest.raises(DatabaseConnectionsError):
            await dial(other)
        for error in (standby, full):
            store.pool.note_failure(error)
            assert await store.fetch_one("SELECT 1") == (1,)
        async with held_connection(store):
            error = await refusal(
                lambda within: store.fetch_one("SELECT 1", timeout_seconds=within)
            )
            assert isinstance(error, DatabaseConnectionsError)
        assert store.pool.outage is None


async def test_a_secret_that_is_gone_is_an_error_of_the_database(
    cluster: Cluster, name: str, tmp_path: Path
) -> None:
    secret = tmp_path / "password"
    secret.touch(mode=0o600)
    secret.write_text(cluster.server.password)
    async with opened(cluster, name, password=f"file:{secret}") as store:
        secret.unlink()
        async with held_connection(store):
            error = await refusal(
                lambda within: store.fetch_one("SELECT 1", timeout_seconds=within)
            )
        assert isinstance(error, DatabaseCredentialsError)
        assert "secret file" in str(error)
        assert await store.fetch_one("SELECT 1") == (1,)


# --- Being there --------------------------------------------------------------------------------


async def test_giving_up_on_a_server_that_is_stopped_does_not_stop_the_node(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(postgresql_connection, "CANCEL_TIMEOUT_SECONDS", 0.2)
    async with opened(cluster, name) as store:
        row = await store.fetch_one("SELECT pg_backend_pid()")
        assert row is not None
        with stopped(row[0]):
            with trio.move_on_after(0.1) as scope:
                await store.fetch_one("SELECT 1")
            assert is_stopped(row[0]), "nothing had to wait for it to go on"
        assert scope.cancelled_caught
        assert await store.fetch_one("SELECT 1") == (1,)


@pytest.mark.parametrize("size", [3000, 12000])
@pytest.mark.parametrize("how", ["overdue", "cancelled"])
async def test_rows_that_are_given_up_too_late_are_whole_or_none(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch, how: str, size: int
) -> None:
    async def nothing(connection: object) -> None:
        """The statement has been done when the cancellation arrives."""

    monkeypatch.setattr(postgresql_connection.PgConnection, "_send_cancel_request", nothing)
    monkeypatch.setattr(postgresql_connection, "CANCEL_TIMEOUT_SECONDS", 60.0)
    sql = f"SELECT g, repeat('x', 200) FROM generate_series(1, {size}) g"
    with Proxy(("127.0.0.1", cluster.server.port)) as proxy:
        async with opened(cluster, name, hosts=(proxy.address,)) as store:
            await store.fetch_one("SELECT 1")
            proxy.throttle(size * 300)  # most of a second for all
            found: int | None = None
            with contextlib.suppress(DatabaseLimitError):
                if how == "overdue":
                    found = len(await store.fetch_all(sql, timeout_seconds=0.25))
                else:
                    with trio.move_on_after(0.25):
                        found = len(await store.fetch_all(sql))
            assert found == (size if size < DEFAULT_MAX_ROWS else None)


@pytest.mark.parametrize("how", ["abandoned", "cancelled"])
async def test_a_large_value_that_does_not_get_through_is_told_of_as_any_other(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    monkeypatch.setattr(postgresql_connection, "CANCEL_TIMEOUT_SECONDS", 0.1)
    with Proxy(("127.0.0.1", cluster.server.port)) as proxy:
        async with opened(cluster, name, hosts=(proxy.address,)) as store:
            await store.execute(TABLE)
            proxy.mode("silent")
            caught: list[BaseException] = []

            async def insert(scope: trio.CancelScope) -> None:
                with pytest.raises(DatabaseOutcomeUnknownError) as error, scope:
                    await store.execute(INSERT, {"id": 1, "name": HUGE, "size": 0})
                caught.append(error.value)

            async with trio.open_nursery() as nursery:
                scope = trio.CancelScope()
                nursery.start_soon(insert, scope)
                await trio.sleep(0.3)
                if how == "abandoned":
                    store.pool._abort_all()
                else:
                    scope.cancel()
            assert len(caught) == 1
            proxy.mode("pass")


async def test_a_connection_that_is_closed_just_when_somebody_begins_to_wait_for_it_is_lost(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Proxy(("127.0.0.1", cluster.server.port)) as proxy:
        async with opened(cluster, name, hosts=(proxy.address,)) as store:
            await store.execute(TABLE)

            async def closed(descriptor: int) -> None:
                store.pool._abort_all()
                raise trio.ClosedResourceError

            monkeypatch.setattr(trio.lowlevel, "wait_writable", closed)
            proxy.mode("silent")
            with pytest.raises(DatabaseOutcomeUnknownError):
                await store.execute(INSERT, {"id": 1, "name": HUGE, "size": 0})
            monkeypatch.undo()
            proxy.mode("pass")


async def test_a_text_that_no_server_takes_is_refused_before_it_is_sent(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(postgresql_parameters, "_MAX_VALUE_BYTES", 1000)
    async with opened(cluster, name) as store:
        for value in ("é" * 500, b"x" * 1000):
            with pytest.raises(DatabaseInvalidError, match="larger than 1 GiB"):
                await store.fetch_one("SELECT :value", {"value": value})


async def test_a_statement_that_somebody_ends_at_the_server_did_not_take_too_long(
    cluster: Cluster, name: str
) -> None:
    async with opened(cluster, name) as store, trio.open_nursery() as nursery:

        async def sleep() -> None:
            with pytest.raises(DatabaseTransientError, match="was cancelled"):
                await store.fetch_one("SELECT pg_sleep(20)")

        nursery.start_soon(sleep)
        end = (
            f"SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE datname = '{name}'"
            " AND query LIKE '%pg_sleep%' AND state = 'active' AND pid <> pg_backend_pid()"
        )
        while not await trio.to_thread.run_sync(cluster.server.psql, end):
            pass


async def test_statements_that_the_server_forgot_are_prepared_anew(
    cluster: Cluster, name: str
) -> None:
    async with opened(cluster, name, pool_max=2) as store:
        for forget in ("DEALLOCATE ALL", "DISCARD ALL"):
            for _ in range(3):
                assert await store.fetch_one("SELECT :x + 1", {"x": 1}) == (2,)
            connection = await store.pool.acquire(None, trio.current_time() + DEADLINE)
            step = PipelineStep(BoundStatement(forget.encode()))
            assert (await connection.exchange([step], trio.current_time() + DEADLINE)).error is None
            store.pool.release(connection)
            assert await store.fetch_one("SELECT :x + 1", {"x": 1}) == (2,)
            assert await store.fetch_one("SHOW transaction_read_only") == ("on",)


def test_a_migration_on_a_server_that_stops_answering_is_given_up(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def connect(target: PgTarget, endpoint: Any) -> None:
        raise server_unavailable_error(endpoint.address, "nobody answers")

    target = PgTarget(cluster.settings(name=name), query_timeout=5.0)
    with PgSession(target, target.endpoints[0], 0.2) as session:
        monkeypatch.setattr(
            "novacron.database.postgresql.session._open_psycopg_connection", connect
        )
        monkeypatch.setattr(
            SchemaChange, "claim", lambda *_: session.execute("SELECT pg_sleep(10)")
        )
        with pytest.raises(DatabaseUnreachableError, match="nobody answers"):
            migrate_database(session, ("a" * 64,), lambda _: None, 5.0)
    with psycopg.connect(
        f"{cluster.server.dsn(database=name)} password='{cluster.server.password}'"
    ) as raw:
        assert raw.execute("SELECT to_regclass('node_identity')").fetchone() == (None,)


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [("db", "db", 5432), ("[::1]", "::1", 5432), ("::1:7", "::1", 7), ("/run:7", "/run", 7)],
)
def test_a_server_can_be_named_in_each_form(text: str, host: str, port: int) -> None:
    assert parse_endpoint(text) == PgEndpoint(host, port)


async def test_a_silent_server_is_given_up_before_the_deadline_of_a_statement(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("novacron.database.postgresql.supervisor.PROBE_AFTER_SECONDS", 0.0)
    with Proxy(("127.0.0.1", cluster.server.port)) as proxy:
        async with opened(cluster, name, hosts=(proxy.address,), connect_timeout=2.0) as store:
            proxy.mode("silent")
            with pytest.raises(DatabaseTransientError, match="was lost"):
                await store.fetch_one("SELECT 1", timeout_seconds=1000.0)
            assert store.pool.outage is not None
            proxy.mode("pass")
