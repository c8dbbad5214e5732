"""The SQLite store: one writer connection and several readers, each with its own thread."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import TypeVar

import trio

from novacron.database.metrics import WAITING, StatementCounter
from novacron.database.sqlite.connection import (
    FIRST_READ,
    SqliteConnection,
    StatementCall,
    StatementInterruptedError,
    open_with_retry,
    open_writer,
)
from novacron.database.sqlite.pool import ConnectionPool
from novacron.database.store import (
    CLOSE_GRACE_SECONDS,
    DEFAULT_MAX_ROWS,
    MAX_WAITING,
    Parameters,
    Row,
    StoreStatistics,
    database_busy_error,
    database_closed_error,
    too_many_rows_error,
)
from novacron.errors import DatabaseError

T = TypeVar("T")


class SqliteStore:
    """A :class:`~novacron.database.store.Store` on the SQLite file *path*, which must exist.

    Args:
      readers: connections that may read at once; each is opened when first needed.
      busy_timeout: seconds to wait for a lock another process holds.
      query_timeout: seconds a call may take, the wait for a connection included.
    """

    engine = "sqlite"

    def __init__(
        self, path: Path, *, readers: int, busy_timeout: float, query_timeout: float
    ) -> None:
        self.path = path
        self._query_timeout = query_timeout
        self._writer = SqliteConnection(path, read_only=False, busy_timeout=busy_timeout)
        self._readers = [
            SqliteConnection(path, read_only=True, busy_timeout=busy_timeout)
            for _ in range(readers)
        ]
        self._writing = ConnectionPool([self._writer])
        self._reading = ConnectionPool(self._readers)
        self._closed = False
        self._closing = trio.Lock()
        self._reopened: trio.Event | None = None
        self._counter = StatementCounter()

    def adopt(
        self, *, writer: sqlite3.Connection, reader: sqlite3.Connection, exclusive: bool = False
    ) -> None:
        """Take over the connections that the boot check opened, to avoid reopening them."""
        self._writer.adopt(writer)
        self._readers[-1].adopt(reader)
        for connection in (self._writer, *self._readers):
            connection.exclusive = exclusive

    @property
    def exclusive(self) -> bool:
        """Whether other processes are locked out, because the disk was full at the boot."""
        return self._writer.exclusive

    async def try_to_share(self) -> None:
        """Reopen an exclusive store normally, unless it is busy or the disk is still full."""
        self._reopened = trio.Event()
        try:
            with trio.move_on_after(CLOSE_GRACE_SECONDS):
                await self._reading.wait_until_idle()
                await self._writing.wait_until_idle()
                async with self._closing:
                    if not self._closed:
                        await trio.to_thread.run_sync(self._reopen_shared)
        finally:
            self._reopened.set()
            self._reopened = None

    def _reopen_shared(self) -> None:
        connections = (*self._readers, self._writer)
        # If this fails, each connection is opened exclusively again when it is next used.
        with suppress(sqlite3.Error):
            for connection in connections:
                connection.close()
            self._writer.adopt(open_with_retry(open_writer, self.path, FIRST_READ, 0.0))
            for connection in connections:
                connection.exclusive = False

    @property
    def damaged(self) -> bool:
        """Whether SQLite has reported corruption since the store was opened."""
        return self._writer.damaged or any(reader.damaged for reader in self._readers)

    async def fetch_all(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        limit: int = DEFAULT_MAX_ROWS,
        timeout_seconds: float | None = None,
    ) -> list[Row]:
        def fetch_rows(raw: sqlite3.Connection) -> list[Row]:
            with closing(raw.execute(sql, parameters or {})) as cursor:
                rows = cursor.fetchmany(limit + 1)
            if len(rows) > limit:
                raise too_many_rows_error(limit)
            return rows

        return await self._run_on_connection_pool(self._reading, fetch_rows, timeout_seconds)

    async def fetch_one(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        timeout_seconds: float | None = None,
    ) -> Row | None:
        def fetch_first_row(raw: sqlite3.Connection) -> Row | None:
            with closing(raw.execute(sql, parameters or {})) as cursor:
                return next(cursor, None)

        return await self._run_on_connection_pool(self._reading, fetch_first_row, timeout_seconds)

    async def execute(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        timeout_seconds: float | None = None,
    ) -> int:
        """Run one write statement durably; return the affected row count."""

        def execute_write(raw: sqlite3.Connection) -> int:
            # After RETURNING an open cursor would keep the implicit transaction open.
            with closing(raw.execute(sql, parameters or {})) as cursor:
                return max(cursor.rowcount, 0)

        return await self._run_on_connection_pool(
            self._writing, execute_write, timeout_seconds, groupable=is_row_write(sql)
        )

    async def check(self, *, timeout_seconds: float | None = None) -> list[str]:
        """Run SQLite's quick integrity check, and return the problems found."""
        rows = await self.fetch_all("PRAGMA quick_check(20)", timeout_seconds=timeout_seconds)
        return [row[0] for row in rows if row[0] != "ok"]

    def statistics(self) -> StoreStatistics:
        """Return the counts of reads, writes, errors, waiting calls and connections."""
        connections = sum(each.is_open for each in (self._writer, *self._readers))
        return self._counter.statistics(self.engine, self._queued_call_count, connections)

    async def close(self) -> None:
        self._closed = True
        self._reading.abort_queued_calls()
        self._writing.abort_queued_calls()
        with trio.CancelScope(shield=True):
            if await self._close_when_idle():
                return
            for connection in (self._writer, *self._readers):
                connection.interrupt()
            # A thread still stuck in the kernel keeps its connection: the process is about to exit,
            # and the WAL is replayed at the next boot.
            await self._close_when_idle()

    async def _close_when_idle(self) -> bool:
        with trio.move_on_after(CLOSE_GRACE_SECONDS) as scope:
            await self._reading.wait_until_idle()
            await self._writing.wait_until_idle()
        if scope.cancelled_caught:
            return False
        async with self._closing:
            # Close the writer last: the last connection checkpoints the WAL, which readers cannot.
            await trio.to_thread.run_sync(self._reading.close)
            await trio.to_thread.run_sync(self._writing.close)
        return True

    @property
    def _queued_call_count(self) -> int:
        return self._reading.queued_call_count + self._writing.queued_call_count

    async def _run_on_connection_pool(
        self,
        pool: ConnectionPool,
        work: Callable[[sqlite3.Connection], T],
        timeout_seconds: float | None,
        *,
        groupable: bool = False,
    ) -> T:
        while self._reopened is not None:
            await self._reopened.wait()
        if self._closed:
            raise database_closed_error()
        call = StatementCall(
            work, self._query_timeout if timeout_seconds is None else timeout_seconds, groupable
        )
        try:
            await (self._run_queued(pool, call) if pool.busy else pool.run(call))
            if call.error is not None:
                raise call.error
        except StatementInterruptedError as error:
            await trio.lowlevel.checkpoint_if_cancelled()
            raise database_closed_error() from error
        except DatabaseError as error:
            self._counter.record_error(error)
            raise
        finally:
            # Break the reference cycle through the traceback, which would keep large parameters
            # alive until the next garbage collection.
            call.error = None
        self._counter.record_success("write" if pool is self._writing else "read", call.seconds)
        value: T = call.value
        return value

    async def _run_queued(self, pool: ConnectionPool, call: StatementCall) -> None:
        """Run *call* on a busy pool, timing out its wait in the queue."""
        key = "database.query_timeout" if pool is self._writing else "database.readers"
        waiting = self._queued_call_count
        if waiting >= MAX_WAITING:
            raise database_busy_error(
                f"{MAX_WAITING} calls are already waiting for a connection", key
            )
        WAITING.set(waiting + 1)
        try:
            with trio.move_on_after(call.timeout_seconds):
                await pool.run(call)
                if isinstance(call.error, StatementInterruptedError):
                    await trio.lowlevel.checkpoint_if_cancelled()
                return
        finally:
            WAITING.set(self._queued_call_count)
        raise database_busy_error(
            f"no connection became free within {call.timeout_seconds:g} s", key
        )


def is_row_write(sql: str) -> bool:
    """Return whether *sql* is an INSERT, UPDATE or DELETE, which may share a transaction."""
    return sql.lstrip()[:6].upper() in {"INSERT", "UPDATE", "DELETE"}
