"""Measure how long the member of one project waits for their VMs in a full cluster."""

from __future__ import annotations

import contextlib
import sqlite3
import tempfile
import time
from pathlib import Path
from statistics import fmean, median

from bench.backends.rest_load import Client
from bench.harness import BenchError, Figures, print_progress, run_interleaved
from bench.nodes.loopback_cluster import NODE_COUNT, LoopbackCluster, wait_until
from bench.nodes.node import cpu_seconds
from bench.processes import find_program
from novacron.cluster.collections.local_copy import REPLICA_FILE
from novacron.data_directory import DataDirectory
from novacron.orchestration.nodes.name_records import VM_NAMES
from novacron.orchestration.nodes.neighbours import POLL_INTERVAL_SECONDS

CALLS_PER_ROUND = 10
IDLE_SECONDS = 2 * POLL_INTERVAL_SECONDS
"""In each interval, every node passes over all its VMs."""


def measure_projects(vms: int, projects: int, rounds: int) -> Figures:
    """The members of a full and of an empty project take turns, through each node."""
    if projects < 1 or vms < projects or vms % projects:
        raise BenchError("--vms must be a multiple of --projects, and both at least 1")
    find_program("etcd", "etcd-server")
    each = vms // projects
    with (
        tempfile.TemporaryDirectory(prefix="novacron-projects-") as work,
        LoopbackCluster(Path(work)) as cluster,
    ):
        Path(work).chmod(0o755)
        cluster.form()
        for name in ("empty", *(f"team-{number}" for number in range(projects))):
            cluster.call(0, "POST", "projects", {"name": name})
        print_progress(f"a cluster with {vms} VMs\n")
        counts = [len(range(first, vms, NODE_COUNT)) for first in range(NODE_COUNT)]
        cluster.seed(counts, lambda number: f"team-{number // each}_vm-{number}")
        cluster.wait_settled(vms)
        wait_published(cluster, vms)
        cluster.wait_idle()
        before = _cpu_seconds(cluster)
        time.sleep(IDLE_SECONDS)
        idle_share = (_cpu_seconds(cluster) - before) / IDLE_SECONDS
        full, empty = _Member(cluster, "team-0", each), _Member(cluster, "empty", 0)
        run_interleaved([full.run, empty.run], rounds, warm_up=1)
    return {
        "vms": vms,
        "projects": projects,
        "listed_vms": each,
        "idle_cpu_share": round(idle_share, 3),
        **full.medians("list_filtered", idle_share),
        **empty.medians("list_empty", idle_share),
    }


def wait_published(cluster: LoopbackCluster, vms: int) -> None:
    """On a busy host, nodes that are still publishing their VMs get little CPU, and look idle."""
    wait_until(lambda: _has_published(cluster, vms), "the records of all VMs")
    wait_until(lambda: _has_all_names(cluster, vms), "the names of all VMs")


def _has_published(cluster: LoopbackCluster, vms: int) -> bool:
    listings = (cluster.call(number, "GET", "projects")["projects"] for number in cluster.nodes)
    return all(sum(one["used"]["vms"] for one in listing) == vms for listing in listings)


def _has_all_names(cluster: LoopbackCluster, vms: int) -> bool:
    """No operation lists the records of names, so they are counted in each node's replica."""
    for node in cluster.nodes.values():
        path = DataDirectory(node.data_dir).state / REPLICA_FILE
        with contextlib.closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as replica:
            query = "SELECT count(*) FROM record WHERE key GLOB ?"
            if replica.execute(query, (f"{VM_NAMES.prefix}*",)).fetchone()[0] < vms:
                return False
    return True


def _cpu_seconds(cluster: LoopbackCluster) -> float:
    return sum(cpu_seconds(node.process.pid) for node in cluster.nodes.values())


class _Member:
    def __init__(self, cluster: LoopbackCluster, project: str, vm_count: int) -> None:
        self._cluster, self._project, self._vm_count = cluster, project, vm_count
        request = {"name": project, "role": "viewer", "resources": [f"project:{project}"]}
        token = cluster.call(0, "POST", "tokens", request | {"scope": "cluster"})["secret"]
        self._clients = [
            Client(node.address("rest"), token, authority=node.data_dir / "pki" / "ca.pem")
            for node in cluster.nodes.values()
        ]
        self._rounds: list[tuple[float, float, float]] = []
        """The median and mean seconds of a call, and the CPU seconds of all nodes for one."""

    def run(self) -> None:
        before = _cpu_seconds(self._cluster)
        seconds = [self._list(client) for client in self._clients * CALLS_PER_ROUND]
        cpu = (_cpu_seconds(self._cluster) - before) / len(seconds)
        self._rounds.append((median(seconds), fmean(seconds), cpu))

    def _list(self, client: Client) -> float:
        outcome = client.call("GET", "/api/v1/cluster/vms?fresh=true")
        if outcome.status != 200:
            raise BenchError(f"the list failed: {outcome.status} {outcome.document}")
        if silent := [one for one in outcome.document["nodes"] if one["status"] != "up"]:
            raise BenchError(f"{silent[0]['name']} did not answer: {silent[0]['why']}")
        listed = [
            vm["project"] for vm in (*outcome.document["vms"], *outcome.document["elsewhere"])
        ]
        if listed != [self._project] * self._vm_count:
            raise BenchError(
                f"expected {self._vm_count} VMs of {self._project}, not {len(listed)} of {set(listed)}"
            )
        return outcome.seconds

    def medians(self, name: str, idle_share: float) -> Figures:
        seconds, mean, cpu = map(median, zip(*self._rounds[1:], strict=True))
        return {
            f"{name}_ms": round(1000 * seconds, 1),
            f"{name}_cpu_ms": round(1000 * cpu, 1),
            f"{name}_background_cpu_ms": round(1000 * mean * idle_share, 1),
        }
