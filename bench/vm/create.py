"""Benchmark the CPU cost of creating a VM in a full three-node cluster and in an empty one.

Both clusters run side by side and alternate, so noise affects them equally. While one creates a VM,
the other provides the idle CPU baseline.

Two clusters of three voters take turns, one empty and one with 1,000 stopped VMs, which are copied
into the nodes' records. A sample is the CPU time of all nodes and their children, including etcd,
in the 1.3 s after a create through the scheduler. `ratio` subtracts each cluster's idle load;
`ratio_with_idle` does not.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Any

from bench.harness import (
    BenchError,
    print_progress,
    run_interleaved,
)
from bench.nodes.loopback_cluster import NODE_COUNT, STOPPED_VM, LoopbackCluster
from bench.processes import find_program

WINDOW_SECONDS = 1.3
"""Measurement window per create; reports, replication and metrics follow within a second."""
WARM_UP_RUNS = NODE_COUNT


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--vms", type=int, default=1000, help="VMs in the full cluster (default: 1000)"
    )
    parser.add_argument("--runs", type=int, default=15, help="creates per cluster (default: 15)")


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.vms < 1 or args.runs < 1:
        raise BenchError("--vms and --runs must be at least 1")
    find_program("etcd", "etcd-server")
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-create-")))
        root.chmod(0o755)
        empty, full = (stack.enter_context(Cluster(root / name)) for name in ("empty", "full"))
        for cluster, count in ((empty, 0), (full, args.vms)):
            print_progress(f"a cluster with {count} VMs\n")
            cluster.form()
            cluster.seed([len(range(first, count, NODE_COUNT)) for first in range(NODE_COUNT)])
        for cluster, count in ((empty, 0), (full, args.vms)):
            cluster.wait_settled(count)

        def create_in(cluster: Cluster, other: Cluster) -> None:
            began, before, other_before = (
                time.monotonic(),
                cluster.total_cpu_seconds(),
                other.total_cpu_seconds(),
            )
            cluster.create_vm(f"new-{len(cluster.busy)}")
            time.sleep(max(WINDOW_SECONDS - (time.monotonic() - began), WINDOW_SECONDS * 0.8))
            seconds = time.monotonic() - began
            cluster.busy.append((cluster.total_cpu_seconds() - before, seconds))
            other.idle.append((other.total_cpu_seconds() - other_before) / seconds)

        def delete_new_vms(done: int, total: int) -> None:
            for cluster in (empty, full):
                cluster.run_task(0, "DELETE", f"vms/new-{done - 1}")
            print_progress(f"\r{done} of {total}")
            time.sleep(WINDOW_SECONDS)

        turns = [partial(create_in, empty, full), partial(create_in, full, empty)]
        run_interleaved(turns, args.runs, WARM_UP_RUNS, delete_new_vms)
        print_progress("\n")
        found = {"empty": empty.summarize(), "full": full.summarize()}
    ratios = {
        ratio: round(found["full"][key] / found["empty"][key], 3)
        for ratio, key in (("ratio", "cpu_s"), ("ratio_with_idle", "cpu_with_idle_s"))
    }
    return {"vms": args.vms, "runs": args.runs, **found, **ratios}


class Cluster(LoopbackCluster):
    """A cluster that records the CPU time of its creates."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.busy: list[tuple[float, float]] = []
        """CPU seconds and elapsed seconds of each window with a create."""
        self.idle: list[float] = []
        """CPU seconds per second of each idle window."""

    def create_vm(self, name: str) -> None:
        """Create a VM through the next node in rotation, and let the scheduler place it."""
        self.run_task(len(self.busy) % NODE_COUNT, "POST", "vms", {"name": name, **STOPPED_VM})

    def summarize(self) -> dict[str, float]:
        busy, idle = self.busy[WARM_UP_RUNS:], statistics.median(self.idle[WARM_UP_RUNS:])
        net = [cpu - idle * seconds for cpu, seconds in busy]
        return {
            "cpu_s": round(statistics.median(net), 4),
            "cpu_mean_s": round(statistics.mean(net), 4),
            "cpu_with_idle_s": round(statistics.median(cpu for cpu, _ in busy), 4),
            "idle_cpu_share": round(idle, 4),
            "idle_cpu_share_mean": round(statistics.mean(self.idle[WARM_UP_RUNS:]), 4),
        }


def as_text(result: dict[str, Any]) -> str:
    rows = [
        f"{count:>6} VMs  {one['cpu_s'] * 1000:6.1f} ms per create, {one['cpu_with_idle_s'] * 1000:6.1f} ms "
        f"with the idle load of {one['idle_cpu_share']:.1%}"
        for count, one in ((0, result["empty"]), (result["vms"], result["full"]))
    ]
    ratios = f"ratio {result['ratio']:.2f}, with the idle load {result['ratio_with_idle']:.2f}"
    return "\n".join([*rows, f"{ratios} (CPU of all nodes, medians of {result['runs']})"])


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, axis = subplots(1, 1, width=7.0, height=2.2)
    seconds = [result[name]["cpu_s"] for name in ("empty", "full")]
    axis.barh(["no VMs", f"{result['vms']} VMs"], seconds, height=0.6)
    axis.set_xlabel("CPU seconds of all nodes for one create")
    save(figure, path, result["environment"])
