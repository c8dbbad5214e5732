"""Waits for a peer that is starting, by repeating a request that it has not carried out."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import trio

from novacron.errors import NovaCronError
from novacron.network.errors import PeerNotServingError
from novacron.pacing.retry import RetryPolicy

T = TypeVar("T")

_PAUSES: Final = RetryPolicy(delay=0.05, max_delay=1.0)
_LAST_ATTEMPT_SECONDS: Final = 0.5
"""No attempt begins later before the deadline, so that the error names the cause, not a timeout."""


def find_not_serving(error: BaseException) -> PeerNotServingError | None:
    """Return the peer's "starting" response if *error* is it, or was translated from it."""
    found = error if isinstance(error, PeerNotServingError) else error.__cause__
    return found if isinstance(found, PeerNotServingError) else None


async def retry_while_starting(attempt: Callable[[float], Awaitable[T]], within: float) -> T:
    """Call *attempt* with the seconds that are left, until the peer has started.

    Raises the last attempt's error shortly before *within* seconds have passed, or before the
    deadline of an enclosing cancel scope.
    """
    deadline, seconds_left, failures = trio.current_time() + within, within, 0
    while True:
        try:
            return await attempt(seconds_left)
        except NovaCronError as exc:
            last_start = min(deadline, trio.current_effective_deadline()) - _LAST_ATTEMPT_SECONDS
            if find_not_serving(exc) is None or trio.current_time() >= last_start:
                raise
        failures += 1
        await trio.sleep_until(
            min(last_start, trio.current_time() + _PAUSES.nominal_delay(failures))
        )
        seconds_left = max(deadline - trio.current_time(), _LAST_ATTEMPT_SECONDS)
