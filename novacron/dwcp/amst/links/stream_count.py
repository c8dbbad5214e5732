"""Tunes a link's stream count from measured goodput. Pure.

Each change is a trial: it is kept if goodput justifies it, otherwise reverted and remembered. More
streams are tried first, then fewer, because every stream takes a share of the path's queue. If
neither helps, the count stays until the failures expire or the path changes. No trial runs while
the source, a rate limit, pacing or the receive window is the bottleneck.
"""

from __future__ import annotations

import enum
from collections import deque
from math import sqrt
from typing import Final

from novacron.pacing.retry import backoff_delay
from novacron.record import Record

GROW_GAIN_RATIO: Final = 0.10
"""Minimum goodput gain from more streams; less is noise or comes from queueing."""
GROW_SIGMAS: Final = 2
"""Standard deviations needed to accept growth early; other early results need only one."""
SHRINK_LOSS_RATIO: Final = 0.05
"""Maximum total goodput loss from removing streams."""
LINEAR_GAIN_RATIO: Final = 0.8
"""A gain this close to linear means each stream is limited on its own (policer, window, loss), so
the next step quadruples. Doubling cannot get from 8 to 256 streams in 5 s at 80 ms RTT."""
BACKOFF_SECONDS: Final = 30.0
"""How long a failed count is not retried; doubles with each failure, since trials cost goodput."""
MAX_BACKOFF_SECONDS: Final = 240.0
QUEUE_BACKOFF_FACTOR: Final = 2
SHORT_BACKOFF_SECONDS: Final = 10.0
"""Back-off for a doubtful result: another bottleneck, or a gain that may be noise."""
BOUND_SHARE: Final = 0.5
"""Fraction of stream time spent waiting on something that makes it the bottleneck."""
QUEUE_RATIO: Final = 2.5
STANDING_QUEUE_SECONDS: Final = 0.01
"""Queueing delay that a busy host does not explain."""
THIN_BYTES_PER_SECOND: Final = 1 << 19
"""A stream slower than this takes seconds per chunk."""
SETTLE_INTERVALS: Final = 1
"""Intervals ignored after a change, while connections open and ramp up."""
MAX_SETTLE_INTERVALS: Final = 8
"""Maximum wait for the stream count to reach the target."""
MIN_INTERVALS: Final = 2
"""Minimum length of a measurement; extended while goodput is rising or noisy."""
MAX_INTERVALS: Final = 12
RISING_RATIO: Final = 0.03
"""Goodput growth within a measurement that means streams are still ramping up."""
INITIAL_NOISE_RATIO: Final = 0.1
"""Initial relative standard deviation of an interval's goodput."""
NOISE_WEIGHT: Final = 0.2
MIN_SAMPLE_SECONDS: Final = 0.01
PATH_CHANGE_RATIO: Final = 1.5
"""A goodput change by this factor at a constant stream count means a new path: history is reset."""
PATH_CHANGE_SIGMAS: Final = 4
"""The change must also exceed this many standard deviations."""
MAX_HISTORY: Final = 64


class Reason(enum.StrEnum):
    START = "start"
    GROW = "grow"
    GROW_KEPT = "grow_kept"
    GROW_TAKEN_BACK = "grow_taken_back"
    SHRINK = "shrink"
    SHRINK_KEPT = "shrink_kept"
    SHRINK_TAKEN_BACK = "shrink_taken_back"


class Sample(Record):
    """A link's measurements over one interval."""

    seconds: float
    moved_bytes: int
    """Bytes sent and received on the wire, excluding socket buffers; chunks would be too coarse."""
    streams: int
    """Streams open at the end of the interval."""
    starved_share: float
    """Fraction of stream time spent with nothing to send."""
    limited_share: float
    """Fraction spent blocked by a rate limit."""
    window_share: float
    """Fraction spent blocked by the receive window."""
    smoothed_rtt: float
    """The median over the streams, in seconds; 0 if unknown."""
    min_rtt: float
    paced: bool = False
    """Pacing limited the link: the path is full or contested."""


