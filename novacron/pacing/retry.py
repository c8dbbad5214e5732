"""When to try again: exponential back-off with jitter, a budget, and a reset. Pure."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterator


def backoff_delay(
    failures: int, first_seconds: float, max_seconds: float = math.inf, factor: float = 2.0
) -> float:
    """Return the delay in seconds, without jitter, after 1 or more consecutive *failures*."""
    # The exponent is capped: 2**1024 overflows a float, and no delay ever grows that far.
    return min(max_seconds, first_seconds * factor ** min(failures - 1, 64))


def backoff_delays(
    first_seconds: float, max_seconds: float, factor: float = 2.0
) -> Iterator[float]:
    """Yield the delays after the first failure, the second, and so on without end."""
    for failures in itertools.count(1):
        yield backoff_delay(failures, first_seconds, max_seconds, factor)


class RetryPolicy:
    """Delays of ``delay * factor**n``, at most ``max_delay`` seconds, each varied by ``jitter``.

    ``attempts`` includes the first try. The back-off resets after ``reset_after`` healthy seconds.
    """

    __slots__ = ("attempts", "delay", "factor", "jitter", "max_delay", "reset_after")

    def __init__(
        self,
        attempts: int = 4,
        delay: float = 1.0,
        factor: float = 2.0,
        max_delay: float = 30.0,
        jitter: float = 0.1,
        reset_after: float = 60.0,
    ) -> None:
        self.attempts = attempts
        self.delay = delay
        self.factor = factor
        self.max_delay = max_delay
        self.jitter = jitter
        self.reset_after = reset_after

    def nominal_delay(self, failures: int) -> float:
        """Return the delay in seconds, before jitter, after 1 or more consecutive *failures*."""
        return backoff_delay(failures, self.delay, self.max_delay, self.factor)

    def schedule(self) -> list[float]:
        """Return the nominal delays between the attempts of one start."""
        return [self.nominal_delay(n) for n in range(1, self.attempts)]


class Backoff:
    """One component's back-off state. *random* returns a number in [0, 1)."""

    __slots__ = ("_random", "failures", "policy", "ready_at")

    def __init__(self, policy: RetryPolicy, random: Callable[[], float]) -> None:
        self.policy = policy
        self.failures = 0
        self.ready_at: float | None = None
        self._random = random

    def note_ready(self, now: float) -> None:
        """Record when the component became ready; staying so resets the back-off."""
        self.ready_at = now

    def next_delay(self, now: float) -> float:
        """Count a failure at *now* (monotonic seconds) and return the delay before the next try."""
        if self.ready_at is not None and now - self.ready_at >= self.policy.reset_after:
            self.failures = 0
        self.ready_at = None
        self.failures += 1
        spread = self.policy.jitter * (2 * self._random() - 1)
        return self.policy.nominal_delay(self.failures) * (1 + spread)

    @property
    def exhausted(self) -> bool:
        """Whether the failures so far used up the budget of attempts."""
        return self.failures >= self.policy.attempts


def seconds_to_tick(now: float, period_seconds: float) -> float:
    """Return the time until the clock next shows a multiple of the period.

    Waking an idle process costs more than most polls do, and polls that wait for this share it.
    """
    left = period_seconds - now % period_seconds
    return left if left > period_seconds / 100 else left + period_seconds
