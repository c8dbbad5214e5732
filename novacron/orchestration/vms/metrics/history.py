"""Usage history of the host and its VMs for the last hour and day, as means over fixed steps."""

from __future__ import annotations

import math
from array import array
from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgpack  # type: ignore[import-untyped]

if TYPE_CHECKING:
    from novacron import responses

HOST_SUBJECT = "host"
FIGURES = (
    "cpu_percent",
    "memory_bytes",
    "read_bps",
    "written_bps",
    "received_bps",
    "sent_bps",
    "guest_memory_bytes",
)
SPANS = {"hour": (30, 120), "day": (300, 288)}
"""Seconds per step, and the number of steps: 12 KB per VM. Earlier releases refuse other spans."""

Rows = dict[int, tuple[float, ...]]
"""The means of :data:`FIGURES` by the number of their step since the epoch; NaN is a gap."""

_GAP = array("f", [math.nan])


class _UsageSeries:
    """A fixed-length series of means, newest last."""

    __slots__ = ("last_step", "means", "samples")

    def __init__(self, means: array[float], last_step: int = 0, samples: int = 0) -> None:
        self.means = means
        self.last_step = last_step
        """Number of the newest step since the epoch."""
        self.samples = samples

    def add_sample(self, step: int, value: float) -> None:
        if step != self.last_step:
            self.means, self.last_step, self.samples = self.means_ending_at(step), step, 0
        before = self.means[-1] if self.samples else 0.0
        self.samples += 1
        self.means[-1] = before + (value - before) / self.samples

    def means_ending_at(self, step: int) -> array[float]:
        """Return the series shifted to end at time step *step*, padded with gaps."""
        shift = min(abs(step - self.last_step), len(self.means))
        if step < self.last_step:  # The clock was set back.
            return _GAP * shift + self.means[:-shift]
        return self.means[shift:] + _GAP * shift

    def fill_gaps(self, other: _UsageSeries) -> None:
        if other.last_step > self.last_step:
            self.means, self.last_step, self.samples = (
                self.means_ending_at(other.last_step),
                other.last_step,
                0,
            )
        if math.isnan(self.means[-1]):
            self.samples = other.samples if other.last_step == self.last_step else 0
        pairs = zip(self.means, other.means_ending_at(self.last_step), strict=True)
        self.means = array("f", (theirs if math.isnan(own) else own for own, theirs in pairs))


class UsageSampleHistory:
    """Usage series by subject (a VM id or :data:`HOST_SUBJECT`). Times are seconds since the epoch."""

    def __init__(self) -> None:
        self._series: dict[tuple[str, str, str], _UsageSeries] = {}

    def add_sample(self, subject: str, figure: str, value: float, now: float) -> None:
        for span, (seconds, steps) in SPANS.items():
            if (series := self._series.get((subject, figure, span))) is None:
                series = self._series[subject, figure, span] = _UsageSeries(_GAP * steps)
            series.add_sample(int(now // seconds), value)

    def subjects(self) -> set[str]:
        return {subject for subject, _, _ in self._series}

    def rows(self, subject: str, span: str) -> Rows:
        """Return the steps with data, up to the subject's last sample."""
        found = [self._series.get((subject, figure, span)) for figure in FIGURES]
        steps, last = SPANS[span][1], max((one.last_step for one in found if one), default=0)
        columns = [one.means_ending_at(last) if one else _GAP * steps for one in found]
        numbered = enumerate(zip(*columns, strict=True), last - steps + 1)
        return {step: row for step, row in numbered if not all(map(math.isnan, row))}

    def expire(self, now: float) -> None:
        """Drop the series that have no data within their span."""
        for key, series in list(self._series.items()):
            seconds, steps = SPANS[key[2]]
            if now // seconds - series.last_step >= steps:
                del self._series[key]

    def dump(self, only: str | None = None) -> bytes:
        """Serialise the history of all subjects, or of *only* one."""
        rows = [
            (*key, series.means.tobytes(), series.last_step, series.samples)
            for key, series in self._series.items()
            if only in (None, key[0])
        ]
        return bytes(msgpack.packb(rows))

    def load(self, dumped: bytes, only: str | None = None) -> None:
        """Merge a dump, or *only* one subject of it; the dump wins on overlap. Raises ValueError."""
        try:
            for subject, figure, span, packed, last, samples in msgpack.unpackb(dumped):
                means = array("f", packed)
                if len(means) != SPANS[span][1] or samples < 0 or any(map(math.isinf, means)):
                    raise ValueError("a series is corrupt in the usage history")
                if only in (None, subject):
                    series = _UsageSeries(means, int(last), int(samples))
                    if known := self._series.get((subject, figure, span)):
                        series.fill_gaps(known)
                    self._series[subject, figure, span] = series
        except (TypeError, KeyError) as exc:
            raise ValueError("unknown history format for usage metrics") from exc


def figures_as_json(means: Iterable[float]) -> responses.UsageFigures:
    """Name the values of :data:`FIGURES`."""
    cpu, memory, read, written, received, sent, guest_memory = (
        None if math.isnan(mean) else round(mean, 1) for mean in means
    )
    return {
        "cpu_percent": cpu,
        "memory_bytes": memory,
        "read_bps": read,
        "written_bps": written,
        "received_bps": received,
        "sent_bps": sent,
        "guest_memory_bytes": guest_memory,
    }


def rows_as_json(rows: Rows, seconds: int, steps: int, now: float) -> responses.UsageHistory:
    """Return those *rows* that are among the last *steps* steps of *seconds* each."""
    last = int(now // seconds)
    shown = range(last - steps + 1, last + 1)
    return {
        "start": shown[0] * seconds,
        "end": last * seconds,
        "step_seconds": seconds,
        "samples": [
            {"at": step * seconds, **figures_as_json(rows[step])} for step in shown if step in rows
        ],
    }
