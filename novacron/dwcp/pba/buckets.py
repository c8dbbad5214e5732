"""Detects cloud token-bucket shaping: full speed until a budget is spent, then the refill rate.

Recent samples cannot predict the drop, but the bytes sent before earlier drops can.
"""

from __future__ import annotations

from collections import deque
from statistics import median

# A drop is a steady rate, a short transition, then a much lower steady rate.
_BEFORE_SECONDS, _BETWEEN_SECONDS, _AFTER_SECONDS = 30, 2, 6
_FLAT_RATIO = 0.1
_DROP_RATIO = 0.7
_BUDGET_TOLERANCE = 0.15
_MAX_RUNS = 256


class TokenBucketEstimator:
    """A link's token bucket, estimated from its rate drops; rates are in bytes per second."""

    def __init__(self) -> None:
        self.high = self.low = 0.0
        self.throttled = False
        self._budgets: deque[float] = deque(maxlen=15)
        self._recent: deque[float] = deque(
            maxlen=_BEFORE_SECONDS + _BETWEEN_SECONDS + _AFTER_SECONDS
        )
        self._spent = 0.0
        # Bytes and seconds of each busy period plus the pause after it. The refill rate is unknown
        # until the first drop, so the spent tokens are computed afterwards.
        self._runs = deque([[0.0, 0.0]], maxlen=_MAX_RUNS)
        self._paused = False
        self._was_full = True
        self._contradictions = 0

    def observe(self, rate: float) -> None:
        """Record the link's rate for one second under load."""
        if self._paused:
            self._runs.append([0.0, 0.0])
            self._paused = False
        self._runs[-1][0] += rate
        self._runs[-1][1] += 1
        self._recent.append(rate)
        if self._budgets:
            self._spend_tokens(rate - self.low)
            self.throttled = rate * _DROP_RATIO < self.low
            self._check_estimate()
        if (
            len(self._recent) == self._recent.maxlen
            and rate < _DROP_RATIO * self._recent[_BEFORE_SECONDS - 1]
        ):
            self._learn_from_rate_drop()

    def record_idle(self, seconds: float) -> None:
        """Record idle time on the link, which refills its traffic shaper's estimated bucket."""
        self._runs[-1][1] += seconds
        self._paused = True
        self._spend_tokens(-seconds * self.low)

    def seconds_left(self, rate: float) -> float | None:
        """Return the seconds until the bucket empties at *rate*; None if it will not."""
        if not self._budgets or rate <= self.low:
            return None
        return max(median(self._budgets) - self._spent, 0.0) / (rate - self.low)

    def _spend_tokens(self, tokens: float) -> None:
        """Deduct *tokens* from the estimated token bucket of the link's traffic shaper."""
        self._spent = max(self._spent + tokens, 0.0)
        self._was_full |= self._spent == 0

    def _check_estimate(self) -> None:
        """Discard the estimate if the link stays slow with tokens or fast without them."""
        share = self._spent / median(self._budgets)
        if self.throttled:
            wrong = share < 1 - 2 * _BUDGET_TOLERANCE
        else:
            wrong = share > 1 + _BUDGET_TOLERANCE * self._was_full
        self._contradictions = self._contradictions + 1 if wrong else 0
        # Each observed drop raises the number of contradictions tolerated.
        if self._contradictions >= 3 * len(self._budgets):
            self._budgets.clear()
            self._contradictions, self.throttled = 0, False

    def _learn_from_rate_drop(self) -> None:
        """Estimate a traffic shaper's burst budget and rates from a sudden throughput drop."""
        recent = list(self._recent)
        before, after = sorted(recent[:_BEFORE_SECONDS])[3:-3], sorted(recent[-_AFTER_SECONDS:])
        high, low = median(before), median(after)
        flat = (
            before[-1] - before[0] < 2 * _FLAT_RATIO * high
            and after[-1] - after[0] < _FLAT_RATIO * low
        )
        if not flat or low >= _DROP_RATIO * high:
            return
        if abs(low - self.low) > _FLAT_RATIO * low:
            self._budgets.clear()
        if not self._budgets:
            spent = 0.0
            for sent, seconds in self._runs:
                spent = max(spent + sent - low * seconds, 0.0)
            # Short bursts with long pauses have spent no budget.
            if spent < (high - low) * _BEFORE_SECONDS / 2:
                self.throttled = False
                return
            self._budgets.append(spent)
        elif self._was_full and self._spent > 0:
            self._budgets.append(self._spent)
        self.high, self.low, self.throttled = high, low, True
        self._spent, self._was_full = median(self._budgets), False
        self._recent.clear()
