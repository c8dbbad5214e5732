"""Measure whether the plan of a change to one VM costs more in a cluster with many VMs."""

from __future__ import annotations

import http.client
import json
import ssl
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

from bench.api.projects import wait_published
from bench.backends.rest_load import admin_token
from bench.harness import BenchError, Figures, print_progress, run_interleaved
from bench.nodes.loopback_cluster import NODE_COUNT, STOPPED_VM, LoopbackCluster
from bench.processes import find_program

CALLS_PER_ROUND = 5
SMALLER_BY = 100
PLANS: dict[str, tuple[str, str, object]] = {
    "edit": ("PATCH", "vms/vm-0", {"cpus": 2, "tags": ["test"]}),
    "project_move": ("PATCH", "vms/vm-0", {"name": "shop_db"}),
    "add_disk": ("POST", "vms/vm-0/disks", {"name": "data", "size_bytes": 2**20}),
    "replacement": ("POST", "vms/vm-0/replacement", {"name": "vm-0", **STOPPED_VM}),
    "delete": ("DELETE", "vms/vm-0", None),
}
_MIN_VMS = 2 * NODE_COUNT


def measure_plans(vms: int, rounds: int) -> Figures:
    """Both clusters stay up, so the large one's background work slows the calls to both."""
    if vms < _MIN_VMS:
        raise BenchError(f"--vms must be at least {_MIN_VMS}")
    find_program("etcd", "etcd-server")
    find_program("restic", "restic")
    with ExitStack() as stack:
        small, large = (_Planned(stack, n) for n in (max(_MIN_VMS, vms // SMALLER_BY), vms))
        run_interleaved([small.run, large.run], rounds, warm_up=1)
    figures = {"vms": float(vms)}
    for name in PLANS:
        figures[f"{name}_100_ms"], figures[f"{name}_10000_ms"] = small.ms(name), large.ms(name)
    worst = max(large.ms(name) / small.ms(name) for name in PLANS)
    return {"plan_10000_to_100": round(worst, 2), **figures}


class _Planned:
    """A cluster whose VM vm-0 has fail-over, a replica and a schedule, and is named by two others."""

    def __init__(self, stack: ExitStack, vms: int) -> None:
        print_progress(f"a cluster with {vms} VMs\n")
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-plans-")))
        work.chmod(0o755)
        cluster = stack.enter_context(LoopbackCluster(work))
        cluster.form()
        cluster.call(0, "POST", "projects", {"name": "shop", "images": ["base"]})
        cluster.run_cli(0, "project", "edit", "shop", "--allow", "user-network")
        cluster.seed([len(range(first, vms, NODE_COUNT)) for first in range(NODE_COUNT)])
        cluster.wait_settled(vms)
        wait_published(cluster, vms)
        _make_promises(cluster, work)
        cluster.wait_idle()
        self._node = cluster.nodes[0]
        self._rounds: dict[str, list[float]] = defaultdict(list)

    def run(self) -> None:
        """On one connection, since a handshake would cost more than the plan."""
        data = self._node.data_dir
        context = ssl.create_default_context(cafile=data / "pki" / "ca.pem")
        headers = {"authorization": f"Bearer {admin_token(data)}"}
        address = self._node.address("rest")
        with closing(http.client.HTTPSConnection(address, context=context)) as connection:
            connection.connect()
            for name in PLANS:
                seconds = [_plan(connection, headers, name) for _ in range(CALLS_PER_ROUND)]
                self._rounds[name].append(median(seconds))

    def ms(self, name: str) -> float:
        return round(1000 * median(self._rounds[name][1:]), 1)


def _make_promises(cluster: LoopbackCluster, work: Path) -> None:
    protected = {"tags": ["prod"], "on_node_loss": "restart", "replicate_seconds": 3600}
    cluster.call(0, "PATCH", "vms/vm-0", protected)
    cluster.call(0, "PATCH", "vms/vm-1", {"away_from": ["vm-0"]})
    cluster.call(0, "PATCH", f"vms/vm-{NODE_COUNT}", {"after": ["vm-0"]})
    (password := work / "password").write_text("only for this benchmark")
    target = ("vault", str(work / "vault"), "--password-file", str(password))
    cluster.run_cli(0, "backup", "target", "add", *target)
    cluster.run_cli(0, "backup", "schedule", "nightly", "--tag", "prod", "--at", "02:00")


def _plan(connection: http.client.HTTPConnection, headers: dict[str, str], name: str) -> float:
    method, path, body = PLANS[name]
    if body is not None:
        headers = headers | {"content-type": "application/json"}
    began = time.monotonic()
    data = None if body is None else json.dumps(body).encode()
    connection.request(method, f"/api/v1/plans/{path}", data, headers)
    response = connection.getresponse()
    plan = json.loads(response.read())
    seconds = time.monotonic() - began
    if response.status != 200 or plan["refusal"] or plan["unknown"]:
        raise BenchError(f"the plan {name} is incomplete: {response.status} {plan}")
    if name == "delete" and len({effect["vm"] for effect in plan["effects"]}) < 2:
        raise BenchError(f"the plan of the deletion lacks the VMs that name vm-0: {plan}")
    return seconds
