"""PostgreSQL's lifecycle: connect, check and migrate at boot, and watch its health afterwards.

A normal boot costs one connection and one round trip; more connections are opened on demand. While
the server is unavailable, calls fail fast and the node waits for it. If the database turns out to
be unusable once it is back, the boot can still fail.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Mapping
from typing import Any

import trio

from novacron.component import HEALTHY, Health, HealthDepth, HealthState
from novacron.database.engine import HEARTBEAT, DatabaseEngine, EngineDependencies
from novacron.database.postgresql.connection import PgConnection
from novacron.database.postgresql.dial import dial, identify
from novacron.database.postgresql.errors import server_unavailable_error
from novacron.database.postgresql.migrate import migrate_database
from novacron.database.postgresql.schema import BOOT_QUERIES, check_authority, is_ready
from novacron.database.postgresql.session import PgSession
from novacron.database.postgresql.store import PostgresqlStore
from novacron.database.postgresql.supervisor import reconnect_delays
from novacron.database.postgresql.target import PgEndpoint, PgTarget
from novacron.database.postgresql.timeline import TimelineGuard
from novacron.database.schema import revisions
from novacron.database.store import DatabaseCorruptError, DatabaseSchemaError, closed_on_error
from novacron.errors import DatabaseError

logger = logging.getLogger("novacron.database")

BOOT_CONNECT_TIMEOUT_SECONDS = 5.0
"""After this the boot continues without the server. A migration does not count towards it."""
REPORT_INTERVAL_SECONDS = 30.0

LOCK_TIMEOUT_SECONDS = 30.0
"""How long a boot's migration waits for a table lock; other nodes' statements queue behind it."""

_HEARTBEAT_SQL = (
    f"{HEARTBEAT} RETURNING boot_id, (SELECT authority FROM cluster_identity WHERE slot = 1)"
)


class PostgresqlEngine(DatabaseEngine[PostgresqlStore]):
    def __init__(self, dependencies: EngineDependencies) -> None:
        super().__init__(dependencies)
        self._authorities: tuple[str, ...] = ()
        self._timelines = TimelineGuard()

    async def open(self, nursery: trio.Nursery) -> PostgresqlStore:
        """Open the store; if the server is unavailable, keep connecting in the background."""
        target = PgTarget(
            self._settings.postgresql,
            query_timeout=self._settings.query_timeout,
            timelines=self._timelines,
        )
        self._authorities = self._dependencies.security.certificates.cluster_hashes()
        store = self._store = PostgresqlStore(target)
        try:
            store.pool.adopt(await self._open_connection(target, BOOT_CONNECT_TIMEOUT_SECONDS))
        except DatabaseError as error:
            if not error.retryable:
                raise
            store.pool.note_failure(error)
            nursery.start_soon(self._wait_for_server, store)
        else:
            self.complete.set()
            nursery.start_soon(store.supervise)
        return store

    async def _wait_for_server(self, store: PostgresqlStore) -> None:
        """Reconnect until the server is back; raise DatabaseError if its database is unusable."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._report_outage_periodically, store)
            for pause in reconnect_delays():
                await trio.sleep(pause)
                try:
                    connection = await self._open_connection(store.target)
                    break
                except DatabaseError as error:
                    if not error.retryable:
                        raise
                    store.pool.note_failure(error)
            nursery.cancel_scope.cancel()
        store.pool.adopt(connection)
        self.complete.set()
        await store.supervise()

    async def _report_outage_periodically(self, store: PostgresqlStore) -> None:
        while store.pool.outage is not None:
            self._report_boot_progress(
                f"waiting: {store.pool.outage.describe()}", REPORT_INTERVAL_SECONDS
            )
            await trio.sleep(REPORT_INTERVAL_SECONDS)

    async def _open_connection(
        self, target: PgTarget, timeout_seconds: float = math.inf
    ) -> PgConnection:
        """Connect in time, verify the database's cluster, and migrate the schema if needed."""
        with trio.move_on_after(timeout_seconds) as scope:
            with closed_on_error(await dial(target, verify=False)) as connection:
                if await self._is_schema_current(connection):
                    return connection
        if scope.cancelled_caught:
            raise server_unavailable_error(
                target.addresses, f"timed out after {timeout_seconds:g} s"
            )
        with closed_on_error(connection):
            self._report_boot_progress("preparing to migrate the database")
            before = await trio.to_thread.run_sync(self._migrate, target, connection.endpoint)
            if not await self._is_schema_current(connection):
                raise DatabaseCorruptError(
                    f"the database at {connection.where} was not migrated",
                    why=f"the schema is still at version {before}",
                    key="database.postgresql.name",
                )
        logger.info(
            "database migrated",
            extra={"server": connection.where, "from": before, "to": revisions()[-1]},
        )
        return connection

    async def _is_schema_current(self, connection: PgConnection) -> bool:
        query = await identify(connection, self._settings.query_timeout, *BOOT_QUERIES)
        ready = is_ready(query, self._authorities, connection.where)
        self._timelines.check(connection.timeline, connection.where)
        return ready

    def _migrate(self, target: PgTarget, endpoint: PgEndpoint) -> str | None:
        """Migrate the schema on a blocking connection, as SQLAlchemy requires. Runs in a thread."""
        with PgSession(target, endpoint, target.settings.connect_timeout) as session:
            return migrate_database(
                session, self._authorities, self._report_thread_progress, LOCK_TIMEOUT_SECONDS
            )

    def _report_thread_progress(self, message: str) -> None:
        # This also ends a wait for another node if the boot is cancelled.
        trio.from_thread.check_cancelled()
        trio.from_thread.run_sync(self._report_boot_progress, message)

    async def health(self, store: PostgresqlStore, depth: HealthDepth) -> Health:
        """Check the database's health; an unavailable server is only degraded. Unhealthy restarts
        the node, so it is reserved for corruption and another cluster's database."""
        if store.pool.outage is not None:
            return Health(HealthState.DEGRADED, store.pool.outage.describe())
        if depth is HealthDepth.SHALLOW:
            return HEALTHY
        # Slightly below the check's deadline, so that the error names the slow part.
        seconds = depth.deadline * 0.8
        started = time.perf_counter()
        try:
            await self._write_heartbeat(store, seconds)
            if depth is HealthDepth.FULL:
                findings = await store.check(timeout_seconds=seconds)
                if findings:
                    return Health(HealthState.UNHEALTHY, "; ".join(findings))
        except (DatabaseCorruptError, DatabaseSchemaError) as error:
            return Health(HealthState.UNHEALTHY, str(error))
        except DatabaseError as error:
            return Health(HealthState.DEGRADED, str(error))
        refusal = store.pool.refusal
        if refusal is not None:
            return Health(
                HealthState.DEGRADED,
                f"reads and writes work, but new connections are refused: {refusal}",
            )
        if store.failover.rival is not None:
            return Health(HealthState.DEGRADED, str(store.failover.rival))
        elapsed = round(time.perf_counter() - started, 6)
        return Health(
            HealthState.HEALTHY,
            "reads and writes work",
            {"seconds": elapsed, "server": store.pool.server},
        )

    async def _write_heartbeat(self, store: PostgresqlStore, seconds: float) -> None:
        """Write and read back a heartbeat, and verify the database's cluster, in one round trip."""
        beat = self._heartbeat_sql_parameters()
        row = await store.execute_for_row(_HEARTBEAT_SQL, beat, timeout_seconds=seconds)
        if row is None or row[0] != beat["boot_id"]:
            raise DatabaseCorruptError(
                f"the database at {store.pool.server} does not store writes correctly",
                why="the heartbeat that was read back differs from the one written",
                remedy="check for triggers or rules on the database's tables",
                key="database.postgresql.name",
            )
        check_authority(row[1], self._authorities, f"the database at {store.pool.server}")

    def describe(self, store: PostgresqlStore) -> Mapping[str, Any]:
        """Return the server's address and the start of any outage, for the statistics."""
        found: dict[str, Any] = {"server": store.pool.server}
        if store.pool.outage is not None:
            found["away_since"] = store.pool.outage.since
        return found
