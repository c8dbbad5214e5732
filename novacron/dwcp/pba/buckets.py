"""Token buckets of clouds: full speed until a budget is spent, then the rate at which it refills.

No window of recent seconds announces that drop. The bytes sent before earlier drops do.
"""

from __future__ import annotations

from collections import deque
from statistics import median

# A drop is a flat rate, a second or two between, and a flat rate far below.
_BEFORE, _BETWEEN, _AFTER = 30, 2, 6
_FLAT = 0.1
_DROP = 0.7
_BUDGETS_DIFFER = 0.15
_MOST_RUNS = 256


class Bucket:
    """A link's token bucket, estimated from the drops of its rate. Rates are in bytes a second."""

    def __init__(self) -> None:
        self.high = self.low = 0.0
        self.throttled = False
        self._budgets: deque[float] = deque(maxlen=15)
        self._recent: deque[float] = deque(maxlen=_BEFORE + _BETWEEN + _AFTER)
        self._spent = 0.0
        # Bytes and seconds of each run with the pause after it. Before the first drop the rate of
        # refill is not known, so what was spent is worked out afterwards.
        self._runs = deque([[0.0, 0.0]], maxlen=_MOST_RUNS)
        self._paused = False
        self._was_full = True
        self._contradictions = 0

    def observe(self, rate: float) -> None:
        """Take in one second under load."""
        if self._paused:
            self._runs.append([0.0, 0.0])
            self._paused = False
        self._runs[-1][0] += rate
        self._runs[-1][1] += 1
        self._recent.append(rate)
        if self._budgets:
            self._spend(rate - self.low)
            self.throttled = rate * _DROP < self.low
            self._doubt()
        if len(self._recent) == self._recent.maxlen and rate < _DROP * self._recent[_BEFORE - 1]:
            self._learn_drop()

    def idle(self, seconds: float) -> None:
        self._runs[-1][1] += seconds
        self._paused = True
        self._spend(-seconds * self.low)

    def seconds_left(self, rate: float) -> float | None:
        """How long the link can keep *rate*; None if no bucket is known to end it."""
        if not self._budgets or rate <= self.low:
            return None
        return max(median(self._budgets) - self._spent, 0.0) / (rate - self.low)

    def _spend(self, tokens: float) -> None:
        self._spent = max(self._spent + tokens, 0.0)
        self._was_full |= self._spent == 0

    def _doubt(self) -> None:
        """A link that is slow with tokens or fast without them had dropped for another reason."""
        share = self._spent / median(self._budgets)
        if self.throttled:
            wrong = share < 1 - 2 * _BUDGETS_DIFFER
        else:
            wrong = share > 1 + _BUDGETS_DIFFER * self._was_full
        self._contradictions = self._contradictions + 1 if wrong else 0
        # Each drop that was seen earns the bucket some patience.
        if self._contradictions >= 3 * len(self._budgets):
            self._budgets.clear()
            self._contradictions, self.throttled = 0, False

    def _learn_drop(self) -> None:
        recent = list(self._recent)
        before, after = sorted(recent[:_BEFORE])[3:-3], sorted(recent[-_AFTER:])
        high, low = median(before), median(after)
        flat = before[-1] - before[0] < 2 * _FLAT * high and after[-1] - after[0] < _FLAT * low
        if not flat or low >= _DROP * high:
            return
        if abs(low - self.low) > _FLAT * low:
            self._budgets.clear()
        if not self._budgets:
            spent = 0.0
            for sent, seconds in self._runs:
                spent = max(spent + sent - low * seconds, 0.0)
            # Short bursts with long pauses have spent no budget.
            if spent < (high - low) * _BEFORE / 2:
                self.throttled = False
                return
            self._budgets.append(spent)
        elif self._was_full and self._spent > 0:
            self._budgets.append(self._spent)
        self.high, self.low, self.throttled = high, low, True
        self._spent, self._was_full = median(self._budgets), False
        self._recent.clear()
