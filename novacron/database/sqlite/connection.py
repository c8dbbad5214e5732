"""Opens ``sqlite3`` connections, and runs statements on one under a deadline.

Cancellation needs no watcher task. The loop marks a call whose caller was cancelled, and SQLite calls
the progress handler every few thousand steps of its virtual machine; the handler looks. So a statement
costs one hand-over and nothing else, and the caller gets control back only after the thread has let go
of the connection: no two ever share it.
"""

from __future__ import annotations

import contextlib
import math
import sqlite3
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import trio

from novacron.database.sqlite.errors import is_busy, is_damage, map_error
from novacron.database.store import DatabaseLimitError, closed_on_error, stray_transaction
from novacron.units import MIB

PROGRESS_STEPS = 4000
"""Virtual machine steps between two looks at the deadline: some 50 to 200 µs, which makes the look
(under 1 µs) free and a cancellation prompt."""

BUSY_PAUSE = 0.005
"""Seconds between two tries for a lock that another process holds. SQLite's own busy handler
sleeps without looking at a cancellation, so it is switched off and this is used."""

_FAILURES = (sqlite3.Error, sqlite3.Warning, OverflowError, UnicodeError, MemoryError)
"""The driver's exceptions for a statement or a value. MemoryError is SQLite's own, SQLITE_NOMEM."""

WAL_LIMIT_BYTES = 16 * MIB

FIRST_READ = "SELECT count(*) FROM sqlite_schema"
"""Makes SQLite recover the log and, inside a transaction, take its snapshot."""


def open_writer(path: Path) -> sqlite3.Connection:
    """The one connection that changes *path*, which must exist. Raises :class:`sqlite3.Error`."""
    with closed_on_error(_open(path, "rw")) as raw:
        # FULL: a commit is on the disk when the call returns, also after a power cut. The size
        # limit keeps a burst of writes from leaving a huge log behind for good.
        raw.execute("PRAGMA journal_mode=WAL").close()
        raw.executescript(
            f"PRAGMA synchronous=FULL; PRAGMA foreign_keys=ON; "
            f"PRAGMA journal_size_limit={WAL_LIMIT_BYTES}; PRAGMA cell_size_check=ON"
        )
    return raw


def open_scratch(path: Path) -> sqlite3.Connection:
    """For filling *path*, which nothing reads before its writer has synced and renamed it: no
    statement waits for the disk, and a crash may ruin the file. Raises :class:`sqlite3.Error`."""
    with closed_on_error(_open(path, "rw")) as raw:
        # Not a log: one that cannot be put back into the file when it is closed stays behind
        # without a word.
        raw.executescript("PRAGMA synchronous=OFF; PRAGMA journal_mode=MEMORY")
    return raw


def open_reader(path: Path) -> sqlite3.Connection:
    """A connection that cannot change *path*: opening and closing it leaves the file and its log
    as they were, byte for byte, even when the log needs recovery. Raises :class:`sqlite3.Error`."""
    with closed_on_error(_open(path, "ro")) as raw:
        raw.execute("PRAGMA cell_size_check=ON").close()
    return raw


def open_patiently(
    opener: Callable[[Path], sqlite3.Connection], path: Path, script: str, seconds: float
) -> sqlite3.Connection:
    """Open *path* and run *script*; retry for *seconds* while another process holds a lock."""
    give_up = time.monotonic() + seconds
    while True:
        try:
            with closed_on_error(opener(path)) as raw:
                raw.executescript(script)
            return raw
        except sqlite3.OperationalError as error:
            if not is_busy(error) or time.monotonic() >= give_up:
                raise
            time.sleep(BUSY_PAUSE)


def transaction(raw: sqlite3.Connection) -> sqlite3.Connection:
    """Begin a transaction, for ``with``: the driver commits at its end, or rolls back."""
    # IMMEDIATE: the lock is taken here, where waiting for it is harmless, and not at the first
    # change, where SQLite could only fail.
    raw.execute("BEGIN IMMEDIATE")
    return raw


def _open(path: Path, mode: str) -> sqlite3.Connection:
    return sqlite3.connect(
        f"{path.absolute().as_uri()}?mode={mode}",
        uri=True,
        # 0: waiting for another process's lock is done in Connection.run, where it can be cut.
        timeout=0,
        # None: transactions begin and end where this package says so, never by themselves.
        isolation_level=None,
        # The boot's check opens it in another thread than the one that will use it.
        check_same_thread=False,
        cached_statements=256,
    )


class StatementInterruptedError(Exception):
    """The statement ended because its caller was cancelled or the store is closing."""


class Call:
    """One statement on its way to a connection's thread and back. The thread writes the outcome
    before it hands the call back and never again, so neither side needs a lock.

    Args:
      work: runs in the thread; repeated while another process holds the lock.
      within: seconds from now, the wait for a thread included.
      joins: whether it may share a transaction with other changes.
    """

    def __init__(
        self, work: Callable[[sqlite3.Connection], Any], within: float, joins: bool
    ) -> None:
        self.work = work
        self.within = within
        self.deadline = time.monotonic() + within
        self.joins = joins
        self.task = trio.lowlevel.current_task()
        self.cancelled = False
        self.value: Any = None
        self.error: Exception | None = None
        self.seconds = 0.0


