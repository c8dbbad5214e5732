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
import json
import os
import shutil
import sqlite3
import statistics
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from bench.backends.rest_load import Client, admin_token
from bench.harness import (
    ROOT,
    BenchError,
    child_environment,
    print_progress,
    python_command,
    run_interleaved,
)
from bench.nodes.node import BootedNode, cpu_seconds
from bench.processes import find_program, free_port

NODE_COUNT = 3
WINDOW_SECONDS = 1.3
"""Measurement window per create; reports, replication and metrics follow within a second."""
WARM_UP_RUNS = NODE_COUNT
_DEADLINE_SECONDS = 300.0
_TEMPLATE = "template"
_SPEC = {"image": "base", "memory_bytes": 64 * 2**20, "start": False}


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
            cluster.seed(count)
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


class Cluster:
    """A cluster of three voters on loopback; leaving the context kills them."""

    def __init__(self, root: Path) -> None:
        self.busy: list[tuple[float, float]] = []
        """CPU seconds and elapsed seconds of each window with a create."""
        self.idle: list[float] = []
        """CPU seconds per second of each idle window."""
        self._root = root
        self._homes = [root / f"node-{number}" for number in range(NODE_COUNT)]
        self._nodes: list[BootedNode] = []
        self._clients: list[Client] = []
        self._running = contextlib.ExitStack()
        self._ports = [free_port() for _ in self._homes]

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._running.close()

    def form(self) -> None:
        """Join the nodes, and create a VM on each for :meth:`seed` to copy."""
        for number, home in enumerate(self._homes):
            home.mkdir(parents=True)
            configuration = {
                "system": {"name": home.name, "data_dir": str(home / "data")},
                "api": {"tls": "on", "rate_limit": 1_000_000, "rate_burst": 1_000_000},
                "resources": {"enforce": "warn"},
                "network": {
                    "listen_address": "127.0.0.1",
                    "seeds": [f"127.0.0.1:{port}" for port in self._ports[:number]],
                },
                "dwcp": {"ass": {"port": free_port()}},
                "vm": {"accelerator": "tcg", "reserved_disk_bytes": 0},
            }
            (home / "node.json").write_text(json.dumps(configuration))
            if number == 0:
                self._run_cli(0, "pki", "init")
            else:
                token = self._run_cli(0, "token", "create", "--role", "node", "--ttl", "10m")
                self._run_cli(number, "join", self._nodes[0].address("rest"), "--token", token)
            self._start_node(number)
        _wait_until(self._has_all_voters, "three voters")
        image = self._root / "base.raw"
        image.write_bytes(bytes(2**20))
        self._run_cli(0, "image", "import", str(image), "--kind", "disk", "--name", "base")
        for number, home in enumerate(self._homes):
            body = {"name": f"{_TEMPLATE}-{number}", **_SPEC}
            self.run_task(number, "POST", f"nodes/{home.name}/vms", body)

    def seed(self, count: int) -> None:
        """Restart the nodes with *count* stopped VMs in total, published as after an upgrade."""
        for node in self._nodes:
            node.stop()
        self._running.close()
        self._nodes, self._clients = [], []
        for number, home in enumerate(self._homes):
            _copy_template(home / "data", range(number, count, NODE_COUNT))
            self._start_node(number)

    def wait_settled(self, count: int) -> None:
        """Delete the templates, then wait until the nodes are idle and all list every VM."""
        _wait_until(self._has_all_voters, "three voters")
        for number in range(NODE_COUNT):
            self.run_task(number, "DELETE", f"vms/{_TEMPLATE}-{number}")

        def is_known(number: int) -> bool:
            listed = self._call(number, "GET", "cluster/vms?fresh=false")
            return len(listed["vms"]) + len(listed["elsewhere"]) == count

        def is_idle() -> bool:
            before = self.total_cpu_seconds()
            time.sleep(2)
            return self.total_cpu_seconds() - before < 0.5

        _wait_until(is_idle, "the nodes to become idle")
        for number in range(NODE_COUNT):
            _wait_until(partial(is_known, number), f"a list of {count} VMs")

    def create_vm(self, name: str) -> None:
        """Create a VM through the next node in rotation, and let the scheduler place it."""
        self.run_task(len(self.busy) % NODE_COUNT, "POST", "vms", {"name": name, **_SPEC})

    def run_task(self, number: int, method: str, path: str, body: object = None) -> None:
        task = self._call(number, method, path, body)["task"]
        while task["state"] not in ("done", "failed", "cancelled"):
            # The version is never reached, so the long poll returns when the task ends.
            task = self._call(number, "GET", f"tasks/{task['id']}?wait=20&version=1000000")
        if task["state"] != "done":
            raise BenchError(f"{method} {path}: {task['error']}")

    def total_cpu_seconds(self) -> float:
        """Return the CPU time of the nodes and their children, including etcd and qemu-img."""
        return sum(_tree_cpu_seconds(node.process.pid) for node in self._nodes)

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

    def _has_all_voters(self) -> bool:
        voters = self._call(0, "GET", "cluster")["voters"]
        return (
            sum((one["role"], one["state"]) == ("voter", "serves") for one in voters) == NODE_COUNT
        )

    def _start_node(self, number: int) -> None:
        data, port = self._homes[number] / "data", f"network.port={self._ports[number]}"
        node = BootedNode(data, "--config", str(data.with_name("node.json")), "--set", port)
        self._nodes.append(self._running.enter_context(node))
        authority = data / "pki" / "ca.pem"
        self._clients.append(Client(node.address("rest"), admin_token(data), authority=authority))

    def _call(self, number: int, method: str, path: str, body: object = None) -> Any:
        outcome = self._clients[number].call(method, f"/api/v1/{path}", body)
        if not 200 <= outcome.status < 300:
            raise BenchError(f"{method} {path}: {outcome.status} {outcome.document}")
        return outcome.document

    def _run_cli(self, number: int, *arguments: str) -> str:
        config = str(self._homes[number] / "node.json")
        done = subprocess.run(
            python_command("-m", "novacron", *arguments, "--config", config),
            cwd=ROOT,
            env=child_environment(),
            capture_output=True,
            text=True,
            timeout=_DEADLINE_SECONDS,
            check=False,
        )
        if done.returncode != 0:
            raise BenchError(f"novacron {' '.join(arguments[:2])} failed:\n{done.stderr}")
        return done.stdout.strip()