class Decision(Record):
    at: float
    """Seconds since the link began."""
    target: int
    reason: Reason
    goodput_bps: float
    """The goodput behind the decision, in bytes per second; 0 at the start."""
    why: str


class _GoodputMeasurement:
    """Consecutive intervals at the same stream count."""

    def __init__(self) -> None:
        self.intervals = 0
        """Includes the settling intervals."""
        self.rates: deque[float] = deque(maxlen=MAX_INTERVALS)
        self.bounds: deque[str] = deque(maxlen=MAX_INTERVALS)

    @property
    def counted(self) -> int:
        """The number of intervals to average: the newest half, which discounts the ramp-up."""
        return max(MIN_INTERVALS, len(self.rates) // 2)

    def mean_goodput(self) -> float:
        newest = list(self.rates)[-self.counted :]
        return sum(newest) / len(newest) if newest else 0.0

    def is_rising(self, noise: float) -> bool:
        half = len(self.rates) // 2
        rates = list(self.rates)
        return half > 0 and sum(rates[-half:]) > sum(rates[:half]) * (1 + max(RISING_RATIO, noise))

    def bottleneck(self) -> str:
        """Return the predominant bottleneck, or "" if it was the network."""
        newest = list(self.bounds)[-self.counted :]
        bound = [what for what in newest if what]
        return bound[-1] if len(bound) * 2 > len(newest) else ""


class _FailedCount:
    """A stream count that must not be retried yet."""

    def __init__(self, until: float, goodput: float) -> None:
        self.until = until
        self.goodput = goodput
        """The goodput it achieved; it is retried if the current count does much worse."""


class _Trial:
    def __init__(self, kind: Reason, before: int, baseline: float, baseline_intervals: int) -> None:
        self.kind = kind
        self.before = before
        self.baseline = baseline
        self.baseline_intervals = baseline_intervals


class StreamCountController:
    """Chooses a link's stream count; call :meth:`observe` each interval."""

    def __init__(self, *, minimum: int, maximum: int, start: int) -> None:
        self.minimum = self._configured_minimum = minimum
        self.maximum = maximum
        self.target = min(max(start, minimum), maximum)
        self.history: deque[Decision] = deque(maxlen=MAX_HISTORY)
        self.bound_by = ""
        """The last interval's bottleneck: ``source``, ``rate``, ``pace``, ``receiver`` or ""."""
        self._now = 0.0
        self._failed: dict[int, _FailedCount] = {}
        self._failure_streaks: dict[int, int] = {}
        self._trial: _Trial | None = None
        self._measured = _GoodputMeasurement()
        self._noise = INITIAL_NOISE_RATIO
        self._linear = False
        self._anchor = 0.0
        """Goodput before a series of reductions, so small losses cannot add up; 0 if none."""
        self._converged_goodput = 0.0
        """Goodput when tuning converged; 0 while it has not."""
        self._record_decision(Reason.START, 0.0, f"initial stream count is {self.target}")

    def set_lanes(self, lanes: int) -> None:
        """Keep a stream for each of *lanes* lanes, within the configured limits."""
        self.minimum = min(max(lanes, self._configured_minimum), self.maximum)
        if self._trial is not None and self._trial.before < self.minimum:
            self._trial = None  # it could not be taken back
        if self.target < self.minimum:
            self._trial = None
            self._set_target_count(self.minimum, Reason.GROW, 0.0, "one stream for each lane")

    def observe(self, sample: Sample) -> int:
        """Record one interval's sample and return the target number of streams."""
        self._now += sample.seconds
        self.bound_by = _find_bottleneck(sample)
        measured = self._measured
        measured.intervals += 1
        if sample.streams == 0 or sample.seconds < MIN_SAMPLE_SECONDS:
            self._measured = _GoodputMeasurement()  # settle again after losing all streams
        elif measured.intervals > SETTLE_INTERVALS and (
            sample.streams == self.target or measured.intervals > MAX_SETTLE_INTERVALS
        ):
            self._add_goodput_sample(sample)
            if len(measured.rates) >= MIN_INTERVALS:
                if self._trial is not None:
                    self._keep_or_revert_count(self._trial, sample)
                else:
                    self._plan_next_count_trial(sample)
        return self.target

    def _add_goodput_sample(self, sample: Sample) -> None:
        measured = self._measured
        rate = sample.moved_bytes / sample.seconds
        if measured.rates and not measured.is_rising(self._noise):
            last = measured.rates[-1]
            if rate + last > 0:
                # Half the squared difference of two samples estimates their variance.
                variance = (rate - last) ** 2 / 2 / ((rate + last) / 2) ** 2
                self._noise = sqrt(
                    (1 - NOISE_WEIGHT) * self._noise**2 + NOISE_WEIGHT * min(variance, 1.0)
                )
        measured.rates.append(rate)
        measured.bounds.append(self.bound_by)

    def _plan_next_count_trial(self, sample: Sample) -> None:
        """Start a trial with more or fewer parallel streams, if one is worthwhile."""
        measured = self._measured
        goodput = measured.mean_goodput()
        if measured.bottleneck() or goodput <= 0:
            return
        if measured.is_rising(self._noise) and len(measured.rates) < MAX_INTERVALS:
            return
        other = max(PATH_CHANGE_RATIO, 1 + PATH_CHANGE_SIGMAS * self._noise)
        if self._converged_goodput and not 1 / other < goodput / self._converged_goodput < other:
            self._failed.clear()
            self._failure_streaks.clear()
            self._anchor = self._converged_goodput = 0.0
        more = self.target if _is_congested(sample, goodput) else self._next_larger_count(goodput)
        fewer = max(self.target // 2, self.minimum)
        if more > self.target:
            self._try_stream_count(Reason.GROW, more, goodput, goodput)
        elif fewer < self.target and not self._failed_recently(fewer, self.target - 1):
            if goodput < self._anchor * (1 - SHRINK_LOSS_RATIO):
                self._anchor = 0.0  # the drop has another cause: this count passed its trial
            self._anchor = self._anchor or goodput
            self._try_stream_count(Reason.SHRINK, fewer, self._anchor, goodput)
        elif not self._converged_goodput:
            self._converged_goodput = goodput

    def _next_larger_count(self, goodput: float) -> int:
        """Return the next larger stream count to try, or the current one if none is promising."""
        promising = goodput * (1 + GROW_GAIN_RATIO + self._noise)
        for factor in (4, 2) if self._linear else (2,):
            more = min(self.target * factor, self.maximum)
            if not self._failed_recently(self.target + 1, more, promising):
                return more
        return self.target

    def _try_stream_count(self, kind: Reason, target: int, baseline: float, goodput: float) -> None:
        self._converged_goodput = 0.0
        self._trial = _Trial(kind, self.target, baseline, self._measured.counted)
        self._set_target_count(
            target,
            kind,
            goodput,
            "testing whether more streams raise goodput"
            if kind is Reason.GROW
            else "testing whether fewer streams maintain goodput",
        )

    def _keep_or_revert_count(self, trial: _Trial, sample: Sample) -> None:
        """Keep the trial's stream count if it succeeded, or restore the previous count."""
        succeeded = self._trial_outcome(trial)
        if succeeded is None:
            return
        goodput = self._measured.mean_goodput()
        ratio = goodput / trial.baseline
        tried = self.target
        why = f"{tried} streams reached {ratio:.2f} times the goodput of {trial.before}"
        bound = self._measured.bottleneck()
        if bound:
            why += f"; limited by the {bound}"
        self._trial = None
        if trial.kind is Reason.GROW:
            self._linear = succeeded and ratio - 1 >= LINEAR_GAIN_RATIO * (tried / trial.before - 1)
        if succeeded:
            if trial.kind is Reason.GROW:
                self._anchor = 0.0
            self._failure_streaks.pop(tried, None)
            # The previous count is worse, so do not retry it for a while.
            sure = self._linear or trial.kind is Reason.SHRINK
            backoff = BACKOFF_SECONDS if sure else SHORT_BACKOFF_SECONDS
            self._failed[trial.before] = _FailedCount(self._now + backoff, trial.baseline)
            reason = Reason.GROW_KEPT if trial.kind is Reason.GROW else Reason.SHRINK_KEPT
            self._record_decision(reason, goodput, why)
            # This measurement is the baseline of the next trial.
            self._plan_next_count_trial(sample)
            return
        self._record_failed_count(tried, bound, sample)
        back = Reason.GROW_TAKEN_BACK if trial.kind is Reason.GROW else Reason.SHRINK_TAKEN_BACK
        self._set_target_count(trial.before, back, goodput, why)

    def _trial_outcome(self, trial: _Trial) -> bool | None:
        """Return whether to keep the trial's stream count, or None if it is too early to tell."""
        measured = self._measured
        ratio = measured.mean_goodput() / trial.baseline
        grows = trial.kind is Reason.GROW
        threshold = 1 + GROW_GAIN_RATIO if grows else 1 - SHRINK_LOSS_RATIO
        if measured.bottleneck():
            # Streams are waiting, so there are enough: accept fewer, and more only if they helped.
            return not grows or ratio >= threshold
        margin = self._noise * sqrt(1 / measured.counted + 1 / trial.baseline_intervals)
        if ratio - margin * (GROW_SIGMAS if grows else 1) >= threshold:
            return True
        if len(measured.rates) >= MAX_INTERVALS:
            return ratio >= threshold
        # Fail only after an extra interval: the streams may still be ramping up.
        settled = len(measured.rates) > MIN_INTERVALS and not measured.is_rising(self._noise)
        return False if settled and ratio + margin < threshold else None

    def _record_failed_count(self, number: int, bound: str, sample: Sample) -> None:
        """Back off from a stream count that failed its trial."""
        backoff = SHORT_BACKOFF_SECONDS
        if not bound:
            times = self._failure_streaks.get(number, 0)
            self._failure_streaks[number] = min(times + 1, 8)
            queue = sample.min_rtt > 0 and sample.smoothed_rtt > QUEUE_RATIO * sample.min_rtt
            first = BACKOFF_SECONDS * (QUEUE_BACKOFF_FACTOR if queue else 1)
            backoff = backoff_delay(times + 1, first, MAX_BACKOFF_SECONDS)
        self._failed[number] = _FailedCount(self._now + backoff, self._measured.mean_goodput())

    def _failed_recently(self, first: int, last: int, promising: float = float("inf")) -> bool:
        """Return whether a stream count in this range recently failed with goodput < *promising*."""
        return any(
            first <= number <= last and failure.until > self._now and failure.goodput < promising
            for number, failure in self._failed.items()
        )

    def _set_target_count(self, target: int, reason: Reason, goodput: float, why: str) -> None:
        self.target = target
        self._measured = _GoodputMeasurement()
        self._record_decision(reason, goodput, why)

    def _record_decision(self, reason: Reason, goodput: float, why: str) -> None:
        """Add the target number of TCP streams, and the reason for it, to the history."""
        self.history.append(Decision(self._now, self.target, reason, goodput, why))


def _is_congested(sample: Sample, goodput: float) -> bool:
    """Return whether slow streams sit in a standing queue, so that adding more would harm.

    On such a path trials succeed by chance, and each stream puts a chunk ahead of urgent data.
    """
    queue = max(QUEUE_RATIO * sample.min_rtt, sample.min_rtt + STANDING_QUEUE_SECONDS)
    return sample.smoothed_rtt > queue and goodput < THIN_BYTES_PER_SECOND * sample.streams


def _find_bottleneck(sample: Sample) -> str:
    """Return what limited sending (pace, rate, receiver or source), or an empty string."""
    if sample.paced:
        return "pace"
    if sample.limited_share > BOUND_SHARE:
        return "rate"
    if sample.window_share > BOUND_SHARE:
        return "receiver"
    if sample.starved_share > BOUND_SHARE:
        return "source"
    return ""
