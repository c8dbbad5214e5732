"""The PostgreSQL store: a connection pool, with one round trip per statement.

* Writes run at SERIALIZABLE (Ports and Grittner, VLDB 2012) and are retried on conflict. A global
  lock would avoid retries, but a node that stalls while holding it would stall the cluster.
* Reads run at READ COMMITTED, read only: each sees one snapshot and never makes a writer fail.
* After a lost connection, a read is retried. A write may have been committed, so it raises
  :class:`DatabaseOutcomeUnknownError`.
"""

from __future__ import annotations

import random
import time

import trio

from novacron.database.metrics import StatementCounter
from novacron.database.postgresql.connection import IDLE, PgConnection
from novacron.database.postgresql.errors import (
    RetryableError,
    commit_unknown_error,
    connection_lost_error,
    map_result,
    schema_changed_error,
    statement_timeout_error,
    unreplicated_commit_error,
)
from novacron.database.postgresql.exchange import (
    ConnectionLostError,
    DeadlineExceededError,
    PipelineStep,
    Response,
    SessionMode,
)
from novacron.database.postgresql.failover import FailoverMonitor
from novacron.database.postgresql.parameters import bind
from novacron.database.postgresql.pool import PgConnectionPool
from novacron.database.postgresql.supervisor import supervise
from novacron.database.postgresql.target import PgTarget, to_timeout_ms
from novacron.database.store import (
    CLOSE_GRACE_SECONDS,
    DEFAULT_MAX_ROWS,
    DatabaseReadOnlyError,
    Parameters,
    Row,
    StoreStatistics,
    stray_transaction_error,
    too_many_rows_error,
)
from novacron.errors import DatabaseError
from novacron.observe import Counter
from novacron.pacing.retry import backoff_delays

RETRIES = Counter(
    "novacron_database_repeats_total",
    "Statements retried after a conflict or a lost connection.",
    ("what",),
)

MIN_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 0.005, 0.25
"""Exponential back-off with jitter, so that conflicting statements do not collide again."""


class PostgresqlStore:
    """A store on a PostgreSQL database; :meth:`supervise` must run while it is used."""

    engine = "postgresql"

    def __init__(self, target: PgTarget) -> None:
        self.target = target
        self.pool = PgConnectionPool(target)
        self.failover = FailoverMonitor(self.pool)
        self._reading = SessionMode(False, to_timeout_ms(target.query_timeout))
        self._writing = SessionMode(True, to_timeout_ms(target.query_timeout))
        self._supervision = trio.CancelScope()
        self._counter = StatementCounter()

    async def supervise(self) -> None:
        """Reconnect after outages and follow promotions, until the store is closed."""
        with self._supervision:
            async with trio.open_nursery() as nursery:
                if len(self.target.endpoints) > 1:
                    # A task of its own: a silent standby must not delay reconnecting.
                    nursery.start_soon(self.failover.watch)
                await supervise(self.pool)

    async def fetch_all(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        limit: int = DEFAULT_MAX_ROWS,
        timeout_seconds: float | None = None,
    ) -> list[Row]:
        response = await self._run(
            self._reading, PipelineStep(bind(sql, parameters), limit), timeout_seconds
        )
        return response.rows

    async def fetch_one(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        timeout_seconds: float | None = None,
    ) -> Row | None:
        response = await self._run(
            self._reading, PipelineStep(bind(sql, parameters), 1, first=True), timeout_seconds
        )
        return response.rows[0] if response.rows else None

    async def execute(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        timeout_seconds: float | None = None,
    ) -> int:
        """Run one write statement in its own transaction; return the affected row count."""
        response = await self._run(
            self._writing, PipelineStep(bind(sql, parameters)), timeout_seconds
        )
        return response.changed

    async def execute_for_row(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        timeout_seconds: float | None = None,
    ) -> Row | None:
        """Run a write like :meth:`execute`, and return the first row of its result."""
        response = await self._run(
            self._writing, PipelineStep(bind(sql, parameters), 1, first=True), timeout_seconds
        )
        return response.rows[0] if response.rows else None

    async def check(self, *, timeout_seconds: float | None = None) -> list[str]:
        """Report page checksum failures that the server has seen; a full scan needs pg_amcheck."""
        row = await self.fetch_one(
            "SELECT checksum_failures FROM pg_stat_database WHERE datname = current_database()",
            timeout_seconds=timeout_seconds,
        )
        failures = row[0] if row is not None else None
        if failures:
            return [f"{failures} pages did not match their checksums"]
        return []

    def statistics(self) -> StoreStatistics:
        """Return the counts of reads, writes, errors, waiting calls and connections."""
        return self._counter.statistics(self.engine, self.pool.waiting, self.pool.connection_count)

    async def close(self) -> None:
        self._supervision.cancel()
        with trio.CancelScope(shield=True):
            await self.pool.close(CLOSE_GRACE_SECONDS)

    async def _run(
        self, mode: SessionMode, step: PipelineStep, timeout_seconds: float | None
    ) -> Response:
        """Run *step*, retrying while that is safe and ``retry_for`` allows."""
        self.pool.check()
        seconds = self.target.query_timeout if timeout_seconds is None else timeout_seconds
        if seconds > self.target.query_timeout:
            mode = SessionMode(mode.writing, to_timeout_ms(seconds))
        kind = "write" if mode.writing else "read"
        now = trio.current_time()
        deadline, until = now + seconds, now + min(seconds, self.target.settings.retry_for)
        pauses = backoff_delays(MIN_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while True:
            try:
                connection = await self.pool.acquire(mode, deadline)
                started = time.perf_counter()
                try:
                    response = await self._exchange(connection, step, mode, deadline, seconds)
                finally:
                    self.pool.release(connection)
                self._counter.record_success(kind, time.perf_counter() - started)
                return response
            except DatabaseError as error:
                pause = next(pauses)
                if (
                    not isinstance(error, RetryableError | DatabaseReadOnlyError)
                    or self.pool.outage is not None
                    or trio.current_time() + pause >= until
                ):
                    self._counter.record_error(error)
                    raise
            RETRIES.inc(kind)
            await trio.sleep(pause * random.uniform(0.5, 1.5))

    async def _exchange(
        self,
        connection: PgConnection,
        step: PipelineStep,
        mode: SessionMode,
        deadline: float,
        timeout_seconds: float,
    ) -> Response:
        """Run *step* once and convert its failures; the timeout is only for error messages."""
        where = connection.where
        try:
            response = await connection.exchange([step], deadline, mode)
        except DeadlineExceededError:
            raise statement_timeout_error(timeout_seconds) from None
        except ConnectionLostError as error:
            if mode.writing and error.sent:
                raise commit_unknown_error(where) from error
            await trio.lowlevel.checkpoint_if_cancelled()
            raise connection_lost_error(where, error.why) from error
        if response.stale:
            raise schema_changed_error()
        if response.error is not None:
            mapped = map_result(
                response.error, where, reading=not mode.writing, timeout_seconds=timeout_seconds
            )
            if isinstance(mapped, DatabaseReadOnlyError):
                self.pool.note_read_only(connection)
            raise mapped
        if mode.writing and response.unreplicated:
            self.failover.request_poll()
            raise unreplicated_commit_error(where)
        if response.overflow:
            raise too_many_rows_error(step.rows)
        if connection.status != IDLE:
            # The server rolls back when its connection ends.
            connection.close()
            raise stray_transaction_error()
        return response
