"""A bounded pool of PostgreSQL connections that tracks server outages.

The first failed connection starts an outage. Calls then fail fast until the
:mod:`~novacron.database.postgresql.supervisor` has reconnected.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Awaitable, Callable

import trio

from novacron.database.metrics import WAITING
from novacron.database.postgresql.connection import PgConnection
from novacron.database.postgresql.dial import dial
from novacron.database.postgresql.errors import server_unavailable_error
from novacron.database.postgresql.exchange import SessionMode
from novacron.database.postgresql.target import PgEndpoint, PgTarget
from novacron.database.store import (
    MAX_WAITING,
    DatabaseCredentialsError,
    DatabaseLimitError,
    DatabaseStaleError,
    DatabaseUnreachableError,
    database_busy_error,
    database_closed_error,
)
from novacron.errors import DatabaseError, NovaCronError
from novacron.observe import Gauge
from novacron.pacing import clock

logger = logging.getLogger("novacron.database")

OUTAGE = Gauge("novacron_database_away", "1 while the database server is unavailable, else 0.")
CONNECTIONS = Gauge("novacron_database_connections", "Connections to the database server.")

TICK_SECONDS = 0.5
"""The supervisor's interval, and the retry delay after a refused connection."""
IDLE_TIMEOUT_SECONDS = 300.0  # for connections above pool_min


class Outage:
    def __init__(self, error: NovaCronError) -> None:
        self.error = error
        self.since = clock.wall()

    def describe(self) -> str:
        """Return a message that says since when and why PostgreSQL is unavailable."""
        stamp = time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime(self.since))
        return f"PostgreSQL has been unavailable since {stamp}: {self.error}"


