"""Two real nodes that have joined, and their REST API."""

from __future__ import annotations

import http.client
import json
import sqlite3
import ssl
import subprocess
import threading
import time
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import psutil

from novacron.data_directory import DataDirectory
from tests.ceph import ceph_cluster
from tests.integration.joining_nodes import Machine
from tests.integration.node_process import ANY_HOST, DEADLINE, NodeProcess
from tests.model.mounts import CEPH, NODES, POOLS, SAN, PoolMounts, mount_tmpfs
from tests.model.san_pool import LARGEST_DISKS, SanPool
from tests.model.vault import TARGET, Vault
from tests.vm.backups.repositories import PASSWORD, quick_repository
from tests.vm.launching import end_processes
from tests.vm.storage.lvm.service.hosts import open_san
from tests.waiting import wait_until

RESERVED_BYTES = 1024 * 1024


class ApiError(Exception):
    """The node answered with a problem document."""

    def __init__(self, problem: dict[str, Any]) -> None:
        super().__init__(problem.get("detail"))
        self.code = problem.get("code", "")


NO_ANSWER = (OSError, http.client.HTTPException)


wait_for = partial(wait_until, up_to=0.5)


class Node(Machine):
    def __init__(self, root: Path, name: str, mounts: PoolMounts, plant: str | None) -> None:
        pools = {pool: str(mounts.mount_point(name, pool)) for pool in POOLS[1:]}
        settings = {
            "system.name": f"node-{name}",
            "api.rate_limit": "10000",
            "api.request_timeout": "120",
            "vm.accelerator": "tcg",
            "vm.cpu_overcommit": "100",
            "vm.memory_overcommit": "10",  # The table caches of thin disks count as memory.
            "vm.pools": json.dumps(pools),
            "vm.shared_pools": json.dumps(["shared", "undeclared"] if name == "a" else ["shared"]),
            "vm.reserved_disk_bytes": str(RESERVED_BYTES),
            "orchestration.restart_delay": "0.02",
            "orchestration.keep_tasks": "50",
        }
        super().__init__(root, name, **settings)
        self.name = f"node-{name}"
        self._module = ("tests.model.plants", plant) if plant else ("novacron.boot",)
        self._per_thread = threading.local()
        self._checked_lines = 0

    def use_lvm_service(self, socket: Path) -> None:
        self.settings["vm.lvm_service"] = str(socket)
        self.settings["vm.wipe_bytes_per_second"] = "0"  # Its disks may have terabytes.
        self._module = ("tests.model.san_node", *self._module[1:])

    def boot(self) -> None:
        self._per_thread, self._checked_lines = threading.local(), 0
        self.process = NodeProcess(
            self.data, *ANY_HOST, *self._options(), ports=(), module=self._module
        )
        self.process.wait_ready()
        token = (self.data / "secrets" / "admin.token").read_text().strip()
        self.headers = {"Authorization": f"Bearer {token}"}
        self.tls = ssl.create_default_context(cafile=self.data / "pki" / "ca.pem")

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Raises ApiError, or one of NO_ANSWER."""
        mine = self._per_thread
        # The node closes connections that are idle for long.
        if time.monotonic() - getattr(mine, "used_at", 0) > 2:
            mine.connection = http.client.HTTPSConnection(
                self.rest, timeout=DEADLINE, context=self.tls
            )
        headers = dict(self.headers)
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
        mine.used_at = 0
        mine.connection.request(method, f"/api/v1/{path}", body, headers)
        response = mine.connection.getresponse()
        answer = json.loads(response.read())
        if response.status >= 400:
            raise ApiError(answer)
        mine.used_at = time.monotonic()
        return answer

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def ended(self, task: dict[str, Any]) -> dict[str, Any]:
        give_up = time.monotonic() + DEADLINE
        while (task := self.get(f"tasks/{task['id']}?wait=20&version=1000000"))[
            "finished_at"
        ] is None:
            assert time.monotonic() < give_up, f"a task does not end: {task}"
        return task

    def records(self, kind: str) -> dict[str, Any]:
        """Stored records by id. They alone say which file holds a disk: the API shows no paths."""
        uri = f"file:{self.data}/vm/state.db?mode=ro"
        with closing(sqlite3.connect(uri, uri=True, timeout=DEADLINE)) as database:
            rows = database.execute("SELECT id, body FROM record WHERE kind = ?", (kind,))
            return {id: json.loads(body) for id, body in rows}

    def check_log(self) -> None:
        lines = self.process.stderr[self._checked_lines :]
        self._checked_lines += len(lines)
        for line in lines:
            assert "Traceback" not in line, f"{self.name} logged a traceback: {_readable(line)}"

    def log_end(self) -> str:
        return "".join(map(_readable, self.process.stderr[-15:])) if self.process else ""


def _readable(line: str) -> str:
    if not line.startswith("{"):
        return line
    record = json.loads(line)
    text = " ".join(str(record.get(key, "")) for key in ("time", "level", "vm", "message"))
    return f"{text}\n{record.get('exception', {}).get('traceback', '')}".rstrip() + "\n"


def _reap_restic() -> None:
    """That of a killed node may still change the target, and its lock counts while it is a zombie."""
    for child in psutil.Process().children():
        if child.name() == "restic":
            child.wait(DEADLINE)


class Cluster:
    def __init__(self, root: Path, plant: str | None) -> None:
        self.mounts = PoolMounts(root)
        mount_tmpfs(root / TARGET)
        self.vault = Vault(quick_repository(root / TARGET))
        self.nodes = {name: Node(root, name, self.mounts, plant) for name in NODES}
        self.pools: tuple[str, ...] = POOLS
        """To choose from for a disk."""
        self._cleanup = ExitStack()
        self._ceph_copier: subprocess.Popen[bytes] | None = None
        self._root = root
        self.san: SanPool | None = None

    def connect_san(self, largest_bytes: int) -> None:
        """Before :meth:`form`."""
        lun = self._cleanup.enter_context(open_san(self._root, LARGEST_DISKS * largest_bytes))
        self.san = SanPool(lun, self.mounts.storage(NODES[0], SAN))
        for name, node in self.nodes.items():
            node.use_lvm_service(self.san.hosts[name].socket)

    def form(self) -> None:
        first, second = self.nodes.values()
        first.boot()
        second.join(first)
        for node, seed in ((first, second), (second, first)):
            node.settings["network.seeds"] = json.dumps([seed.peer])
        second.boot()
        self.wait_connected()
        target = {"name": TARGET, "location": str(self.vault.repository), "password": PASSWORD}
        first.call("POST", "backup-targets", target)

    def add_ceph(self) -> None:
        ceph = self._cleanup.enter_context(ceph_cluster())
        self._add_pool("pools", ceph.request(CEPH), CEPH)
        command = ["/usr/bin/python3", "-I", Path(__file__).with_name("ceph_copy.py")]
        command += [ceph.config, ceph.pool, self.mounts.storage(NODES[0], CEPH)]
        self._ceph_copier = self._cleanup.enter_context(
            subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        )

    def add_san(self) -> None:
        self._add_pool("lvm-pools", {"name": SAN, "device": self.san.hosts[NODES[0]].device}, SAN)
        # Many stories ask for a directory pool by its name.
        self.pools += (SAN,) * 2 * len(POOLS)

    def _add_pool(self, route: str, request: Any, name: str) -> None:
        self.nodes[NODES[0]].call("POST", route, request)
        wait_for(
            lambda: [len(one["nodes"]) for one in self.describe_pool(name)] == [2, 2],
            f"both nodes to have the pool {name}",
        )
        # As often as all others together.
        self.pools += (name,) * len(POOLS)

    def describe_pool(self, name: str) -> list[Any]:
        """As each node shows it."""
        listed = [pool for node in self.nodes.values() for pool in node.get("pools")["pools"]]
        return [pool for pool in listed if pool["name"] == name]

    def copy_served_pools(self) -> None:
        if self.san:
            self.san.mirror()
        if copier := self._ceph_copier:
            copier.stdin.write(b"\n")
            assert copier.stdout.readline(), "cannot read the volumes that the Ceph pool lists"

    def wait_connected(self) -> None:
        def reaches(node: Node, other: Node) -> bool:
            try:
                return bool(node.get(f"nodes/{other.name}/tasks?state=active"))
            except ApiError:
                return False

        first, second = self.nodes.values()
        wait_for(lambda: reaches(first, second) and reaches(second, first), "the nodes to connect")

    def restart(self, name: str) -> None:
        """After kill -9, unless the node has ended already. Its launcher and VMs run on."""
        node = self.nodes[name]
        node.check_log()
        node.kill()
        node.boot()
        _reap_restic()
        self.wait_connected()

    def close(self) -> None:
        for node in self.nodes.values():
            if node.process is not None:
                node.process.process.kill()
            end_processes(DataDirectory(node.data))
            node.kill()
        self._cleanup.close()
