"""Starves a cluster of CPU time, and times its recovery.

A node shows its lease through a fail-over VM, which is `exposed` without one. So each node has a
stopped one, its *probe*.
"""

from __future__ import annotations

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import Any

from bench.fleet.cpu_limit import CpuLimit
from bench.fleet.peers import POOL
from bench.fleet.real_nodes import count_lease_warnings, wait_steady
from bench.harness import BenchError, print_progress
from bench.nodes.loopback_cluster import STOPPED_VM, LoopbackCluster, wait_until

STARVED_SHARE = 0.1
WINDOWS_STARVED = 4
"""By default a minute."""
DEADLINE_SECONDS = 180.0
POLL_SECONDS = 0.5
PARALLEL_CALLS = 8


def measure_recovery(
    root: Path, limit: CpuLimit, nodes: int, runs: int, window_seconds: float
) -> dict[str, Any]:
    """`recovered_s` is None if the cluster did not recover in one run, which is then the last."""
    (pool := root / "pool").mkdir(parents=True)
    with LoopbackCluster(root, {"pools": {POOL: str(pool)}, "shared_pools": [POOL]}) as cluster:
        print_progress(f"a cluster of {nodes} nodes, each with a fail-over VM\n")
        cluster.form()
        cluster.grow(nodes)
        fleet, samples = _Fleet(cluster), []
        for run in range(runs):
            samples.append(fleet.starve_and_recover(limit, window_seconds))
            print_progress(f"starved, {run + 1} of {runs}: {samples[-1]}\n")
            if samples[-1]["recovered_s"] is None:
                break
    columns = {name: [one[name] for one in samples] for name in samples[0]}
    found = {name: None if None in of else round(median(of), 3) for name, of in columns.items()}
    found["vms_taken"] = sum(columns["vms_taken"])
    return {
        "recovered_s": found.pop("recovered_s"),
        "recovery": {"nodes": nodes, **found, "samples": columns},
    }


class _Fleet:
    def __init__(self, cluster: LoopbackCluster) -> None:
        self._cluster = cluster
        self._probes: dict[int, str] = {}
        self._taken: list[str] = []
        for number in cluster.nodes:
            self._create_probe(number)

    def starve_and_recover(self, limit: CpuLimit, window_seconds: float) -> dict[str, Any]:
        cluster = self._cluster
        wait_until(self._is_whole, "all leases and a create")
        time.sleep(window_seconds)  # The nodes prove to each other that they share the pool.
        wait_steady(cluster)
        needed = self._cores_used(window_seconds)
        warnings, self._taken = count_lease_warnings(cluster), []
        pids = [node.process.pid for node in cluster.nodes.values()]
        with limit.applied(pids, STARVED_SHARE * needed):
            given = self._cores_used(WINDOWS_STARVED * window_seconds)
            before, ended = cluster.total_cpu_seconds(), time.monotonic()
        has_recovered = self._wait_whole(ended + DEADLINE_SECONDS)
        seconds = time.monotonic() - ended
        return {
            "recovered_s": round(seconds, 1) if has_recovered else None,
            "needed_cores": round(needed, 3),
            "starved_cores": round(given, 3),
            "recovering_cores": round((cluster.total_cpu_seconds() - before) / seconds, 3),
            "lease_warnings": count_lease_warnings(cluster) - warnings,
            "vms_taken": len(self._taken),
        }

    def _cores_used(self, seconds: float) -> float:
        began, before = time.monotonic(), self._cluster.total_cpu_seconds()
        time.sleep(seconds)
        return (self._cluster.total_cpu_seconds() - before) / (time.monotonic() - began)

    def _wait_whole(self, deadline: float) -> bool:
        missing = [0]
        while time.monotonic() < deadline:
            # The calls cost CPU time too, so one node is polled until it is worth asking all.
            if not missing or self._holds_lease(missing[0]):
                missing = self._without_lease()
                if not missing and self._can_create():
                    return True
            time.sleep(POLL_SECONDS)
        return False

    def _is_whole(self) -> bool:
        return not self._without_lease() and self._can_create()

    def _without_lease(self) -> list[int]:
        numbers = list(self._cluster.nodes)
        with ThreadPoolExecutor(PARALLEL_CALLS) as threads:
            holds = list(threads.map(self._holds_lease, numbers))
        return [number for number, held in zip(numbers, holds, strict=True) if not held]

    def _holds_lease(self, number: int) -> bool:
        with contextlib.suppress(BenchError):
            for vm in self._cluster.call(number, "GET", "vms")["vms"]:
                if vm["name"] == self._probes.get(number):
                    return not vm["exposed"]
            if number in self._probes:
                self._taken.append(self._probes.pop(number))
            self._create_probe(number)
        return False

    def _create_probe(self, number: int) -> None:
        name = f"probe-{number}-{time.time_ns()}"
        body = {**STOPPED_VM, "name": name, "pool": POOL, "on_node_loss": "restart"}
        path = f"nodes/{self._cluster.homes[number].name}/vms"
        self._cluster.run_task(number, "POST", path, body)
        self._probes[number] = name

    def _can_create(self) -> bool:
        """The last node places the VM."""
        body = {**STOPPED_VM, "name": f"new-{time.time_ns()}"}
        try:
            self._cluster.run_task(len(self._cluster.nodes) - 1, "POST", "vms", body)
        except BenchError as exc:
            print_progress(f"{exc}\n")
            return False
        return True
