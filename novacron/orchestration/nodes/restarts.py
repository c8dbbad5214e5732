"""Retries reads from another node across its restart."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import trio

from novacron.errors import NetworkError, TransientError, UnavailableError
from novacron.orchestration.nodes.forwarder import PeerUnansweredError

T = TypeVar("T")

RESTART_SECONDS: Final = 120.0
RETRY_SECONDS: Final = 1.0
RESTART_ERRORS: Final = (NetworkError, TransientError, UnavailableError)


async def read_with_retry(read: Callable[[], Awaitable[T]]) -> T:
    """Retry a pure *read* while its node restarts; PeerUnansweredError after RESTART_SECONDS."""
    deadline: float | None = None
    while True:
        try:
            return await read()
        except RESTART_ERRORS as exc:
            if deadline is None:
                deadline = trio.current_time() + RESTART_SECONDS
            if trio.current_time() >= deadline:
                raise PeerUnansweredError(exc.what, why=exc.why, remedy=exc.remedy) from exc
        await trio.sleep(RETRY_SECONDS)
