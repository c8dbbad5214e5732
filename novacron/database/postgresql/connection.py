"""A libpq connection in pipeline mode, driven by Trio without threads.

Pipelining makes a setting, a statement and its preparation one round trip. The calls are libpq's
asynchronous API, through ``psycopg.pq``: psycopg's own connections in worker threads reach half the
read rate, and its ``AsyncConnection`` requires asyncio.
"""

from __future__ import annotations

import contextlib
import itertools
import secrets
import select
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence

import trio
from psycopg import Error as DriverError
from psycopg import pq
from psycopg.adapt import Transformer

from novacron.database.postgresql.errors import (
    CANCELLED,
    STALE_STATEMENT,
    is_fatal,
    is_unreplicated_warning,
    sqlstate,
)
from novacron.database.postgresql.exchange import (
    ConnectionLostError,
    DeadlineExceededError,
    Key,
    PendingResult,
    PipelineStep,
    Response,
    SessionMode,
)
from novacron.database.postgresql.parameters import CONTEXT, BoundStatement
from novacron.database.postgresql.target import PgEndpoint
from novacron.database.postgresql.timeline import Timeline
from novacron.database.store import DatabaseMisuseError

CANCEL_TIMEOUT_SECONDS = 2.0
"""If the server has not cancelled a statement by then, the connection is closed."""

PREPARE_AFTER_USES = 2
"""Per connection; a statement that runs only once is not worth preparing."""
MAX_PREPARED_STATEMENTS = 200  # per connection; each costs the server a few kilobytes
CHUNK_ROWS = 512
"""Rows that libpq returns at a time, so that an oversized result is detected early."""

IDLE = pq.TransactionStatus.IDLE
# Plain ints: comparing enum members takes several times as long.
_BAD = int(pq.ConnStatus.BAD)
_TUPLES, _CHUNK = int(pq.ExecStatus.TUPLES_OK), int(pq.ExecStatus.TUPLES_CHUNK)
_OK = int(pq.ExecStatus.COMMAND_OK)
_SYNC = int(pq.ExecStatus.PIPELINE_SYNC)
_ABORTED = int(pq.ExecStatus.PIPELINE_ABORTED)
_FAILED = int(pq.PipelineStatus.ABORTED)
_CHANGES = (b"INSERT", b"UPDATE", b"DELETE", b"MERGE")
_FAILURES = (int(pq.ExecStatus.FATAL_ERROR), int(pq.ExecStatus.NONFATAL_ERROR))