def _copy_template(data: Path, numbers: range) -> None:
    """Clone a stopped node's only VM: its record, its create task and its files."""
    with contextlib.closing(sqlite3.connect(data / "vm" / "state.db")) as file, file:
        query = "SELECT id, name, body FROM record WHERE kind = ? AND body LIKE ?"
        [(vm_id, vm_name, vm)] = file.execute(query, ("machine", "%"))
        [(task_id, _, task)] = file.execute(query, ("task", '%"kind":"vm.create"%'))
        [directory] = data.glob(f"**/machines/{vm_id}")
        for number in numbers:
            id, name, new_task_id = str(uuid.uuid4()), f"vm-{number}", str(uuid.uuid4())
            for row, body in ((("machine", id, name), vm), (("task", new_task_id, None), task)):
                text = body.replace(vm_id, id).replace(vm_name, name).replace(task_id, new_task_id)
                file.execute("INSERT INTO record VALUES (?, ?, ?, ?)", (*row, text))
            shutil.copytree(directory, directory.with_name(id), copy_function=os.link)


def _tree_cpu_seconds(pid: int) -> float:
    """Return the CPU time of *pid* and its descendants; exited ones have clock tick resolution."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        ended = (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
        return cpu_seconds(pid) + ended + sum(map(_tree_cpu_seconds, _children(pid)))
    except OSError:
        return 0.0


def _children(pid: int) -> Iterator[int]:
    for listed in Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):
            yield from map(int, listed.read_text().split())


def _wait_until(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + _DEADLINE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise BenchError(f"timed out after {_DEADLINE_SECONDS:g} s waiting for {what}")
        time.sleep(0.5)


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
