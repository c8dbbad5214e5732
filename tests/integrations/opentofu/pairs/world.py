"""Three nodes, a backup target and a second site of one node, and what a project has in them."""

from __future__ import annotations

import json
import re
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench.lab.netns import Lab
from bench.processes import free_port
from tests.integrations.opentofu.cluster import POOL, Cluster, Node
from tests.integrations.opentofu.hosts import Host, routed_hosts
from tests.integrations.opentofu.pairs.configuration import NETWORKS, OTHER_SITE
from tests.model.disk_bytes import Content, Reader
from tests.vm.backups.repositories import PASSWORD, quick_repository
from tests.waiting import DEADLINE, wait_until

_SETTINGS = {
    "api.rate_limit": "1000000",
    "sites.port": "7405",
    "vm.accelerator": "tcg",
    "vm.cpu_overcommit": "100",
    "vm.memory_overcommit": "10",
}
_GRANTS = "--storage", "10G", "--may-start", "--pools", f"local,{POOL}"
_streams = threading.Lock()
"""A command that runs in this process takes the streams of all threads."""


def say(*lines: str) -> None:
    with _streams:
        print(*lines, sep="\n", flush=True)


def run(node: Node, *arguments: str) -> str:
    with _streams:
        return node.run(*arguments)


@dataclass
class SeenVm:
    node: Node
    record: dict[str, Any]
    files: dict[str, Path]
    contents: dict[str, Content]
    view: dict[str, Any] = field(compare=False)

    @property
    def name(self) -> str:
        return self.record["name"].partition("_")[2]

    @property
    def mib(self) -> dict[str, int]:
        return {disk: content.size_bytes >> 20 for disk, content in self.contents.items()}


class World:
    def __init__(self, cluster: Cluster, other: Node, jobs: int) -> None:
        self.cluster, self.first, self.other = cluster, cluster.first, other
        self.variables = cluster.variables(cluster.admin_token)
        self._jobs, self._turns, self._queue = jobs, threading.Semaphore(jobs), threading.Lock()
        self._granting = threading.Lock()
        self._projects: set[str] = set()
        self._views: dict[str, Any] = {}

    @contextmanager
    def turn(self) -> Iterator[None]:
        """No other chain powers a node off within the block."""
        with self._queue:
            self._turns.acquire()
        try:
            yield
        finally:
            self._turns.release()

    @contextmanager
    def alone(self) -> Iterator[None]:
        with self._queue, ExitStack() as stack:
            for _ in range(self._jobs):
                stack.enter_context(self._turns)
            yield

    def admit(self, project: str) -> None:
        """Let the project's VMs go to the other site and back."""
        run(self.other, "project", "create", project)
        with self._granting:
            self._projects.add(project)
            networks = (f"{owner}_{name}" for owner in self._projects for name in NETWORKS)
            grants = "--projects", ",".join(self._projects), "--networks", ",".join(networks)
            run(self.other, "site", "edit", "main", *grants)
            run(self.first, "site", "edit", OTHER_SITE, *grants)

    def clear(self, project: str) -> None:
        """Remove what would keep the nodes busy during the later chains."""
        self.settle(project)
        for id, vm in self.vms(project).items():
            if vm.view["protect"]:
                run(vm.node, "vm", "edit", id, "--no-protect")
            run(vm.node, "vm", "delete", id, "--force")
        # Only now, because the end of a protection keeps its VMs busy for a moment.
        if self.others(project)["protections"]:
            run(self.first, "site", "unprotect", "--name", project, "--from", OTHER_SITE)
        for network in self.others(project)["networks"]:
            run(self.first, "network", "delete", network["name"])
        with self._granting:
            self._projects.discard(project)

    def settle(self, project: str) -> None:
        """Wait for the project's tasks and first copies, which would make a VM refuse a change."""

        def is_idle(node: Node) -> bool:
            return f"{project}_" not in json.dumps(node.ask("tasks?state=active")["tasks"])

        def is_copied(node: Node) -> bool:
            sent = node.ask("site-status")["sent"]
            return all(row["copied_at"] for row in sent if row["name"].startswith(f"{project}_"))

        for node in (self.first, self.other):
            wait_until(lambda node=node: is_copied(node), "the first copies", every=0.2)
        for node in (node for node in self.cluster.nodes if node.process):
            wait_until(lambda node=node: is_idle(node), "the end of the tasks", every=0.2)

    def vms(self, project: str) -> dict[str, SeenVm]:
        """Return those of both sites by their ids. The disks are read without the product."""
        found, reader = {}, Reader(lambda path: path)
        # A node that is off still has the record of a VM that has failed over, so it comes first.
        for node in sorted((*self.cluster.nodes, self.other), key=lambda node: bool(node.process)):
            pools = {"local": node.data / "vm/pool", **json.loads(node.settings["vm.pools"])}
            for id, record in records(node).items():
                if not record["name"].startswith(f"{project}_"):
                    continue
                disks = (disk for disk in record["disks"] if disk["kind"] == "disk")
                files = {disk["name"]: Path(pools[disk["pool"]], disk["file"]) for disk in disks}
                contents = {name: reader.content(file) for name, file in files.items()}
                if node.process:
                    self._views[id] = node.ask(f"vms/{id}")
                found[id] = SeenVm(node, record, files, contents, self._views[id])
        return found

    def others(self, project: str) -> dict[str, list[Any]]:
        """Return the settings of all that the project has beside its VMs."""

        def rows(path: str, member: str, name: str, *keys: str) -> list[Any]:
            own = (row for row in self.first.ask(path)[member] if is_own(row[name] or ""))
            return sorted(({key: row[key] for key in (name, *keys)} for row in own), key=str)

        def is_own(name: str) -> bool:
            return name.partition("_")[0] == project

        return {
            "projects": rows("projects", "projects", "name", "id", "quota"),
            "images": rows("images", "images", "name", "sha256"),
            "networks": rows("networks", "networks", "name", "subnets", "dns"),
            "grants": rows("groups", "groups", "name", "grants"),
            "schedules": rows("backup-schedules", "schedules", "name", "vms", "at"),
            "protections": rows("site-status", "protections", "name", "vms", "every_seconds"),
            "trash": rows("cluster/trash", "entries", "vm", "id"),
        }