class PgConnection:
    """An open PostgreSQL connection, used by one task at a time. The owner must close it."""

    def __init__(self, raw: pq.abc.PGconn, endpoint: PgEndpoint, pinned: Mapping[str, str]) -> None:
        self.pinned = pinned  # the settings that the session was started with
        self.endpoint = endpoint
        self.where = endpoint.address
        self.mode: SessionMode | None = None  # None if unknown
        self.busy_since: float | None = None
        """Trio time of the last server activity while a statement is in progress."""
        self.idle_since = 0.0
        self.timeline: Timeline | None = None
        self._raw = raw
        self._descriptor = raw.socket
        self._poll = select.poll()
        self._poll.register(self._descriptor, select.POLLIN)
        self._transformer = Transformer(CONTEXT)
        self._prepared: dict[Key, bytes] = {}
        self._uses: dict[Key, int] = {}
        self._names = itertools.count()
        # Unique statement names: behind a pooler that shares sessions, an unknown name then fails
        # instead of running another connection's statement.
        self._name_prefix = secrets.token_hex(4).encode()
        self._expected: deque[PendingResult] = deque()
        self._response = Response()
        self._closed = False
        raw.notice_handler = self._on_notice
        raw.nonblocking = 1
        raw.enter_pipeline_mode()

    @property
    def usable(self) -> bool:
        """Whether the connection is open and has no unread results."""
        return not self._closed and not self._expected and self._raw.status != _BAD

    @property
    def status(self) -> int:
        """The transaction status as of the last response."""
        return self._raw.transaction_status

    def is_alive(self) -> bool:
        """Return whether the idle connection is still open, normally with one system call."""
        if not self.usable:
            return False
        if not self._poll.poll(0):
            return True
        try:
            self._raw.consume_input()
        except DriverError:
            return False
        # A notice is harmless; EOF shows only on a second poll.
        return self._raw.status != _BAD and not self._poll.poll(0)

    def parameter(self, name: str) -> str:
        """Return a parameter that the server reports, such as ``in_hot_standby``."""
        return (self._raw.parameter_status(name.encode()) or b"").decode()

    @property
    def version(self) -> int:
        """The server's version number: ``150004`` for 15.4."""
        return self._raw.server_version

    def close(self) -> None:
        """Close the connection; a waiting task gets :class:`ConnectionLostError`. Idempotent."""
        if not self._closed:
            self._closed = True
            trio.lowlevel.notify_closing(self._descriptor)
            self._raw.finish()

    async def exchange(
        self, steps: Sequence[PipelineStep], deadline: float, mode: SessionMode | None = None
    ) -> Response:
        """Send *steps* in one round trip, after switching to *mode*, and read all results.

        A server error is returned in :attr:`Response.error`. On a timeout or cancellation, the
        statement is cancelled on the server and its outcome is read.

        Raises:
          DeadlineExceededError: *deadline* passed. Nothing was done.
          trio.Cancelled: the caller was cancelled, and the statement did not succeed.
          ConnectionLostError: the connection broke; it is closed.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        if deadline <= trio.current_time():
            raise DeadlineExceededError
        response = self._response = Response()
        self._send_statements(steps, mode)
        self.busy_since = trio.current_time()
        try:
            with trio.CancelScope(deadline=deadline) as scope:
                await self._flush_send_buffer()
                await self._read_results(response)
        except trio.Cancelled:
            with trio.CancelScope(shield=True):
                await self._cancel_statement(response)
            if response.error is not None:
                raise
            # The statement finished, and committed at its sync point, before the cancellation
            # arrived. The next checkpoint raises Cancelled.
        if scope.cancelled_caught:
            with trio.CancelScope(shield=True):
                await self._cancel_statement(response)
            if response.error is not None and sqlstate(response.error) == CANCELLED:
                raise DeadlineExceededError
        elif response.overflow:
            with trio.CancelScope(shield=True):
                await self._cancel_statement(response)
            # The error was caused by our own cancellation.
            response.overflow, response.error = True, None
        self.busy_since = None
        if response.error is not None:
            self._handle_server_error(response)
        return response

    def _handle_server_error(self, response: Response) -> None:
        error = response.error
        assert error is not None
        if is_fatal(error):
            self.close()
            raise ConnectionLostError("the PostgreSQL server ended the session")
        if sqlstate(error) in STALE_STATEMENT and self._prepared:
            # Prepare again on next use, under new names. Whatever dropped the statements (DISCARD
            # ALL) also reset the session's mode.
            response.stale = True
            self._prepared.clear()
            self._uses.clear()
            self.mode = None

    def _send_statements(self, steps: Sequence[PipelineStep], mode: SessionMode | None) -> None:
        raw = self._raw
        try:
            if mode is not None and mode != self.mode:
                self._send_session_settings(mode)
            for step in steps:
                self._send_statement(step)
                raw.pipeline_sync()
                self._expected.append(PendingResult(-1))
        except DriverError as error:
            self.close()
            raise ConnectionLostError(str(error), sent=False) from error

    def _send_session_settings(self, mode: SessionMode) -> None:
        for sql in mode.statements_from(self.mode):
            self._send_statement(PipelineStep(BoundStatement(sql)))
            self._expected[-1].setting = True
            # Sync after each setting: it applies only from the next transaction.
            self._raw.pipeline_sync()
            self._expected.append(PendingResult(-1))
        self.mode = mode

    def _send_statement(self, step: PipelineStep) -> None:
        raw, bound = self._raw, step.bound
        expected = PendingResult(step.rows, step.first)
        expected.optional = step.optional
        # Optional steps are not prepared: a failed preparation would leave them without a result.
        if (bound.oids or step.rows) and not step.optional:
            key = (bound.sql, bound.oids)
            name = self._prepared.get(key)
            if name is None:
                uses = self._uses.get(key, 0) + 1
                if uses >= PREPARE_AFTER_USES:
                    name = self._prepare_statement(key)
                else:
                    self._uses[key] = uses
            if name is not None:
                raw.send_query_prepared(name, bound.values, bound.formats, 0)
                self._expected.append(expected)
                return
        raw.send_query_params(bound.sql, bound.values, bound.oids, bound.formats, 0)
        self._expected.append(expected)

    def _prepare_statement(self, key: Key) -> bytes:
        name = b"n%s_%d" % (self._name_prefix, next(self._names))
        if len(self._prepared) >= MAX_PREPARED_STATEMENTS:
            # Evict the oldest; reusing it costs one more preparation.
            oldest = next(iter(self._prepared))
            self._raw.send_close_prepared(self._prepared.pop(oldest))
            self._expected.append(PendingResult(0))
        if len(self._uses) >= 4 * MAX_PREPARED_STATEMENTS:
            self._uses.clear()
        self._raw.send_prepare(name, *key)
        self._expected.append(PendingResult(0, False, key, name))
        return name

    async def _flush_send_buffer(self) -> None:
        try:
            while self._raw.flush():
                await self._wait_for_socket()
                if self._poll.poll(0):
                    # The server stops reading if its output is not consumed.
                    self._raw.consume_input()
        except (DriverError, trio.ClosedResourceError) as error:
            self._close_and_raise(str(error), error)

    async def _wait_for_socket(self) -> None:
        """Wait until the socket is readable or writable. Used only when the send buffer is full."""

        async def wait_for_fd(ready: Callable[[int], Awaitable[None]]) -> None:
            # Once closed, the descriptor may be reused; the next call reports the closure.
            if not self._closed:
                with contextlib.suppress(trio.ClosedResourceError):
                    await ready(self._descriptor)
            nursery.cancel_scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait_for_fd, trio.lowlevel.wait_readable)
                await wait_for_fd(trio.lowlevel.wait_writable)
        except BaseExceptionGroup:
            # Raise a cancellation by itself, since callers do not expect it in a group.
            await trio.lowlevel.checkpoint_if_cancelled()
            raise

    async def _read_results(self, response: Response) -> None:
        """Read all outstanding results. May be cancelled and called again."""
        raw, expected = self._raw, self._expected
        try:
            while expected:
                head = expected[0]
                if not head.started:
                    head.started = True
                    # After a failure, a statement has no rows and rejects chunked mode.
                    if head.rows > 0 and raw.pipeline_status != _FAILED:
                        raw.set_chunked_rows_mode(min(head.rows + 1, CHUNK_ROWS))
                # get_result() would block the whole process.
                while raw.is_busy():
                    await trio.lowlevel.wait_readable(self._descriptor)
                    raw.consume_input()
                    self.busy_since = trio.current_time()
                result = raw.get_result()
                if result is None:
                    # None ends one statement's results. No None follows a sync point.
                    if raw.status == _BAD:
                        self._close_and_raise("the connection is closed")
                    if head.rows >= 0:
                        expected.popleft()
                    continue
                status = result.status
                if status == _SYNC:
                    expected.popleft()
                else:
                    self._add_result_to_response(head, status, result, response)
                    if response.overflow:
                        return
        except (DriverError, trio.ClosedResourceError, OSError) as error:
            self._close_and_raise(str(error), error)

    def _add_result_to_response(
        self, head: PendingResult, status: int, result: pq.abc.PGresult, response: Response
    ) -> None:
        if head.setting:
            if status != _OK:
                self.mode = None
            return
        if status in (_TUPLES, _CHUNK):
            count = result.ntuples
            if count and head.rows > 0:
                room = head.rows - head.kept
                if room > 0:
                    self._transformer.set_pgresult(result)
                    rows = self._transformer.load_rows(0, min(count, room), tuple)
                    head.kept += len(rows)
                    response.rows += rows
                response.overflow = count > room and not head.first
            if status == _TUPLES:
                self._count_changed_rows(result, response)
        elif status == _OK:
            if head.key is None:
                self._count_changed_rows(result, response)
            else:
                self._prepared[head.key] = head.name
                self._uses.pop(head.key, None)
        elif head.optional and status in _FAILURES and not is_fatal(result):
            response.refused[len(response.rows)] = result
            response.rows.append(())
        elif status != _ABORTED and response.error is None:
            response.error = result
            if status not in _FAILURES:
                self.close()
                raise DatabaseMisuseError(
                    "unsupported SQL statement",
                    why="COPY was sent as a plain statement",
                    remedy="use INSERT or SELECT",
                )

    def _on_notice(self, result: pq.abc.PGresult) -> None:
        """Note a libpq warning that a commit was cancelled while it awaited a standby."""
        if is_unreplicated_warning(result):
            self._response.unreplicated = True

    def _count_changed_rows(self, result: pq.abc.PGresult, response: Response) -> None:
        if (result.command_status or b"").startswith(_CHANGES):
            response.changed += result.command_tuples or 0

    def _close_and_raise(self, why: str, cause: BaseException | None = None) -> None:
        self._expected.clear()
        self.close()
        raise ConnectionLostError(why) from cause

    async def _cancel_statement(self, response: Response) -> None:
        """Cancel the running statement and read its outcome, or raise ConnectionLostError."""
        with trio.move_on_after(CANCEL_TIMEOUT_SECONDS):
            await self._flush_send_buffer()
            await self._send_cancel_request()
            overflowed, response.overflow = response.overflow, False
            while self._expected:
                # A statement that had already finished is read as usual, up to the row limit.
                await self._read_results(response)
                overflowed, response.overflow = overflowed or response.overflow, False
            response.overflow = overflowed
            return
        self._close_and_raise("timed out waiting for the server to cancel a statement")

    async def _send_cancel_request(self) -> None:
        """Send a cancel request on a separate connection, and wait until it is processed."""
        if not self._expected:
            return
        try:
            cancel = self._raw.cancel_conn()
            cancel.start()
            while (status := cancel.poll()) != pq.PollingStatus.OK:
                if status == pq.PollingStatus.READING:
                    await trio.lowlevel.wait_readable(cancel.socket)
                elif status == pq.PollingStatus.WRITING:
                    await trio.lowlevel.wait_writable(cancel.socket)
                else:
                    self._close_and_raise("the cancel request failed")
            cancel.finish()
        except (DriverError, OSError) as error:
            self._close_and_raise(str(error), error)