class Connection:
    """Opened when first needed, and used by one thread at a time.

    Args:
      busy_timeout: seconds to wait for a lock another process holds.
    """

    def __init__(self, path: Path, *, read_only: bool, busy_timeout: float) -> None:
        self._opener = open_reader if read_only else open_writer
        self._path = path
        self._read_only = read_only
        self._busy_timeout = busy_timeout
        self._raw: sqlite3.Connection | None = None
        self._call: Call | None = None
        self._deadline = 0.0
        self._late = False
        self._closing = False
        self.damaged = False
        """Set once SQLite reported damaged bytes through this connection."""

    @property
    def is_open(self) -> bool:
        return self._raw is not None

    def adopt(self, raw: sqlite3.Connection) -> None:
        """Use *raw*, opened already, instead of opening one on first use."""
        raw.set_progress_handler(self._should_stop, PROGRESS_STEPS)
        self._raw = raw

    def run(self, call: Call) -> Any:
        """Do the work of *call* under its deadline. Afterwards no transaction is open.

        Raises:
          DatabaseError: mapped from what SQLite reported, or the deadline.
          StatementInterruptedError: the caller was cancelled.
        """
        began = time.monotonic()
        self._begin(call)
        try:
            while True:
                raw = self._raw
                try:
                    if raw is None:
                        raw = self._opener(self._path)
                        self.adopt(raw)
                    result = call.work(raw)
                    break
                except sqlite3.OperationalError as error:
                    if not is_busy(error) or (raw is not None and raw.in_transaction):
                        raise
                    if time.monotonic() - began >= self._busy_timeout or self._should_stop():
                        raise
                    time.sleep(BUSY_PAUSE)
            if raw.in_transaction:
                raise stray_transaction()
            return result
        except _FAILURES as error:
            raise self._explain(error, call) from error
        finally:
            self._call = None
            self._leave_transaction()

    def run_group(self, calls: Iterable[Call], until: float) -> bool:
        """Do the work of all *calls*, each a single change, in one transaction, and note in each its
        value or error. A change that fails takes back itself alone, as it would outside a transaction.
        Any but the first is interrupted at *until* (monotonic seconds): those before it wait.

        Returns:
          False if nothing was kept, so that each that was taken from *calls* has to be run by itself:
          the lock was not to be had, the commit failed, or SQLite took back everything with one of
          them (no space, interrupted).
        """
        raw = self._raw
        if raw is None:
            return False
        try:
            raw.execute("BEGIN IMMEDIATE")
            latest = math.inf
            for call in calls:
                try:
                    self._begin(call, latest)
                    call.value = call.work(raw)
                except _FAILURES as error:
                    call.error = self._explain(error, call)
                except Exception as error:
                    # Before SQLite began with it: cancelled, or a value that raised of itself.
                    call.error = error
                if self._late or not raw.in_transaction:
                    return False
                latest = until
            self._call = None
            raw.execute("COMMIT")
        except sqlite3.Error:
            return False
        finally:
            self._call = None
            self._leave_transaction()
        return True

    def interrupt(self) -> None:
        """From any thread: make the running statement end, if there is one, and each that follows."""
        self._closing = True
        raw = self._raw
        if raw is not None:
            # Its thread may be closing it at this very moment.
            with contextlib.suppress(sqlite3.ProgrammingError):
                raw.interrupt()

    def close(self) -> None:
        raw, self._raw = self._raw, None
        if raw is not None:
            raw.close()

    def _begin(self, call: Call, latest: float = math.inf) -> None:
        self._late = False
        if self._closing or call.cancelled:
            raise StatementInterruptedError
        self._call = call
        self._deadline = min(call.deadline, latest)

    def _should_stop(self) -> bool:
        """Whether SQLite is to interrupt what it does; never outside a call, so that the outcome of a
        commit or a rollback is known."""
        call = self._call
        if call is None:
            return False
        self._late = time.monotonic() >= self._deadline
        return self._late or self._closing or call.cancelled

    def _explain(self, error: Exception, call: Call) -> Exception:
        if isinstance(error, sqlite3.OperationalError):
            # Lateness first: at its deadline a caller in the queue is cancelled, too.
            if self._late:
                return DatabaseLimitError(
                    "a database statement was interrupted",
                    why=f"it ran longer than {call.within:g} s",
                    remedy="ask for less at once, or raise the limit",
                    key="database.query_timeout",
                )
            if self._closing or call.cancelled:
                return StatementInterruptedError()
        if is_damage(error):
            self.damaged = True
        return map_error(error, self._path, read_only=self._read_only)

    def _leave_transaction(self) -> None:
        raw = self._raw
        if raw is None or not raw.in_transaction:
            return
        try:
            raw.execute("ROLLBACK")
        except sqlite3.Error:
            # A connection that cannot even roll back is not used again; closing it rolls back.
            self.close()
