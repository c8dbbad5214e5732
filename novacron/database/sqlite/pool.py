"""A pool of SQLite connections, each with its own thread, behind one queue of calls.

A hop through Trio's worker threads costs about 70 µs. Here each thread takes the next call from the
queue itself, and the event loop is woken once for all calls that finished meanwhile.

Consecutive queued writes share a transaction and its fsync. As in PostgreSQL's group commit, no
write waits for others to arrive.
"""

from __future__ import annotations

import contextlib
import threading
from collections import deque
from collections.abc import Iterator, Sequence
from queue import SimpleQueue

import trio

from novacron.database.sqlite.connection import (
    SqliteConnection,
    StatementCall,
    StatementInterruptedError,
)
from novacron.database.store import DatabaseLimitError
from novacron.pacing import clock

MAX_GROUP_WRITES = 64
"""Larger groups barely reduce the fsync cost per write, and delay the first write."""

MAX_GROUP_SECONDS = 0.05
"""The longest that a write waits for later writes in its group, excluding the fsync."""


class _Worker:
    def __init__(self, connection: SqliteConnection) -> None:
        self.connection = connection
        self.inbox: SimpleQueue[StatementCall | None] = SimpleQueue()
        self.thread: threading.Thread | None = None


class ConnectionPool:
    """Runs calls on any of *connections*, first come, first served."""

    def __init__(self, connections: Sequence[SqliteConnection]) -> None:
        self._workers = [_Worker(connection) for connection in connections]
        self._lock = threading.Lock()
        """Guards the next three attributes, which the threads share with the event loop."""
        self._idle = list(self._workers)
        self._queue: deque[StatementCall] = deque()
        self._done: list[StatementCall] = []
        self._delivered = trio.lowlevel.ParkingLot()

    @property
    def queued_call_count(self) -> int:
        return len(self._queue)

    @property
    def busy(self) -> bool:
        """Whether a new call may have to wait."""
        return not self._idle

    async def run(self, call: StatementCall) -> None:
        """Run *call* and wait for its result or error; DatabaseLimitError at the thread limit.

        On cancellation a queued call is removed, and a running one is interrupted and awaited.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        self._token = trio.lowlevel.current_trio_token()
        with self._lock:
            if self._idle:
                if self._idle[-1].thread is None:
                    self._start_worker_thread(self._idle[-1])
                self._idle.pop().inbox.put(call)
            else:
                self._queue.append(call)

        def cancel_pending_call(_: object) -> trio.lowlevel.Abort:
            with self._lock:
                if call in self._queue:
                    self._queue.remove(call)
                    return trio.lowlevel.Abort.SUCCEEDED
                call.cancelled = True
                return trio.lowlevel.Abort.FAILED

        await trio.lowlevel.wait_task_rescheduled(cancel_pending_call)

    def abort_queued_calls(self) -> None:
        with self._lock:
            while self._queue:
                call = self._queue.popleft()
                call.error = StatementInterruptedError()
                trio.lowlevel.reschedule(call.task)

    async def wait_until_idle(self) -> None:
        while len(self._idle) < len(self._workers):
            await self._delivered.park()

    def close(self) -> None:
        """Stop the threads, which must be idle, and close the connections. Blocks."""
        for worker in self._workers:
            if worker.thread is not None:
                worker.inbox.put(None)
                worker.thread.join()
            worker.connection.close()

    def _start_worker_thread(self, worker: _Worker) -> None:
        # A daemon thread, so that a statement stuck in the kernel cannot block exit.
        thread = threading.Thread(
            target=self._run_calls_in_thread, args=(worker,), name="novacron sqlite", daemon=True
        )
        try:
            thread.start()
        except RuntimeError as error:
            raise DatabaseLimitError(
                "cannot start a thread for a database connection",
                why=str(error),
                remedy="raise the thread limit: TasksMax= of the systemd unit, or ulimit -u",
            ) from error
        worker.thread = thread

    def _wake_finished_callers(self) -> None:
        """Resume the tasks whose database calls have finished."""
        with self._lock:
            done, self._done = self._done, []
        for call in done:
            trio.lowlevel.reschedule(call.task)
        if self._delivered:
            self._delivered.unpark_all()

    # --- In a connection's thread ----------------------------------------------------------------

    def _run_calls_in_thread(self, worker: _Worker) -> None:
        call: StatementCall | None = None
        while call := call or worker.inbox.get():
            done = self._run_batch(worker.connection, call)
            with self._lock:
                call = self._queue.popleft() if self._queue else None
                if call is None:
                    self._idle.append(worker)
                delivery_due = bool(self._done)
                self._done += done
            if not delivery_due:
                with contextlib.suppress(trio.RunFinishedError):
                    self._token.run_sync_soon(self._wake_finished_callers)

    def _run_batch(self, connection: SqliteConnection, first: StatementCall) -> list[StatementCall]:
        """Run *first* and the writes queued right behind it; return the finished calls."""
        calls, started = [first], clock.monotonic()
        until = started + MAX_GROUP_SECONDS
        try:
            with self._lock:
                grouped = first.groupable and self._is_next_call_a_write()
            if not grouped:
                first.value = connection.run(first)
            elif not connection.run_group(self._take_writes(calls, until), until):
                return self._requeue(calls)
        except Exception as error:
            for call in calls:
                call.error = error
        for call in calls:
            call.seconds = clock.monotonic() - started
        return calls

    def _is_next_call_a_write(self) -> bool:
        return bool(self._queue) and self._queue[0].groupable

    def _take_writes(self, calls: list[StatementCall], until: float) -> Iterator[StatementCall]:
        """Move queued writes to *calls* one at a time, so each can be cancelled until it runs.

        Later arrivals join the next group, so that the event loop works during the fsync.
        """
        most = min(1 + len(self._queue), MAX_GROUP_WRITES)
        yield calls[0]
        while len(calls) < most and clock.monotonic() < until:
            with self._lock:
                if not self._is_next_call_a_write():
                    return
                calls.append(self._queue.popleft())
            yield calls[-1]

    def _requeue(self, calls: list[StatementCall]) -> list[StatementCall]:
        """Requeue the calls of a rolled-back group to run singly; return the cancelled ones."""
        with self._lock:
            for call in calls:
                call.groupable = False
                call.error = StatementInterruptedError() if call.cancelled else None
            self._queue.extendleft(call for call in reversed(calls) if not call.cancelled)
            return [call for call in calls if call.cancelled]
