"""Arithmetic on transfer rates: the recent rate, the time left, and the shares of a limit."""

from __future__ import annotations

from collections import deque
from typing import Final

WINDOW_SECONDS: Final = 5.0
"""Long enough for a steady display, short enough to show a stall."""


class RateMeter:
    """Measures a counter's rate over a sliding window, given monotonic times and totals."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque()

    def add_sample(self, now: float, count: int) -> None:
        samples = self._samples
        if samples and count < samples[-1][1]:
            samples.clear()  # the counter was reset
        samples.append((now, count))
        # Keep one sample older than the window, so that the rate spans all of it.
        while len(samples) > 2 and now - samples[1][0] >= WINDOW_SECONDS:
            samples.popleft()

    def rate(self, now: float) -> float:
        """Return the counter's rate per second; 0 before there are two samples."""
        if len(self._samples) < 2:
            return 0.0
        (begin, first), (_, last) = self._samples[0], self._samples[-1]
        return (last - first) / max(now - begin, 1e-3)

    def reset(self) -> None:
        self._samples.clear()


def eta_seconds(left: int, rate: float) -> float | None:
    """Return the estimated seconds to send *left* bytes, or None if the rate is zero."""
    if left <= 0:
        return 0.0
    return left / rate if rate > 0 else None


def split_limit(limit_bps: int, large: int, small: bool) -> int:
    """Split *limit_bps* equally among *large* objects and the group of small ones; 0 for none.

    The engine has no per-transfer limit, as a shared bucket would add a contended lock per chunk.
    Equal shares can only make a transfer too slow, never too fast. Small objects are charged before
    they start, since each would begin with its own burst.
    """
    if not limit_bps:
        return 0
    return max(1, limit_bps // max(1, large + small))
