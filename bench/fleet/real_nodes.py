"""Compares the CPU time of an idle node, and of a create, in a large and a small cluster."""

from __future__ import annotations

import contextlib
import http.client
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from statistics import fmean, median
from typing import Any, NamedTuple

from bench.fleet.create_cost import create_vms, measure_create_costs
from bench.fleet.etcd_usage import etcd_status
from bench.harness import BenchError, print_progress
from bench.nodes.loopback_cluster import (
    NODE_COUNT,
    LoopbackCluster,
    tree_cpu_seconds,
    wait_until,
)
from bench.nodes.node import cpu_seconds
from novacron.orchestration.fence.engine import RENEWAL_FAILURES
from novacron.units import MIB

SETTLE_SECONDS = 2.0
SCRAPE_SECONDS = 60.0
LOST_NODE = "node lost:"
LEASE_WARNINGS = (LOST_NODE, "node sends no heartbeats")


class Usage(NamedTuple):
    """A cluster's CPU seconds, and its writes to etcd; totals or rates."""

    everything: float
    """All nodes and their children, including etcd."""
    voter: float
    """The mean of the voters' own processes."""
    other: float
    """The mean of the other nodes, with their children."""
    writes: float


def measure_nodes(root: Path, nodes: int, runs: int, window_seconds: float) -> dict[str, Any]:
    with contextlib.ExitStack() as stack:
        clusters = []
        # The large one forms first, while it has the CPUs to itself.
        # Three nodes are all voters, so the idle node of the small cluster is a fourth beside them.
        for name, size in (("large", nodes), ("spare", NODE_COUNT + 1), ("small", NODE_COUNT)):
            print_progress(f"a cluster of {size} nodes\n")
            cluster = stack.enter_context(LoopbackCluster(root / name))
            cluster.form()
            cluster.grow(size)
            clusters.append(cluster)
        large, spare, small = clusters
        return compare(small, spare, large, runs, window_seconds)


def compare(
    small: LoopbackCluster,
    spare: LoopbackCluster,
    large: LoopbackCluster,
    runs: int,
    window_seconds: float,
) -> dict[str, Any]:
    """All clusters are measured in the same windows, so that other load affects them equally."""
    clusters = small, spare, large
    for cluster in clusters:
        wait_until(partial(_knows_all_nodes, cluster), "the nodes to know each other")
    create_vms((small, large), 2)  # The first ones import what they need.
    wait_steady(large)
    warnings = count_lease_warnings(large)
    idle = []
    for run in range(runs):
        print_progress(f"idle, {run + 1} of {runs}\n")
        began, before = time.monotonic(), [_usage(one) for one in clusters]
        time.sleep(window_seconds)
        took, after = time.monotonic() - began, [_usage(one) for one in clusters]
        idle.append([_difference(*pair, took) for pair in zip(before, after, strict=True)])
    small_costs, large_costs = measure_create_costs((small, large), spare, runs, window_seconds)
    samples = {
        "idle_percent": [100 * of_large.other for _, _, of_large in idle],
        "idle_percent_small": [100 * of_spare.other for _, of_spare, _ in idle],
        "voter_percent": [100 * of_large.voter for _, _, of_large in idle],
        "voter_percent_small": [100 * of_small.voter for of_small, _, _ in idle],
        "all_idle_percent": [100 * of_large.everything for _, _, of_large in idle],
        "create_cpu_ms": [1000 * seconds for seconds in large_costs],
        "create_cpu_ms_small": [1000 * seconds for seconds in small_costs],
        "etcd_writes_per_second": [of_large.writes for _, _, of_large in idle],
    }
    found = {name: median(values) for name, values in samples.items()}
    # The idle load can vary by more than the creates cost: in short windows, or on a busy host.
    is_noise = min(found["create_cpu_ms"], found["create_cpu_ms_small"]) <= 0
    create_ratio = None if is_noise else found["create_cpu_ms"] / found["create_cpu_ms_small"]
    return {
        "idle_cpu_50_to_3": round(found["idle_percent"] / found["idle_percent_small"], 2),
        "idle_percent": round(found["idle_percent"], 2),
        "create_cpu_50_to_3": create_ratio and round(create_ratio, 2),
        "real": {
            "nodes": len(large.nodes),
            **{name: round(value, 2) for name, value in found.items()},
            "etcd_mib": round(etcd_status(large.nodes[0]).bytes / MIB, 1),
            "node_mib": round(large.nodes[len(large.nodes) - 1].resident_mib()),
            "lease_warnings": count_lease_warnings(large) - warnings,
            "samples": {name: [round(one, 2) for one in of] for name, of in samples.items()},
        },
    }


def _knows_all_nodes(cluster: LoopbackCluster) -> bool:
    return all(
        len(cluster.call(number, "GET", "nodes")["nodes"]) >= len(cluster.nodes)
        for number in cluster.nodes
    )


def wait_steady(cluster: LoopbackCluster) -> None:
    """Wait until the CPU time no longer falls; how much an idle cluster needs is the question."""
    used = [float("inf")]

    def is_steady() -> bool:
        before = cluster.total_cpu_seconds()
        time.sleep(SETTLE_SECONDS)
        used.append(cluster.total_cpu_seconds() - before)
        return used[-1] > 0.9 * used[-2]

    wait_until(is_steady, "the nodes to settle")


def _usage(cluster: LoopbackCluster) -> Usage:
    pids = [cluster.nodes[number].process.pid for number in sorted(cluster.nodes)]
    trees = [tree_cpu_seconds(pid) for pid in pids]
    return Usage(
        sum(trees),
        fmean(map(cpu_seconds, pids[:NODE_COUNT])),
        fmean(trees[NODE_COUNT:] or [0.0]),
        etcd_status(cluster.nodes[0]).revision,
    )


def _difference(before: Sequence[float], after: Sequence[float], seconds: float) -> Usage:
    return Usage(*((end - start) / seconds for start, end in zip(before, after, strict=True)))


def read_logs(cluster: LoopbackCluster) -> list[str]:
    """Return what each node has logged since its last start."""
    return [Path(node.log.name).read_text(errors="replace") for node in cluster.nodes.values()]


def count_lease_warnings(cluster: LoopbackCluster) -> int:
    """Count failed renewals and reports of silent nodes; with any, the host was too small or busy."""
    logs = read_logs(cluster)
    failures = sum(renewal_failures(node.address("metrics")) for node in cluster.nodes.values())
    return failures + sum(log.count(text) for log in logs for text in LEASE_WARNINGS)


def renewal_failures(address: str) -> int:
    """Read a node's metric, because its log omits repeated failures."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=SCRAPE_SECONDS)) as client:
        try:
            client.request("GET", "/metrics")
            response = client.getresponse()
            lines = response.read().decode().splitlines()
        except (OSError, http.client.HTTPException) as exc:
            raise BenchError(f"cannot read the metrics at {address}: {exc}") from exc
    if response.status != 200:
        raise BenchError(f"cannot read the metrics at {address}: status {response.status}")
    for line in lines:
        if line.startswith(RENEWAL_FAILURES.name):
            return int(float(line.split()[-1]))
    return 0  # The node has not loaded its fail-over engine yet.
