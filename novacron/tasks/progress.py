"""Pure estimators of a task's speed and remaining time."""

from __future__ import annotations

from novacron.record import Record

MIN_SAMPLE_SECONDS = 0.5
WINDOW_SECONDS = 10.0
MAX_RESEND_RATIO = 0.9  # if this much of a round is resent, the remaining time is unpredictable


class Progress(Record):
    done: int = 0
    total: int = 0
    unit: str = ""
    text: str = ""
    per_second: float = 0.0  # units per second; 0 if unknown
    seconds_left: float | None = None


class Speed(Record):
    per_second: float = 0.0  # 0 if unknown
    seconds_left: float | None = None


UNKNOWN = Speed()


class SpeedEstimator:
    """Estimates speed and remaining time from progress reports."""

    def __init__(self) -> None:
        self._what: tuple[str, int] = ("", 0)
        self._samples: list[tuple[float, int]] = []

    def update(self, now: float, text: str, done: int, total: int) -> Speed:
        """Add a progress sample and return the speed. A new *text* or *total* resets it."""
        if not total:
            return UNKNOWN
        if (text, total) != self._what or done < self._samples[-1][1]:
            self._what = (text, total)
            self._samples = []
        if not self._samples or now - self._samples[-1][0] >= MIN_SAMPLE_SECONDS / 5:
            self._samples.append((now, done))
        while len(self._samples) > 2 and now - self._samples[1][0] > WINDOW_SECONDS:
            del self._samples[0]
        began, before = self._samples[0]
        if now - began < MIN_SAMPLE_SECONDS or done <= before:
            return UNKNOWN
        speed = (done - before) / (now - began)
        return Speed(speed, (total - done) / speed)


class PrecopyEstimator:
    """Estimates the remaining time of a live migration whose guest keeps dirtying memory."""

    def __init__(self) -> None:
        self._round = 0
        self._begin = 0
        self._resend_ratio = 0.0

    def update(self, number: int, remaining: int, per_second: float) -> Speed:
        """Record the bytes left in a pre-copy round and return the estimated time left."""
        if number > self._round:
            if self._round and self._begin:
                self._resend_ratio = remaining / self._begin
            self._round, self._begin = number, remaining
        if not per_second:
            return UNKNOWN
        if self._resend_ratio >= MAX_RESEND_RATIO:
            return Speed(per_second)
        return Speed(per_second, remaining / per_second / (1 - self._resend_ratio))
