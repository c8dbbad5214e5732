"""Benchmark the restart of one of three voters that has many VMs, against a single node's boot.

The cluster runs in a network namespace of its own, and its API uses TLS. The running VMs are in a
shared pool and fail over, so they depend on the member's lease. Their guests halt at once. The
member stops cleanly, as in an upgrade, and the cluster is idle before each boot.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import socket
import tempfile
import time
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from bench.boot.serving import VmLister, store_vm
from bench.harness import BenchError, percentiles, print_progress, run_interleaved
from bench.lab.netns import Lab, LabError
from bench.nodes.loopback_cluster import LoopbackCluster, wait_until
from bench.nodes.node import BootedNode
from bench.processes import find_program
from novacron.cluster.fence.heartbeat import HEARTBEAT_PREFIX
from novacron.cluster.state.etcd.engine import KEY_PREFIX
from novacron.data_directory import DataDirectory

_WARM_UP_RUNS = 2
_TIMEOUT_SECONDS = 120.0
_WITNESS, _MEMBER = 0, 2
"""The numbers of the voter that is watched for heartbeats, and of the one that restarts."""
_POOL = "team"
_HALTING_BOOT_SECTOR = b"\xfa\xf4\xeb\xfd".ljust(510, b"\0") + b"\x55\xaa"
"""``cli``, then ``hlt`` in a loop."""


def measure(runs: int, running: int, stopped: int) -> dict[str, Any]:
    find_program("etcd", "etcd-server")
    find_program("qemu-system-x86_64", "qemu-system-x86")
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-member-")))
        root.chmod(0o755)  # QEMU runs as another user.
        try:
            # The lab also ends the VMs, which outlive their node.
            stack.enter_context(stack.enter_context(Lab()).namespace("member").entered())
        except LabError as exc:
            raise BenchError(f"--profile member needs a network namespace: {exc}") from exc
        (root / _POOL).mkdir()
        settings = {"pools": {_POOL: str(root / _POOL)}, "shared_pools": [_POOL]}
        settings_for_many = {**settings, "memory_overcommit": 10, "cpu_overcommit": 1000}
        cluster = stack.enter_context(LoopbackCluster(root, settings_for_many))
        print_progress(f"a cluster with {stopped} stopped and {running} running VMs\n")
        _fill(cluster, root, running, stopped)
        measurement = _Measurement(cluster, root / "single" / "data")
        print_progress("restarts and single boots, interleaved ")
        subjects = [measurement.time_member, measurement.time_single_node]
        run_interleaved(subjects, runs, _WARM_UP_RUNS, lambda done, of: print_progress("."))
        print_progress("\n")
    member = {name: percentiles(one[_WARM_UP_RUNS:]) for name, one in measurement.member.items()}
    serving = percentiles(measurement.serving[_WARM_UP_RUNS:])
    return {
        "runs": runs,
        "running": running,
        "stopped": stopped,
        "member": member,
        "serving": serving,
        "answer_to_serving": round(member["answer"]["p50"] / serving["p50"], 4),
        "lease_to_serving": round(member["lease"]["p50"] / serving["p50"], 4),
    }


def _fill(cluster: LoopbackCluster, root: Path, running: int, stopped: int) -> None:
    """Form the cluster, and give the member its VMs."""
    cluster.form()
    cluster.seed([stopped if number == _MEMBER else 0 for number in range(len(cluster.homes))])
    cluster.wait_settled(stopped)
    image = root / "halt.raw"
    image.write_bytes(_HALTING_BOOT_SECTOR.ljust(2**20, b"\0"))
    options = ("--kind", "disk", "--name", "halt", "--pool", _POOL)
    cluster.run_cli(_MEMBER, "image", "import", str(image), *options)
    spec = {"image": "halt", "memory_bytes": 32 * 2**20, "pool": _POOL, "on_node_loss": "restart"}
    path = f"nodes/{cluster.homes[_MEMBER].name}/vms"
    for number in range(running):
        cluster.run_task(_MEMBER, "POST", path, {"name": f"running-{number}", **spec})


class _Measurement:
    def __init__(self, cluster: LoopbackCluster, single: Path) -> None:
        self.member: dict[str, list[float]] = {"ready": [], "answer": [], "lease": []}
        self.serving: list[float] = []
        self._cluster = cluster
        self._single = single
        self._single_lister = store_vm(single)
        vms = cluster.call(_MEMBER, "GET", "vms")["vms"]
        states = {vm["name"]: vm["state"] for vm in vms}
        self._member_lister = VmLister(cluster.nodes[_MEMBER].data_dir, states, tls=True)
        self._pids = self._vm_pids()
        self._heartbeat_key = HEARTBEAT_PREFIX + cluster.call(_MEMBER, "GET", "status")["node_id"]

    def time_member(self) -> None:
        cluster = self._cluster
        cluster.nodes[_MEMBER].stop()
        with _next_write(cluster.nodes[_WITNESS].data_dir, self._heartbeat_key) as heartbeat:
            node = cluster.start_node(_MEMBER)
            self.member["answer"].append(self._member_lister.time_first_list(node))
            self.member["lease"].append(heartbeat.result() - node.began)
        self.member["ready"].append(node.seconds)
        if self._vm_pids() != self._pids:
            raise BenchError("a VM did not keep its process through the restart of its node")
        wait_until(cluster.has_all_voters, "three voters")
        cluster.wait_idle()

    def time_single_node(self) -> None:
        with BootedNode(self._single) as node:
            self.serving.append(self._single_lister.time_first_list(node))
            node.stop()

    def _vm_pids(self) -> dict[str, int | None]:
        return {vm["name"]: vm["pid"] for vm in self._cluster.call(_MEMBER, "GET", "vms")["vms"]}


@contextlib.contextmanager
def _next_write(voter: Path, key: str) -> Iterator[Future[float]]:
    """Yield the monotonic time at which the etcd in the data directory *voter* next stores *key*.

    A watch sleeps until then, whereas polling would take CPU time from the boot.
    """
    connection = http.client.HTTPConnection("etcd")
    stream = connection.sock = socket.socket(socket.AF_UNIX)
    with contextlib.closing(connection), ThreadPoolExecutor(1) as thread:
        stream.settimeout(_TIMEOUT_SECONDS)
        stream.connect(str(DataDirectory(voter).state / "etcd" / "client:1"))
        request = {"create_request": {"key": b64encode(f"{KEY_PREFIX}{key}".encode()).decode()}}
        connection.request("POST", "/v3/watch", json.dumps(request))
        response = connection.getresponse()
        response.readline()  # etcd confirms the watch.

        def wait_written() -> float:
            with contextlib.suppress(OSError, http.client.HTTPException):
                for line in response:
                    if json.loads(line).get("result", {}).get("events"):
                        return time.monotonic()
            raise BenchError("the member did not renew its lease")

        try:
            yield thread.submit(wait_written)
        finally:
            stream.shutdown(socket.SHUT_RDWR)  # Wakes the thread if it still waits.


def _rows(result: dict[str, Any]) -> list[tuple[str, dict[str, float]]]:
    member = result["member"]
    return [
        ("member to READY", member["ready"]),
        ("member to its VM list", member["answer"]),
        ("member to its lease", member["lease"]),
        ("single node to its VM list", result["serving"]),
    ]


def as_text(result: dict[str, Any]) -> str:
    lines = [
        f"{result['runs']} restarts of one of three voters, "
        f"with {result['running']} running and {result['stopped']} stopped VMs",
        "",
    ]
    for name, figures in _rows(result):
        values = "  ".join(f"{key} {seconds * 1000:8.1f}" for key, seconds in figures.items())
        lines.append(f"{name:<28} {values} ms")
    ratios = (
        f"member / single node, p50: VM list {result['answer_to_serving']:.3f}   "
        f"lease {result['lease_to_serving']:.3f}"
    )
    return "\n".join([*lines, "", ratios])


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    rows = _rows(result)
    figure, axis = subplots(1, 1, width=7.0, height=2.8)
    axis.barh([name for name, _ in rows], [one["p50"] * 1000 for _, one in rows], height=0.6)
    axis.invert_yaxis()
    axis.set_xlabel(f"ms, p50 (n = {result['runs']})")
    save(figure, path, result["environment"])
