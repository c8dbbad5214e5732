"""A snapshot of all metrics, including those read from the node and Trio at each scrape."""

from __future__ import annotations

import copy
import platform
from collections.abc import Iterable, Mapping
from typing import Any

import trio

from novacron import __version__, observe
from novacron.component import ComponentState, HealthState, NodeState, NodeView
from novacron.observe import Counter, Gauge, Histogram, Labels

# Further label sets are only counted: peer input in a label could take down Prometheus.
MAX_SERIES_PER_METRIC = 1000
Series = Counter | Gauge | Histogram

_BUILD_INFO = Gauge(
    "novacron_build_info",
    "Always 1; labelled with the NovaCron and Python versions.",
    ("version", "python"),
)
_NODE_STATE = Gauge(
    "novacron_node_state", "1 for the state the node is in, 0 for the others.", ("state",)
)
_BOOT_SECONDS = Gauge(
    "novacron_boot_seconds", "Seconds from the start of the process to READY; absent before."
)
_BOOT_PARALLEL_EFFICIENCY = Gauge(
    "novacron_boot_parallel_efficiency",
    "Share of the component graph's possible parallelism that the boot used, from 0 to 1.",
)
_BOOT_PHASE_SECONDS = Gauge(
    "novacron_boot_phase_seconds",
    "Seconds each boot phase took; absent until it has ended.",
    ("phase",),
)
_BOOT_WARNINGS = Gauge("novacron_boot_warnings", "Number of warnings in the boot summary.")
_START_SECONDS = Gauge(
    "novacron_component_start_seconds",
    "Seconds from a component's first start attempt to ready, retry sleeps included.",
    ("component",),
)
_STATE = Gauge(
    "novacron_component_state",
    "1 for the state the component is in, 0 for the others.",
    ("component", "state"),
)
_HEALTH = Gauge(
    "novacron_component_health",
    "1 for the health the component last reported, 0 for the others.",
    ("component", "state"),
)
_RETRIES = Counter(
    "novacron_component_retries_total",
    "Start attempts of a component after its first.",
    ("component",),
)
_RESTORATIONS = Counter(
    "novacron_component_restorations_total",
    "Times a component came back at run time after it was degraded or down.",
    ("component",),
)
_DROPPED_SERIES = Gauge(
    "novacron_metrics_dropped_series", "Label sets left out because their metric has too many."
)
_TASKS_LIVING = Gauge("novacron_trio_tasks_living", "Trio tasks that exist.")
_TASKS_RUNNABLE = Gauge(
    "novacron_trio_tasks_runnable", "Trio tasks waiting for their turn on the loop."
)
_RUN_SYNC_QUEUE_SIZE = Gauge(
    "novacron_trio_run_sync_queue_size", "Callbacks other threads have queued for the loop."
)
_THREADS_BUSY = Gauge("novacron_trio_threads_busy", "Worker threads in use.")
_THREADS_WAITING = Gauge("novacron_trio_threads_waiting", "Tasks waiting for a worker thread.")


def snapshot(node: NodeView) -> list[Series]:
    """Copy all metrics for rendering in a thread. Call it on the event loop."""
    _update_node_metrics(node)
    _update_trio_metrics()
    families: list[Any] = list(observe.collect())
    _DROPPED_SERIES.set(sum(max(0, len(one.values) - MAX_SERIES_PER_METRIC) for one in families))
    copies = [copy.copy(family) for family in families]
    for one in copies:
        items = list(one.values.items())
        if len(items) > MAX_SERIES_PER_METRIC:
            items = sorted(items)[:MAX_SERIES_PER_METRIC]
        if isinstance(one, Histogram):
            items = [(key, (list(counts), total)) for key, (counts, total) in items]
        one.values = dict(items)
    return copies


def _update_node_metrics(node: NodeView) -> None:
    report, components = node.report(), node.components()
    _BUILD_INFO.set(1, __version__, platform.python_version())
    _NODE_STATE.values = _one_hot_state_series(NodeState, node.state)
    _BOOT_WARNINGS.set(len(node.warnings()))
    _BOOT_SECONDS.values = _drop_none_values({(): node.ready_seconds})
    _BOOT_PARALLEL_EFFICIENCY.values = _drop_none_values({(): report.get("efficiency")})
    ended = [phase for phase in report["phases"] if phase["end"] is not None]
    _BOOT_PHASE_SECONDS.values = {(one["name"],): one["end"] - one["start"] for one in ended}
    _START_SECONDS.values = _drop_none_values({(c.name,): c.start_seconds for c in components})
    _RETRIES.values = {(c.name,): max(0, c.attempts - 1) for c in components}
    _RESTORATIONS.values = {(c.name,): c.restorations for c in components}
    _STATE.values, _HEALTH.values = {}, {}
    for c in components:
        _STATE.values |= _one_hot_state_series(ComponentState, c.state, c.name)
        _HEALTH.values |= _one_hot_state_series(HealthState, c.health.state, c.name)


def _update_trio_metrics() -> None:
    loop = trio.lowlevel.current_statistics()
    threads = trio.to_thread.current_default_thread_limiter().statistics()
    _TASKS_LIVING.set(loop.tasks_living)
    _TASKS_RUNNABLE.set(loop.tasks_runnable)
    _RUN_SYNC_QUEUE_SIZE.set(loop.run_sync_soon_queue_size)
    _THREADS_BUSY.set(threads.borrowed_tokens)
    _THREADS_WAITING.set(threads.tasks_waiting)


def _drop_none_values(values: Mapping[Labels, float | None]) -> dict[Labels, float]:
    return {labels: value for labels, value in values.items() if value is not None}


def _one_hot_state_series(states: Iterable[str], current: str, *labels: str) -> dict[Labels, float]:
    """Return a gauge's series for all states: 1 for the current one, 0 for the others."""
    return {(*labels, str(state)): float(state == current) for state in states}
