"""One node or three on loopback, with TLS and the shared pool `team`.

A single node runs no etcd and forwards no call, so a test takes a fraction of the time there.
"""

from __future__ import annotations

import json
import os
import signal
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from bench.nodes.loopback_cluster import child_pids
from bench.processes import free_port
from novacron.data_directory import DataDirectory
from tests.integration.joining_nodes import Machine
from tests.vm.launching import end_processes
from tests.waiting import DEADLINE, wait_until

NAMES = "node-a", "node-b", "node-c"
POOL = "team"
PROJECT = "shop"
_QUICK_STARTS = {"TF_DISABLE_PLUGIN_TLS": "1", "GOGC": "off", "GOMEMLIMIT": "512MiB"}
"""Each command starts the provider several times. New certificates for the Unix socket between the
two, and Go's collector, would take most of its CPU time. The guides' tests keep the certificates."""


class Node(Machine):
    @property
    def name(self) -> str:
        return self.data.name

    def power_off(self) -> None:
        """Kill the node with its etcd and its VMs."""
        children = list(child_pids(self.process.pid)) if self.process else []
        self.kill()
        for pid in children:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        end_processes(DataDirectory(self.data))


class Cluster:
    """Its nodes keep their ports, so that the provider's endpoints outlast a restart."""

    def __init__(self, root: Path, size: int = 3, **settings: str) -> None:
        self.root = root
        (root / POOL).mkdir()
        self._settings = {
            "vm.pools": json.dumps({POOL: str(root / POOL)}),
            "vm.shared_pools": json.dumps([POOL]),
            "vm.reserved_disk_bytes": "0",
            # On a starved machine a node takes its slow API for broken, and restarts it.
            "boot.health.failures": "100",
            "api.request_timeout": "120",
            **settings,
        }
        self.nodes = [self._new_node(name) for name in NAMES[:size]]
        self.first = self.nodes[0]

    def _new_node(self, name: str) -> Node:
        own = {"system.name": name, "dwcp.ass.port": str(free_port())}
        return Node(self.root, name, **self._settings, **own)

    @property
    def places(self) -> list[Node]:
        """Three nodes to put things on, which differ if the cluster has as many."""
        return (self.nodes * 3)[:3]

    def form(self) -> None:
        self.first.run("pki", "init")
        self.first.start()
        self._admit(self.nodes[1:])

    def grow(self) -> None:
        """Let further nodes join on loopback, until there are three."""
        new = [self._new_node(name) for name in NAMES[len(self.nodes) :]]
        self.nodes += new
        self._admit(new)

    def _admit(self, nodes: list[Node]) -> None:
        for node in nodes:
            node.join(self.first)
            node.start(self.first)
        if nodes:
            self.wait_whole()

    def power_off(self) -> None:
        with ExitStack() as stack:
            for node in self.nodes:
                stack.callback(node.power_off)

    def restart(self, node: Node) -> None:
        """Start a node that was powered off, and wait until it is a voter again."""
        node.start(*(other for other in self.nodes if other is not node))
        self.wait_whole()

    def wait_whole(self) -> None:
        def knows_all(node: Node) -> bool:
            voters = [(row["role"], row["state"]) for row in node.ask("cluster")["voters"]]
            return voters == [("voter", "serves")] * len(NAMES) and all(
                row["status"] == "up" for row in node.ask("cluster/nodes")["nodes"]
            )

        def is_whole() -> bool:
            with suppress(OSError):  # 503, while a leader is elected
                return all(map(knows_all, self.nodes))
            return False

        wait_until(is_whole, "three voters", within=2 * DEADLINE, every=0.5)

    def ask_all(self, path: str) -> Any:
        """Return a list to which each running node has contributed. A busy one may miss its second."""
        running = {node.name for node in self.nodes if node.process}

        def whole() -> Any:
            found = self.first.ask(path)
            rows = (*found.get("missing_nodes", ()), *found.get("nodes", ()))
            return not any(row["why"] and row["name"] in running for row in rows) and found

        return wait_until(whole, f"all nodes' part of {path}", every=0.2)

    @cached_property
    def admin_token(self) -> str:
        """An administrator's token that all nodes take."""
        return self.first.run("token", "create", "tofu", "--role", "admin", "--cluster").strip()

    @cached_property
    def member_token(self) -> str:
        """An operator's token of the project `shop`, which is created with it."""
        self.first.run("project", "create", PROJECT)
        options = "--role", "operator", "--project", PROJECT, "--cluster"
        return self.first.run("token", "create", "member", *options).strip()

    def variables(self, token: str) -> dict[str, str]:
        """Return the environment of OpenTofu, which also configures the provider."""
        return {
            **_QUICK_STARTS,
            "NOVACRON_ENDPOINTS": ",".join(node.rest for node in self.nodes),
            "NOVACRON_CA_FILE": str(self.first.data / "pki/ca.pem"),
            "NOVACRON_TOKEN": token,
        }

    def import_image(self, name: str, *options: str) -> Path:
        """Import a disk of 1 MiB that boots nothing, and return its file."""
        file = self.root / f"{name}.raw"
        file.write_bytes(name.encode().ljust(2**20, b"\0"))
        self.first.run("image", "import", str(file), "--kind", "disk", "--name", name, *options)
        return file


@contextmanager
def running_cluster(size: int = 3, **settings: str) -> Iterator[Cluster]:
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-tofu-")))
        root.chmod(0o755)  # QEMU runs as another user.
        cluster = Cluster(root, size, **settings)
        stack.callback(cluster.power_off)
        cluster.form()
        yield cluster
