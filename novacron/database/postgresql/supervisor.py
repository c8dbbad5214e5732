"""The pool's background task: reconnects after an outage and detects an unresponsive server.

A frozen or unreachable server does not close its connections. If a statement gets no response for a
while, the supervisor opens another connection; if that fails, an outage starts.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

import trio

from novacron.database.postgresql.connection import Connection
from novacron.database.postgresql.dial import dial
from novacron.database.postgresql.pool import TICK, Pool
from novacron.database.postgresql.target import Endpoint
from novacron.errors import NovaCronError

FIRST_DELAY, LONGEST_DELAY = 0.1, 5.0
"""Exponential back-off. The maximum bounds the recovery delay, and keeps ten thousand nodes to two
thousand attempts per second, which a starting server can handle."""

SILENT_AFTER = 1.0
"""Silence after which the server is probed. Long statements are rare and are not affected."""

LOOK_AGAIN_AFTER = 10.0
"""Between probes during the same statement."""


async def supervise(pool: Pool) -> None:
    """Reconnect, trim and refill *pool*, and probe a silent server, until cancelled."""
    probed: dict[Connection, float] = {}
    while True:
        with trio.move_on_after(TICK):
            await pool.lost.wait()
        pauses = pauses_between_attempts()
        while pool.outage is not None:
            await trio.sleep(next(pauses))
            await _probe(pool, None)
        pool.trim()
        now = trio.current_time()
        busy = {each: each.busy_since for each in pool.used if each.busy_since is not None}
        probed = {
            each: at
            for each, at in probed.items()
            if each.idle_since < at and now - at < LOOK_AGAIN_AFTER
        }
        silent = any(now - at > SILENT_AFTER and each not in probed for each, at in busy.items())
        if silent:
            probed = dict.fromkeys(busy, now)
        # Refilling also lets an idle node detect an outage.
        short = pool.connections < pool.target.settings.pool_min
        refused = pool.refusal is not None and now - pool.dial_after > LONGEST_DELAY
        if silent or short or refused:
            await _probe(pool, pool.preferred)


async def _probe(pool: Pool, preferred: Endpoint | None) -> None:
    try:
        connection = await dial(pool.target, preferred)
    except NovaCronError as error:
        pool.note_failure(error)
        return
    pool.refusal = None
    if pool.outage is None and pool.connections >= pool.target.settings.pool_max:
        connection.close()
    else:
        pool.adopt(connection)


def pauses_between_attempts() -> Iterator[float]:
    """Yield the seconds to wait before each reconnection attempt, with back-off and jitter."""
    delay = FIRST_DELAY
    while True:
        yield delay * random.uniform(0.75, 1.25)
        delay = min(2 * delay, LONGEST_DELAY)
