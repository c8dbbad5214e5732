"""Waiting for a state that announces itself with no event.

The deadlines are only against what hangs. All times are in seconds.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

import trio

from novacron.pacing.timeouts import hang_timeout

T = TypeVar("T")

DEADLINE = hang_timeout(30.0)


def poll(condition: Callable[[], T], *, is_last: bool = False) -> T | None:
    """A file may vanish between a condition's listing and its reading. That only means not yet."""
    try:
        return condition()
    except FileNotFoundError:
        if is_last:
            raise
        return None


def wait_until(
    condition: Callable[[], T],
    what: object = "the condition",
    *,
    within: float = DEADLINE,
    every: float = 0.01,
    up_to: float = 0,
) -> T:
    """Return the first true result of *condition*.

    Raise *every* where the condition starts a command or asks a node, which limits its callers.
    With *up_to*, the pauses grow to that length.
    """
    deadline = time.monotonic() + within
    while not (result := poll(condition, is_last=time.monotonic() >= deadline)):
        assert time.monotonic() < deadline, f"timed out after {within:g} s waiting for {what}"
        time.sleep(every)
        every = max(every, min(every * 1.5, up_to))
    return result


async def until(
    condition: Callable[[], T],
    within: float = DEADLINE,
    *,
    every: float = 0.002,
    real_time: bool = False,
) -> T:
    """The same on Trio's clock, or in *real_time* for a worker thread while that clock is stopped."""
    now = time.monotonic if real_time else trio.current_time
    deadline = now() + within
    while not (result := poll(condition, is_last=now() >= deadline)):
        assert now() < deadline, f"timed out after {within:g} s waiting for the condition"
        if real_time:
            await trio.to_thread.run_sync(time.sleep, every)
        else:
            await trio.sleep(every)
    return result
