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

from novacron.database.metrics import Tally
from novacron.database.postgresql.connection import IDLE, Connection
from novacron.database.postgresql.errors import (
    RepeatableError,
    lost,
    map_result,
    outcome_unknown,
    schema_changed,
    timed_out,
    unreplicated,
)
from novacron.database.postgresql.exchange import Answer, LostError, Mode, OverdueError, Step
from novacron.database.postgresql.failover import FailoverMonitor
from novacron.database.postgresql.parameters import bind
from novacron.database.postgresql.pool import Pool
from novacron.database.postgresql.supervisor import supervise
from novacron.database.postgresql.target import Target, milliseconds
from novacron.database.store import (
    CLOSE_GRACE,
    FETCH_LIMIT,
    DatabaseReadOnlyError,
    Parameters,
    Row,
    StoreStatistics,
    stray_transaction,
    too_many_rows,
)
from novacron.errors import DatabaseError
from novacron.observe import Counter

REPEATS = Counter(
    "novacron_database_repeats_total",
    "Statements retried after a conflict or a lost connection.",
    ("what",),
)

FIRST_PAUSE, LONGEST_PAUSE = 0.005, 0.25
"""Exponential back-off with jitter, so that conflicting statements do not collide again."""


class PostgresqlStore:
    """A :class:`~novacron.database.store.Store` on a PostgreSQL database.

    :meth:`supervise` must run in a task as long as the store is used.
    """

    engine = "postgresql"

    def __init__(self, target: Target) -> None:
        self.target = target
        self.pool = Pool(target)
        self.failover = FailoverMonitor(self.pool)
        self._reading = Mode(False, milliseconds(target.query_timeout))
        self._writing = Mode(True, milliseconds(target.query_timeout))
        self._supervision = trio.CancelScope()
        self._tally = Tally()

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
        limit: int = FETCH_LIMIT,
        within: float | None = None,
    ) -> list[Row]:
        answer = await self._run(self._reading, Step(bind(sql, parameters), limit), within)
        return answer.rows

    async def fetch_one(
        self, sql: str, parameters: Parameters | None = None, *, within: float | None = None
    ) -> Row | None:
        answer = await self._run(self._reading, Step(bind(sql, parameters), 1, first=True), within)
        return answer.rows[0] if answer.rows else None

    async def execute(
        self, sql: str, parameters: Parameters | None = None, *, within: float | None = None
    ) -> int:
        answer = await self._run(self._writing, Step(bind(sql, parameters)), within)
        return answer.changed

    async def execute_for_row(
        self, sql: str, parameters: Parameters | None = None, *, within: float | None = None
    ) -> Row | None:
        """Run a write like :meth:`execute`, and return the first row of its result."""
        answer = await self._run(self._writing, Step(bind(sql, parameters), 1, first=True), within)
        return answer.rows[0] if answer.rows else None

    async def check(self, *, within: float | None = None) -> list[str]:
        """Report page checksum failures that the server has seen; a full scan needs pg_amcheck."""
        row = await self.fetch_one(
            "SELECT checksum_failures FROM pg_stat_database WHERE datname = current_database()",
            within=within,
        )
        failures = row[0] if row is not None else None
        if failures:
            return [f"{failures} pages did not match their checksums"]
        return []

    def statistics(self) -> StoreStatistics:
        return self._tally.statistics(self.engine, self.pool.waiting, self.pool.connections)

    async def close(self) -> None:
        self._supervision.cancel()
        with trio.CancelScope(shield=True):
            await self.pool.close(CLOSE_GRACE)

    async def _run(self, mode: Mode, step: Step, within: float | None) -> Answer:
        """Run *step*, retrying while that is safe and ``retry_for`` allows."""
        self.pool.check()
        seconds = self.target.query_timeout if within is None else within
        if seconds > self.target.query_timeout:
            mode = Mode(mode.writing, milliseconds(seconds))
        kind = "write" if mode.writing else "read"
        now = trio.current_time()
        deadline, until = now + seconds, now + min(seconds, self.target.settings.retry_for)
        pause = FIRST_PAUSE
        while True:
            try:
                connection = await self.pool.take(mode, deadline)
                started = time.perf_counter()
                try:
                    answer = await self._exchange(connection, step, mode, deadline, seconds)
                finally:
                    self.pool.give_back(connection)
                self._tally.done(kind, time.perf_counter() - started)
                return answer
            except DatabaseError as error:
                if (
                    not isinstance(error, RepeatableError | DatabaseReadOnlyError)
                    or self.pool.outage is not None
                    or trio.current_time() + pause >= until
                ):
                    self._tally.failed(error)
                    raise
            REPEATS.inc(kind)
            await trio.sleep(pause * random.uniform(0.5, 1.5))
            pause = min(2 * pause, LONGEST_PAUSE)

    async def _exchange(
        self, connection: Connection, step: Step, mode: Mode, deadline: float, within: float
    ) -> Answer:
        """Run *step* once and convert its failures. *within* is the timeout for error messages."""
        where = connection.where
        try:
            answer = await connection.exchange([step], deadline, mode)
        except OverdueError:
            raise timed_out(within) from None
        except LostError as error:
            if mode.writing and error.sent:
                raise outcome_unknown(where) from error
            await trio.lowlevel.checkpoint_if_cancelled()
            raise lost(where, error.why) from error
        if answer.stale:
            raise schema_changed()
        if answer.error is not None:
            mapped = map_result(answer.error, where, reading=not mode.writing, within=within)
            if isinstance(mapped, DatabaseReadOnlyError):
                self.pool.note_read_only(connection)
            raise mapped
        if mode.writing and answer.unreplicated:
            self.failover.hurry()
            raise unreplicated(where)
        if answer.overflow:
            raise too_many_rows(step.rows)
        if connection.status != IDLE:
            # The server rolls back when its connection ends.
            connection.close()
            raise stray_transaction()
        return answer
