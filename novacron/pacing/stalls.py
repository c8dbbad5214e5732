"""Timeouts that do not count the time in which this node itself has stalled.

A node that was stopped, swapped out or starved, or whose event loop was blocked, wakes with Trio's
deadlines passed and the responses unread. It would blame QEMU for its own silence. So a timeout that
judges another process runs on a clock that stands still while the event loop is late.

Leases and the fence must never use this clock: the other nodes' time goes on. Note also that
``trio.current_effective_deadline`` does not see these timeouts.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from types import TracebackType
from typing import Final, Self

import trio

TICK_SECONDS: Final = 0.1
"""The most that one stall, or one slow turn of the event loop, takes from a timeout."""
_JITTER_SECONDS: Final = 0.005
"""Even an idle event loop wakes a little late."""


class _Clock:
    """Trio's time without the stalls. It ticks only while a timeout is open."""

    def __init__(self) -> None:
        self.deadlines: dict[trio.CancelScope, float] = {}
        self._stalled_seconds = 0.0
        self._tick: trio.CancelScope | None = None

    def now(self) -> float:
        due = math.inf if self._tick is None else self._tick.deadline
        return min(trio.current_time(), due) - self._stalled_seconds

    def cancel_after(self, scope: trio.CancelScope, seconds: float) -> None:
        if seconds <= 0:
            scope.cancel()
            return
        if self._tick is None:
            self._tick = trio.move_on_at(trio.current_time() + TICK_SECONDS)
            trio.lowlevel.spawn_system_task(self._run)
        self.deadlines[scope] = self.now() + seconds
        if (due := self.deadlines[scope] + self._stalled_seconds) < self._tick.deadline:
            self._tick.deadline = due

    async def _run(self) -> None:
        while self._tick is not None:
            with self._tick:
                await trio.sleep_forever()
            now = trio.current_time()
            if (late_seconds := now - self._tick.deadline) > _JITTER_SECONDS:
                self._stalled_seconds += late_seconds
            wake_at = now + TICK_SECONDS
            for scope, deadline in list(self.deadlines.items()):
                if (due := deadline + self._stalled_seconds) <= now:
                    del self.deadlines[scope]
                    scope.cancel()
                else:
                    wake_at = min(wake_at, due)
            self._tick = trio.move_on_at(wake_at) if self.deadlines else None


_CLOCK: Final = trio.lowlevel.RunVar[_Clock]("clock without stalls")


def _clock() -> _Clock:
    try:
        return _CLOCK.get()
    except LookupError:
        _CLOCK.set(_Clock())
        return _CLOCK.get()


class Timeout:
    """Cancels its ``with`` block once the node has run for *seconds*."""

    def __init__(self, seconds: float, *, shield: bool = False) -> None:
        self._seconds = seconds
        self._scope = trio.CancelScope(shield=shield)
        self._clock = _clock()

    def __enter__(self) -> Self:
        self._scope.__enter__()
        self._clock.cancel_after(self._scope, self._seconds)
        self._began = self._clock.now()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        self._clock.deadlines.pop(self._scope, None)
        return self._scope.__exit__(kind, error, traceback)

    @property
    def cancelled_caught(self) -> bool:
        return self._scope.cancelled_caught

    @property
    def elapsed_seconds(self) -> float:
        """How long the node has run since the block began. Read it inside the block."""
        return self._clock.now() - self._began

    def restart(self, seconds: float) -> None:
        """Allow *seconds* from now, as after progress, unless the timeout has ended."""
        if self._scope in self._clock.deadlines:
            self._clock.cancel_after(self._scope, seconds)


def move_on_after(seconds: float, *, shield: bool = False) -> Timeout:
    """Like ``trio.move_on_after``, without the node's own stalls."""
    return Timeout(seconds, shield=shield)


@contextlib.contextmanager
def fail_after(seconds: float) -> Iterator[Timeout]:
    """Like ``trio.fail_after``, without the node's own stalls. Raises trio.TooSlowError."""
    with Timeout(seconds) as timeout:
        yield timeout
    if timeout.cancelled_caught:
        raise trio.TooSlowError


def stopwatch() -> contextlib.AbstractContextManager[Timeout]:
    """Measure ``elapsed_seconds`` for a loop that gives up between its steps, and cancel nothing."""
    return fail_after(math.inf)
