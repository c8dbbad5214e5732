"""The pool's background task: reconnects after an outage and detects an unresponsive server.

A frozen or unreachable server does not close its connections. If a statement gets no response for a
while, the supervisor opens another connection; if that fails, an outage starts.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

import trio

from novacron.database.postgresql.connection import PgConnection
from novacron.database.postgresql.dial import dial
from novacron.database.postgresql.pool import TICK_SECONDS, PgConnectionPool
from novacron.database.postgresql.target import PgEndpoint
from novacron.errors import NovaCronError
from novacron.pacing.retry import backoff_delays

MIN_RECONNECT_SECONDS, MAX_RECONNECT_SECONDS = 0.1, 5.0
"""Exponential back-off. The maximum bounds the recovery delay, and keeps ten thousand nodes to two
thousand attempts per second, which a starting server can handle."""

PROBE_AFTER_SECONDS = 1.0
"""Silence after which the server is probed. Long statements are rare and are not affected."""

PROBE_INTERVAL_SECONDS = 10.0  # between probes during the same statement


async def supervise(pool: PgConnectionPool) -> None:
    """Reconnect, trim and refill *pool*, and probe a silent server, until cancelled."""
    probed: dict[PgConnection, float] = {}
    while True:
        with trio.move_on_after(TICK_SECONDS):
            await pool.lost.wait()
        pauses = reconnect_delays()
        while pool.outage is not None:
            await trio.sleep(next(pauses))
            await _probe_database_server(pool, None)
        pool.trim()
        now = trio.current_time()
        busy = {each: each.busy_since for each in pool.used if each.busy_since is not None}
        probed = {
            each: at
            for each, at in probed.items()
            if each.idle_since < at and now - at < PROBE_INTERVAL_SECONDS
        }
        silent = any(
            now - at > PROBE_AFTER_SECONDS and each not in probed for each, at in busy.items()
        )
        if silent:
            probed = dict.fromkeys(busy, now)
        # Refilling also lets an idle node detect an outage.
        short = pool.connection_count < pool.target.settings.pool_min
        refused = pool.refusal is not None and now - pool.dial_after > MAX_RECONNECT_SECONDS
        if silent or short or refused:
            await _probe_database_server(pool, pool.preferred)


async def _probe_database_server(pool: PgConnectionPool, preferred: PgEndpoint | None) -> None:
    try:
        connection = await dial(pool.target, preferred)
    except NovaCronError as error:
        pool.note_failure(error)
        return
    pool.refusal = None
    if pool.outage is None and pool.connection_count >= pool.target.settings.pool_max:
        connection.close()
    else:
        pool.adopt(connection)


def reconnect_delays() -> Iterator[float]:
    """Yield the seconds to wait before each reconnection attempt, with back-off and jitter."""
    for delay in backoff_delays(MIN_RECONNECT_SECONDS, MAX_RECONNECT_SECONDS):
        yield delay * random.uniform(0.75, 1.25)
