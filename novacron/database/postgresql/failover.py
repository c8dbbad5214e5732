"""Polls the unused servers, and switches the pool to a primary promoted while the old one runs."""

from __future__ import annotations

import logging
import random

import trio

from novacron.database.postgresql.connection import PgConnection
from novacron.database.postgresql.dial import dial_one
from novacron.database.postgresql.pool import PgConnectionPool
from novacron.database.postgresql.target import PgEndpoint
from novacron.database.postgresql.timeline import Timeline, split_brain_error
from novacron.database.store import DatabaseStaleError
from novacron.errors import NovaCronError

logger = logging.getLogger("novacron.database")

POLL_INTERVAL_SECONDS = 10.0
"""Each poll is a login; a thousand nodes cause a hundred per second, about half a core.

A node may write to a superseded primary for this long. With synchronous replication, those writes
are not acknowledged and trigger an immediate poll.
"""
MIN_POLL_INTERVAL_SECONDS = 1.0


class FailoverMonitor:
    def __init__(self, pool: PgConnectionPool) -> None:
        self._pool = pool
        self._target = pool.target
        self._poll_requested = trio.Event()
        self.rival: DatabaseStaleError | None = None
        """The error for a second writable server, as of the last poll."""

    def request_poll(self) -> None:
        """Poll the other servers soon, because the primary may have been superseded."""
        self._poll_requested.set()

    async def watch(self) -> None:
        """Poll the other servers periodically until cancelled."""
        while True:
            await trio.sleep(MIN_POLL_INTERVAL_SECONDS)
            with trio.move_on_after(POLL_INTERVAL_SECONDS * random.uniform(0.75, 1.25)):
                await self._poll_requested.wait()
            self._poll_requested = trio.Event()
            current = self._pool.in_use()
            if current is not None:
                await self._poll_for_new_primary(current)

    async def _poll_for_new_primary(self, current: PgEndpoint) -> None:
        rival: DatabaseStaleError | None = None
        for endpoint in self._target.endpoints:
            used = self._target.timelines.newest
            if endpoint == current or used is None:
                continue
            try:
                connection = await dial_one(self._target, endpoint)
            except DatabaseStaleError as error:
                rival = error
                continue
            except NovaCronError:
                continue
            found = connection.timeline
            if found is not None and used.is_older(found) and self._pool.in_use() is not None:
                self._switch_to_new_primary(connection, current)
                rival = None
                break
            connection.close()
            if found is not None and await self._is_second_primary(found, current):
                rival = split_brain_error(connection.where, found)
        if rival is not None and self.rival is None:
            logger.warning("a second PostgreSQL server is writable", extra={"why": str(rival)})
        self.rival = rival

    async def _is_second_primary(self, found: Timeline, current: PgEndpoint) -> bool:
        """Return whether *found* is a second primary; requeries the one in use, which may restart."""
        try:
            connection = await dial_one(self._target, current)
        except NovaCronError:
            return False
        connection.close()
        return connection.timeline is not None and connection.timeline.is_rival(found)

    def _switch_to_new_primary(self, connection: PgConnection, current: PgEndpoint) -> None:
        logger.warning(
            "switching to a newly promoted PostgreSQL server",
            extra={"server": connection.where, "was": current.address},
        )
        self._pool.adopt(connection)
