"""A blocking PostgreSQL connection for commands and migrations that detects a dead server.

Their statements may legitimately run long, so there is no fixed timeout. After a period of silence
a second connection is attempted. If the server accepts or refuses it, the wait continues; if it
does not respond, the first connection is aborted.
"""

from __future__ import annotations

import contextlib
import os
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, Self

import psycopg
import trio

from novacron.database.postgresql.dial import check_primary, check_settings, dial
from novacron.database.postgresql.errors import (
    INVALID_HOST_NAME,
    commit_unknown_error,
    connection_lost_error,
    map_failed_login,
    map_result,
    server_unavailable_error,
    trim_libpq_message,
)
from novacron.database.postgresql.target import (
    PgEndpoint,
    PgTarget,
    conninfo,
    format_duration,
    format_options,
    to_timeout_ms,
)
from novacron.database.postgresql.timeline import TIMELINE, Timeline, read_timeline
from novacron.database.store import (
    DatabaseInvalidError,
    DatabaseReadOnlyError,
    DatabaseTlsError,
    DatabaseUnreachableError,
    closed_on_error,
)
from novacron.errors import DatabaseError
from novacron.pacing import clock

MIN_CONNECT_TIMEOUT_SECONDS: Final = 2.0  # the driver's minimum


class PgSession:
    """A blocking connection in autocommit mode. Closing it rolls back any open transaction."""

    def __init__(self, target: PgTarget, endpoint: PgEndpoint, silence_seconds: float) -> None:
        """Connect. The server is probed after *silence_seconds* without a response."""
        self.target = target
        self.where = endpoint.address
        self.raw = _open_psycopg_connection(target, endpoint)
        self._watch = ConnectionWatchdog(
            self.raw, lambda: _open_psycopg_connection(target, endpoint).close(), silence_seconds
        )

    def fetch(self, statement: str, parameters: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
        """Run a statement and return all its rows."""
        with self.guarded():
            return self.raw.execute(statement.encode(), parameters or None).fetchall()

    def fetch_row(self, statement: str) -> tuple[Any, ...]:
        return self.fetch(statement)[0]

    def fetch_value(self, statement: str, parameters: tuple[Any, ...] = ()) -> Any:
        """Run a statement and return the first column of its first row, or None."""
        rows = self.fetch(statement, parameters)
        return rows[0][0] if rows else None

    def execute(self, statement: str, parameters: tuple[Any, ...] = ()) -> int:
        """Run a statement and return the number of rows that it changed."""
        with self.guarded():
            return self.raw.execute(statement.encode(), parameters or None).rowcount

    def begin(self, mode: str) -> None:
        """Begin a transaction with this *mode*, for instance ``READ ONLY``."""
        self.execute(f"BEGIN {mode}")

    def limit_lock_waits(self, seconds: float) -> None:
        """Wait at most *seconds* for a lock, until the transaction ends."""
        self.execute(f"SET LOCAL lock_timeout = {to_timeout_ms(seconds)}")

    def commit(self) -> None:
        """Commit; raise DatabaseOutcomeUnknownError if the connection is lost meanwhile."""
        try:
            with self.guarded():
                self.raw.commit()
        except DatabaseError as error:
            if self.raw.closed or self.raw.broken:
                raise commit_unknown_error(self.where, error.why) from error
            raise

    @contextmanager
    def guarded(self) -> Iterator[ConnectionWatchdog]:
        """Guard direct use of :attr:`raw`: detect a dead server and convert driver errors.

        Call :meth:`note_activity` on the yielded watchdog whenever the server responds.
        """
        try:
            with self._watch as watch:
                yield watch
        except psycopg.Error as error:
            raise self._convert_driver_error(error) from error
        except OSError as error:
            raise connection_lost_error(self.where, error.strerror or "") from error

    def close(self) -> None:
        self.raw.close()
        self._watch.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _convert_driver_error(self, error: psycopg.Error) -> DatabaseError:
        if self._watch.failure is not None:
            return self._watch.failure
        if error.pgresult is not None:
            return map_result(error.pgresult, self.where, reading=False, timeout_seconds=0.0)
        if isinstance(error, psycopg.DataError):
            return DatabaseInvalidError("a value cannot be stored in PostgreSQL", why=str(error))
        return connection_lost_error(self.where, trim_libpq_message(str(error)))


class ConnectionWatchdog:
    """A thread that aborts a connection to a dead server by only shutting down its socket."""

    def __init__(
        self, raw: psycopg.Connection[Any], probe: Callable[[], None], silence_seconds: float
    ) -> None:
        self._raw = raw
        self._probe = probe
        self._silence_seconds = silence_seconds
        self._last = clock.monotonic()
        self._waiting = 0
        self._closed = False
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self.failure: DatabaseError | None = None
        """Why the connection was aborted."""

    def note_activity(self) -> None:
        """Record that the server has just responded. Costs only a clock read."""
        self._last = clock.monotonic()

    def close(self) -> None:
        """Stop the watchdog thread and wait for it."""
        with self._changed:
            self._closed = True
            self._changed.notify()
        if self._thread is not None:
            self._thread.join()

    def __enter__(self) -> Self:
        self.note_activity()
        with self._changed:
            self._waiting += 1
            if self._thread is None:
                self._thread = threading.Thread(
                    target=self._abort_if_server_dead, name="postgresql-watch"
                )
                self._thread.start()
            self._changed.notify()
        return self

    def __exit__(self, *exception: object) -> None:
        with self._changed:
            self._waiting -= 1

    def _abort_if_server_dead(self) -> None:
        while True:
            with self._changed:
                if self._closed:
                    return
                left = self._last + self._silence_seconds - clock.monotonic()
                if not self._waiting or left > 0:
                    self._changed.wait(left if self._waiting else None)
                    continue
            failure: DatabaseError | None = None
            try:
                self._probe()
            except DatabaseUnreachableError as error:
                failure = error
            except Exception:
                pass
            with self._changed:
                if failure is not None and self._waiting and not self._closed:
                    self.failure = failure
                    self._shut_down_socket()
                    return
            self.note_activity()

    def _shut_down_socket(self) -> None:
        with contextlib.suppress(OSError, psycopg.Error):
            copy = socket.socket(fileno=os.dup(self._raw.fileno()))
            with contextlib.closing(copy):
                copy.shutdown(socket.SHUT_RDWR)


def open_session(target: PgTarget, silence_seconds: float, *, writable: bool) -> PgSession:
    """Open a blocking session to the first server that is not a superseded primary.

    With *writable*, standbys are skipped, and DatabaseReadOnlyError is raised if no reachable
    server is writable. Raises DatabaseError if none is reachable.
    """
    failures: list[DatabaseError] = []
    found: list[PgSession] = []
    for endpoint in target.endpoints:
        try:
            with closed_on_error(PgSession(target, endpoint, silence_seconds)) as session:
                check_settings(
                    target.pinned | _command_settings(target), session.fetch_row, session.where
                )
                if writable:
                    check_primary(session.raw.info.parameter_status, session.where, target)
            found.append(session)
        except DatabaseError as error:
            failures.append(error)
    chosen = _pick_newest_primary_session(found)
    for session in found:
        if session is not chosen:
            session.close()
    if chosen is not None:
        return chosen
    for failure in failures:
        # More useful than the error of another server that is down.
        if isinstance(failure, DatabaseReadOnlyError):
            raise failure
    if isinstance(failures[0], DatabaseTlsError):
        _diagnose_tls(target)
    raise failures[0]


def _pick_newest_primary_session(sessions: list[PgSession]) -> PgSession | None:
    if len(sessions) < 2:
        return sessions[0] if sessions else None
    timelines: dict[PgSession, Timeline | None] = {}
    for session in sessions:
        try:
            timelines[session] = read_timeline(session.fetch_row(TIMELINE))
        except DatabaseError:
            # The timeline is unavailable; if the server has failed, its first use will show that.
            timelines[session] = None
    for session, timeline in timelines.items():
        if timeline is None or not any(timeline.is_older(other) for other in timelines.values()):
            return session
    raise AssertionError("no PostgreSQL session has the newest timeline")


def _open_psycopg_connection(target: PgTarget, endpoint: PgEndpoint) -> psycopg.Connection[Any]:
    timeout = max(MIN_CONNECT_TIMEOUT_SECONDS, target.settings.connect_timeout)
    parameters = target.parameters(endpoint, None) | {"connect_timeout": str(round(timeout))}
    parameters["application_name"] = "novacron database"
    # A later option overrides an earlier one.
    parameters["options"] += " " + format_options(_command_settings(target))
    try:
        return psycopg.Connection[Any].connect(
            conninfo(parameters).decode("utf-8", "surrogateescape"),
            autocommit=True,
            prepare_threshold=None,
        )
    except UnicodeError as error:
        raise server_unavailable_error(endpoint.address, INVALID_HOST_NAME) from error
    except psycopg.Error as error:
        if isinstance(error, psycopg.errors.ConnectionTimeout):
            raise server_unavailable_error(
                endpoint.address, f"timed out after {timeout:g} s"
            ) from None
        # Not chained: the driver's exception contains the connection string with the password.
        used = error.pgconn is not None and error.pgconn.used_password
        raise map_failed_login(
            str(error), endpoint.address, user=target.settings.user, used_password=used
        ) from None


def _command_settings(target: PgTarget) -> dict[str, str]:
    """Return the session settings in which a command differs from a node.

    The watchdog replaces timeouts, and a standby does not support serializable transactions.
    """
    return {
        "statement_timeout": "0",
        "idle_in_transaction_session_timeout": "0",
        "lock_timeout": format_duration(target.query_timeout),
        "default_transaction_isolation": "read committed",
    }


def _diagnose_tls(target: PgTarget) -> None:
    """Connect as a node would, to raise a more detailed certificate error."""

    async def connect_and_close() -> None:
        """Open and close a PostgreSQL connection, only to raise its TLS error."""
        (await dial(target)).close()

    trio.run(connect_and_close)
