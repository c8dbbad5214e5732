"""Error isolation: a failure on one VM, pool or image must not stop work on the others."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio

from novacron.errors import NovaCronError

log = logging.getLogger("novacron.orchestration")

FIRST_DELAY_SECONDS = 1.0
MAX_DELAY_SECONDS = 60.0


class contained:
    """Log an exception in the block as "cannot *action*", and continue after the block."""

    def __init__(self, action: str, vm: str = "") -> None:
        self._action = action
        self._extra = {"vm": vm} if vm else {}

    def __enter__(self) -> None:
        return

    def __exit__(self, kind: object, exc: BaseException | None, traceback: object) -> bool:
        if not isinstance(exc, Exception):
            return False
        trace = None if isinstance(exc, NovaCronError | OSError) else exc
        log.error("cannot %s: %s", self._action, exc, exc_info=trace, extra=self._extra)
        return True


async def keep_running(action: str, loop: Callable[[], Awaitable[object]]) -> None:
    """Run *loop* until it returns, restarting it with back-off after an exception."""
    delay_seconds = FIRST_DELAY_SECONDS
    while True:
        with contained(action):
            await loop()
            return
        await trio.sleep(delay_seconds)
        delay_seconds = min(MAX_DELAY_SECONDS, delay_seconds * 2)
