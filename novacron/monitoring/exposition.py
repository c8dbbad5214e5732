"""Renders Prometheus text or OpenMetrics. Imported late: prometheus_client costs 10 ms."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import accumulate

from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from novacron.monitoring.series import Series
from novacron.observe import Histogram


class _SeriesCollector(Collector):
    def __init__(self, series: Iterable[Series]) -> None:
        self._series = series

    def collect(self) -> Iterator[Metric]:
        """Yield each metric as a prometheus_client family."""
        for series in self._series:
            yield _to_prometheus_family(series)


def render(series: Iterable[Series], accept: str) -> tuple[bytes, str]:
    """Render *series* and process metrics in the *accept* format; return body and type."""
    encode, content_type = choose_encoder(accept)
    return encode(build_prometheus_registry(series)), content_type


def build_prometheus_registry(series: Iterable[Series]) -> CollectorRegistry:
    registry = CollectorRegistry()
    registry.register(_SeriesCollector(series))
    ProcessCollector(registry=registry)
    return registry


def _to_prometheus_family(series: Series) -> Metric:
    labels = series.label_names
    if isinstance(series, Histogram):
        histogram = HistogramMetricFamily(series.name, series.help, labels=labels)
        bounds = [*(str(float(bound)) for bound in series.buckets), "+Inf"]
        for key, (counts, total) in series.values.items():
            cumulative = zip(bounds, map(float, accumulate(counts)), strict=True)
            histogram.add_metric(key, buckets=list(cumulative), sum_value=total)
        return histogram
    kind = CounterMetricFamily if series.kind == "counter" else GaugeMetricFamily
    family = kind(series.name, series.help, labels=labels)
    for key, value in series.values.items():
        family.add_metric(key, value)
    return family
