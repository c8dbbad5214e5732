"""Keeps the failure of one VM, pool or image from ending the work on all others."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterator

import trio

from novacron.errors import NovaCronError

log = logging.getLogger("novacron.orchestration")

FIRST_DELAY_SECONDS = 1.0
LONGEST_DELAY_SECONDS = 60.0


@contextlib.contextmanager
def contained(doing: str, vm: str = "") -> Iterator[None]:
    """Log an exception of the block as "cannot *doing*", and continue after the block."""
    try:
        yield
    except Exception as exc:
        expected = isinstance(exc, (NovaCronError, OSError))
        log.error(
            "cannot %s: %s", doing, exc, exc_info=not expected, extra={"vm": vm} if vm else {}
        )


async def keep_running(doing: str, loop: Callable[[], Awaitable[object]]) -> None:
    """Run *loop* until it returns. After an exception it is run again, with a growing delay."""
    delay_seconds = FIRST_DELAY_SECONDS
    while True:
        with contained(doing):
            await loop()
            return
        await trio.sleep(delay_seconds)
        delay_seconds = min(LONGEST_DELAY_SECONDS, delay_seconds * 2)