class PgConnectionPool:
    def __init__(self, target: PgTarget) -> None:
        self.target = target
        self._free = trio.Semaphore(target.settings.pool_max, max_value=target.settings.pool_max)
        self._idle: list[PgConnection] = []
        self.used: set[PgConnection] = set()
        self._waiters: set[trio.CancelScope] = set()
        self.preferred: PgEndpoint | None = None
        self.outage: Outage | None = None
        self.lost = trio.Event()
        self._closed = False
        self._unused = trio.Event()
        self._returned = trio.lowlevel.ParkingLot()
        self.refusal: NovaCronError | None = None
        """Why the server refuses new connections while the open ones still work."""
        self.dial_after = 0.0
        """Trio time before which a refused connection is not retried."""
        self.waiting = 0
        OUTAGE.set(0.0)

    @property
    def connection_count(self) -> int:
        return len(self._idle) + len(self.used)

    @property
    def server(self) -> str:
        """``host:port`` of the server in use, as far as it is known."""
        return (self.preferred or self.target.endpoints[0]).address

    def in_use(self) -> PgEndpoint | None:
        """Return the server in use, or None during an outage."""
        return None if self._closed or self.outage is not None else self.preferred

    def check(self) -> None:
        """Raise if the pool is closed or the server is unavailable."""
        if self._closed:
            raise database_closed_error()
        if self.outage is not None:
            raise self._error_for_outage(self.outage)

    def adopt(self, connection: PgConnection) -> None:
        """Add a connection that was opened elsewhere to the pool, ending any outage."""
        if self._closed:
            connection.close()
            return
        if self.outage is not None:
            self.lost = trio.Event()
            seconds = round(clock.wall() - self.outage.since, 3)
            self.outage = None
            OUTAGE.set(0.0)
            logger.info(
                "PostgreSQL is available again",
                extra={"server": connection.where, "away_seconds": seconds},
            )
        self._prefer_server(connection)
        self._add_idle_connection(connection)

    async def acquire(self, mode: SessionMode | None, deadline: float) -> PgConnection:
        """Take a live connection from the pool; return it with :meth:`release`.

        Raises:
          DatabaseUnreachableError: the server is unavailable.
          DatabaseLimitError: none became free by *deadline* (Trio time), or the queue is full.
          DatabaseError: as :func:`~novacron.database.postgresql.dial.dial`.
        """
        self.check()
        await trio.lowlevel.checkpoint_if_cancelled()
        try:
            self._free.acquire_nowait()
        except trio.WouldBlock:
            await self._wait(self._free.acquire, deadline)
        try:
            self.check()
            connection = self._take_idle_connection(mode) or await self._open_or_wait(
                mode, deadline
            )
        except BaseException:
            self._free.release()
            raise
        self.used.add(connection)
        return connection

    def release(self, connection: PgConnection) -> None:
        """Return *connection* to the pool, or close it if it is no longer usable."""
        self.used.discard(connection)
        if connection.usable and not self._closed and self.outage is None:
            self._add_idle_connection(connection)
        else:
            connection.close()
            # Callers waiting for this connection may now have to open a new one.
            self._returned.unpark_all()
        if self._closed and not self.used:
            self._unused.set()
        self._free.release()

    def _add_idle_connection(self, connection: PgConnection) -> None:
        connection.idle_since = trio.current_time()
        self._idle.append(connection)
        self._returned.unpark()

    def _take_idle_connection(self, mode: SessionMode | None) -> PgConnection | None:
        idle = self._idle
        while idle:
            # Most recently used first, so that surplus connections age out.
            place = len(idle) - 1
            if idle[place].mode != mode:
                place = next((n for n, each in enumerate(idle) if each.mode == mode), place)
            connection = idle.pop(place)
            if connection.is_alive():
                return connection
            connection.close()
        return None

    async def _open_or_wait(self, mode: SessionMode | None, deadline: float) -> PgConnection:
        """Open a connection, or wait for an idle one if the server is full or refuses the login."""
        while True:
            now = trio.current_time()
            if self.refusal is None or not self.connection_count or now >= self.dial_after:
                self.dial_after = now + TICK_SECONDS
                try:
                    connection = await self._open_connection(deadline)
                except NovaCronError as error:
                    if not self._is_refusal(error):
                        raise
                    self.refusal = error
                else:
                    return connection
            # One waiting call at a time tries to connect again.
            with trio.move_on_at(min(deadline, self.dial_after)):
                await self._wait(self._returned.park, math.inf)
            self.check()
            idle = self._take_idle_connection(mode)
            if idle is not None:
                return idle
            if self.refusal is not None and trio.current_time() >= deadline:
                raise _copy_error(self.refusal)

    def _is_refusal(self, error: NovaCronError) -> bool:
        """Return whether *error* only prevents new connections, while open ones still work."""
        return bool(self.connection_count) and not isinstance(
            error, DatabaseUnreachableError | DatabaseStaleError | DatabaseLimitError
        )

    async def _open_connection(self, deadline: float) -> PgConnection:
        with trio.CancelScope(deadline=deadline) as scope:
            try:
                connection = await dial(self.target, self.preferred)
            except DatabaseError as error:
                self.note_failure(error)
                raise
            except NovaCronError as error:
                # A secret is unreadable; callers expect only database errors.
                self.note_failure(error)
                raise DatabaseCredentialsError(
                    error.what, why=error.why, remedy=error.remedy, key=error.key
                ) from error
            self._prefer_server(connection)
            self.refusal = None
            if self._closed:
                connection.close()
                raise database_closed_error()
            return connection
        assert scope.cancelled_caught
        raise database_busy_error("timed out opening a connection", "database.query_timeout")

    async def _wait(self, acquire: Callable[[], Awaitable[None]], deadline: float) -> None:
        """Wait for *acquire* in a bounded queue. An outage ends the wait at once."""
        key = "database.postgresql.pool_max"
        if self.waiting >= MAX_WAITING:
            raise database_busy_error(
                f"{MAX_WAITING} calls are already waiting for a connection", key
            )
        self.waiting += 1
        WAITING.set(self.waiting)
        seconds = deadline - trio.current_time()
        wait_scope = trio.CancelScope(deadline=deadline)
        self._waiters.add(wait_scope)
        try:
            with wait_scope:
                await acquire()
                return
        finally:
            self._waiters.discard(wait_scope)
            self.waiting -= 1
            WAITING.set(self.waiting)
        self.check()
        raise database_busy_error(f"no connection became free within {seconds:.3g} s", key)

    def note_read_only(self, connection: PgConnection) -> None:
        """Close *connection* and the idle connections to its server, which has become read-only."""
        if self.preferred == connection.endpoint:
            self.preferred = None
        connection.close()
        for other in [each for each in self._idle if each.endpoint == connection.endpoint]:
            self._idle.remove(other)
            other.close()

    def _prefer_server(self, connection: PgConnection) -> None:
        """Prefer *connection*'s server; close superseded primaries, whose writes must not count."""
        self.preferred = connection.endpoint
        if connection.timeline is None:
            return
        for other in (*self._idle, *self.used):
            if other.timeline is not None and other.timeline.is_older(connection.timeline):
                other.close()

    def note_failure(self, error: NovaCronError) -> None:
        """Record a connection failure, as a refusal or as an outage."""
        if self._is_refusal(error):
            if self.refusal is None:
                logger.warning(
                    "PostgreSQL refuses new connections; the open ones stay in use",
                    extra={"server": self.server, "why": str(error)},
                )
            self.refusal = error
            self.dial_after = trio.current_time() + TICK_SECONDS
            return
        if self.outage is not None:
            self.outage.error = error
        elif not self._closed:
            self.outage = Outage(error)
            self.refusal = None
            OUTAGE.set(1.0)
            logger.warning(
                "PostgreSQL is unavailable; reconnecting in the background",
                extra={"server": self.server, "why": str(error)},
            )
            self._abort_all()
            self.lost.set()

    def _abort_all(self) -> None:
        """Close all connections and cancel all waiting calls."""
        for connection in (*self._idle, *self.used):
            connection.close()
        self._idle.clear()
        for scope in self._waiters:
            scope.cancel()

    def _error_for_outage(self, outage: Outage) -> NovaCronError:
        error = outage.error
        stamp = time.strftime("%H:%M:%SZ", time.gmtime(outage.since))
        if isinstance(error, DatabaseError):
            return _copy_error(error, f" (since {stamp})")
        return server_unavailable_error(self.server, f"{error.what}: {error.why} (since {stamp})")

    def trim(self) -> None:
        """Close idle connections that are dead, or old and above ``pool_min``."""
        now = trio.current_time()
        for connection in [each for each in self._idle if not each.is_alive()]:
            self._idle.remove(connection)
            connection.close()
        CONNECTIONS.set(float(self.connection_count))
        spare = self.connection_count - self.target.settings.pool_min
        for connection in self._idle[: max(spare, 0)]:
            # From the front: the oldest.
            if now - connection.idle_since > IDLE_TIMEOUT_SECONDS:
                self._idle.remove(connection)
                connection.close()

    async def close(self, grace: float) -> None:
        """Close the pool, giving running statements *grace* seconds to finish."""
        self._closed = True
        for scope in self._waiters:
            scope.cancel()
        with trio.move_on_after(grace):
            if self.used:
                await self._unused.wait()
        self._abort_all()
        self.target.close()
        OUTAGE.remove()
        CONNECTIONS.remove()


def _copy_error(error: NovaCronError, more: str = "") -> NovaCronError:
    """Return a copy of *error*, since re-raising an exception accumulates tracebacks."""
    return type(error)(error.what, why=f"{error.why}{more}", remedy=error.remedy, key=error.key)