def records(node: Node) -> dict[str, Any]:
    """Return the stored VMs by their ids. They alone say which file holds a disk."""
    uri = f"file:{node.data}/vm/state.db?mode=ro"
    with closing(sqlite3.connect(uri, uri=True, timeout=DEADLINE)) as database:
        rows = database.execute("SELECT id, body FROM record WHERE kind = 'machine'")
        return {id: json.loads(body) for id, body in rows}


@contextmanager
def running_world(jobs: int) -> Iterator[World]:
    """This thread, and those that it starts, are in a network from which nothing leads out."""
    with ExitStack() as stack:
        lab = stack.enter_context(Lab())
        router = lab.namespace("router")
        cluster = stack.enter_context(routed_hosts(lab, router, **_SETTINGS))
        first, root = cluster.first, cluster.root
        (pool := root / "other-pool").mkdir()
        settings = {key: value for key, value in first.settings.items() if "listen" not in key}
        settings |= {"system.name": "dr-1", "dwcp.ass.port": str(free_port())}
        settings |= {"vm.pools": json.dumps({POOL: str(pool)}), "vm.shared_pools": "[]"}
        other = Host(Node(root, "dr-1", **settings), lab, router)
        stack.callback(other.power_off)
        other.run("pki", "init")
        other.start()
        invitation = re.findall(r"ncp_\S+", other.run("site", "add", "main", *_GRANTS))[0]
        first.run("site", "join", OTHER_SITE, invitation, *_GRANTS)
        (password := root / "password").write_text(PASSWORD)
        vault = str(quick_repository(root / "vault"))
        first.run("backup", "target", "add", "vault", vault, "--password-file", str(password))
        wait_until(lambda: first.ask("site-status")["sites"][0]["reachable"], "the link", every=0.2)
        yield World(cluster, other, jobs)
