"""The background task of a pool: reconnects after an outage, and notices a silent server.

A server that is stopped, or behind a dead path, closes no connection. If a statement has had no sign of
life for a while, the supervisor connects once more; if that fails, an outage begins.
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
"""Seconds between two attempts to find a server that is away; doubled each time. The longest is what
a node may be behind when the server is back; ten thousand nodes make two thousand attempts a second
of it, which a server that starts can bear."""

SILENT_AFTER = 1.0
"""Seconds without a sign of life after which the supervisor looks whether the server still answers.
Longer statements are rare, and the look costs them nothing."""

LOOK_AGAIN_AFTER = 10.0
"""Seconds after which a server that did answer is looked at again for the same statement."""


async def supervise(pool: Pool) -> None:
    """Look after *pool* until cancelled."""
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
        # Refilling is also how a node without calls notices an outage.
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
    """Seconds to wait before each attempt to find a server that is away."""
    delay = FIRST_DELAY
    while True:
        yield delay * random.uniform(0.75, 1.25)
        delay = min(2 * delay, LONGEST_DELAY)
