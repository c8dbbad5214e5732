"""Cheap metric handles that every layer may use, independent of any exporter.

A handle costs a dict update; the monitoring component reads :func:`collect` at each scrape. Names
follow Prometheus conventions (``novacron_…_total``, base units). All calls come from the Trio
thread or are single dict operations, so there is no lock. Importing prometheus_client would cost
every boot 10 ms, and OpenTelemetry several times that.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Literal

Kind = Literal["counter", "gauge", "histogram"]
Labels = tuple[str, ...]

DEFAULT_BUCKETS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Seconds; the spread of what a node does, from a cache hit to a slow boot phase."""


class Family:
    """All time series of one metric name."""

    kind: Kind

    def __init__(self, name: str, help: str, labels: Sequence[str] = ()) -> None:
        self.name = name
        self.help = help
        self.label_names = tuple(labels)
        existing = _families.get(name)
        if existing is not None and (
            type(existing) is not type(self) or existing.label_names != self.label_names
        ):
            raise ValueError(f"metric {name} is already defined differently")
        _families[name] = self

    def _check_label_count(self, labels: Labels) -> Labels:
        """Return a metric's label values; raise ValueError if their number is wrong."""
        if len(labels) != len(self.label_names):
            raise ValueError(f"{self.name} takes labels {self.label_names}, got {labels}")
        return labels


class Counter(Family):
    """A metric that only increases."""

    kind = "counter"

    def __init__(self, name: str, help: str, labels: Sequence[str] = ()) -> None:
        super().__init__(name, help, labels)
        self.values: dict[Labels, float] = {} if labels else {(): 0.0}

    def inc(self, *labels: str, by: float = 1.0) -> None:
        """Increase the counter of these label values."""
        key = self._check_label_count(labels)
        self.values[key] = self.values.get(key, 0.0) + by


class Gauge(Family):
    kind = "gauge"

    def __init__(self, name: str, help: str, labels: Sequence[str] = ()) -> None:
        super().__init__(name, help, labels)
        self.values: dict[Labels, float] = {}

    def set(self, value: float, *labels: str) -> None:
        """Set the gauge of these label values."""
        self.values[self._check_label_count(labels)] = value

    def add(self, by: float, *labels: str) -> None:
        """Add *by* to the gauge; each contributor later subtracts what it added."""
        key = self._check_label_count(labels)
        self.values[key] = self.values.get(key, 0.0) + by

    def remove(self, *labels: str) -> None:
        """Stop exporting the series of these label values."""
        self.values.pop(self._check_label_count(labels), None)


class Histogram(Family):
    kind = "histogram"

    def __init__(
        self,
        name: str,
        help: str,
        labels: Sequence[str] = (),
        buckets: Sequence[float] = DEFAULT_BUCKETS,
    ) -> None:
        super().__init__(name, help, labels)
        self.buckets = tuple(sorted(buckets))
        self.values: dict[Labels, tuple[list[int], float]] = {}
        """Per label set: observations per bucket (the last is +Inf, not cumulative), and the sum."""

    def observe(self, value: float, *labels: str) -> None:
        """Count *value* in the histogram of these label values."""
        key = self._check_label_count(labels)
        counts, total = self.values.get(key) or ([0] * (len(self.buckets) + 1), 0.0)
        counts[bisect_left(self.buckets, value)] += 1
        self.values[key] = (counts, total + value)


_families: dict[str, Family] = {}


def collect() -> Iterator[Family]:
    """Yield every metric family defined so far, in definition order."""
    yield from list(_families.values())
