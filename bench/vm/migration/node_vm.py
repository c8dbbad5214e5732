"""A VM that NovaCron migrates back and forth between two nodes."""

from __future__ import annotations

import contextlib
import http.server
import math
import socketserver
import threading
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from bench.harness import BenchError, Figures
from bench.nodes.lab_nodes import LabNode
from bench.vm.migration.bare_qemu import TIMEOUT_SECONDS
from bench.vm.migration.hosts import Hosts
from guest.build import APPEND

POLL_SECONDS = 0.02
TASK_POLL_SECONDS = 0.5
"""While a migration runs: each request costs the node CPU time."""
ENDED = ("done", "failed", "cancelled")


class NodeVm:
    def __init__(
        self, hosts: Hosts, spec: Mapping[str, Any], disk_image: Path | None = None
    ) -> None:
        """Create the test guest on the first node. Both nodes get its images."""
        self._hosts = hosts
        self._path = f"vms/{spec['name']}"
        self.side = 0
        """The index of the host that has the VM."""
        self.result: dict[str, Any] = {}
        """The node's report of the latest migration."""
        images = {}
        files = dict(zip(("kernel", "initrd"), hosts.boot_files, strict=True))
        for name, file in (files | ({"image": disk_image} if disk_image else {})).items():
            ids = [import_image(node, file, name) for node in hosts.nodes]
            images[name] = ids[0]
        run_task(self.source, "vms", {"cpus": 1, "append": APPEND, **images, **spec})
        # A dry run introduces the nodes to each other.
        self.source.request(f"{self._path}/migrate/plan", {"to": self.destination.peer})

    @property
    def source(self) -> LabNode:
        return self._hosts.nodes[self.side]

    @property
    def destination(self) -> LabNode:
        return self._hosts.nodes[1 - self.side]

    def wait_booted(self) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            try:
                self.run_shell("true")
                return
            except BenchError:
                if time.monotonic() > deadline:
                    raise
            time.sleep(0.2)

    def run_workload(self, request: str) -> str:
        return self.run_shell(f"memory {request}")

    def run_shell(self, text: str) -> str:
        """Return the output of a command in the guest. Raises BenchError if it fails."""
        command = {"command": ["sh", "-c", text], "timeout": TIMEOUT_SECONDS}
        done = self.source.request(f"{self._path}/exec", command)
        if done["exit_code"]:
            raise BenchError(f"{text} failed in the guest: {done['stdout']}{done['stderr']}")
        return str(done["stdout"])

    def set_paused(self, paused: bool) -> None:
        self.source.request(f"{self._path}/{'pause' if paused else 'resume'}", {})

    def wait_indexed(self) -> None:
        """Wait until the source node has indexed the image, a few seconds after the VM arrives."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not list(self.source.data.glob("vm/pool/images/*.index")):
            if time.monotonic() > deadline:
                raise BenchError("timed out waiting for the node to index the image")
            time.sleep(0.5)

    def migrate(
        self,
        options: Mapping[str, Any],
        timeout_seconds: float = math.inf,
        sample: Callable[[], None] = lambda: None,
    ) -> Figures:
        """Migrate to the other node, and call *sample* regularly until the guest runs there.

        ``seconds`` is infinite if the migration was cancelled after *timeout_seconds*.
        """
        began = time.time()
        request = {"to": self.destination.peer, **options}
        task = self.source.request(f"{self._path}/migrate", request)["task"]
        polled_at, resumed = began, False
        while not resumed and task["state"] not in ENDED:
            time.sleep(POLL_SECONDS)
            resumed = self._hosts.stamps().get("RESUME", 0.0) > began
            sample()
            if time.time() > polled_at + TASK_POLL_SECONDS:
                polled_at = time.time()
                if polled_at > began + timeout_seconds:
                    with contextlib.suppress(BenchError):
                        self.source.request(f"tasks/{task['id']}/cancel", {})
                task = self.source.request(f"tasks/{task['id']}")
        self.result = wait_task(self.source, task)
        command_seconds = time.time() - began
        if not self.result:
            return {"seconds": math.inf}
        self.side = 1 - self.side
        figures = {"seconds": self.result["seconds"], "task_seconds": self.result["seconds"]}
        if "memory_seconds" in self.result:
            stamps = self._hosts.stamps()
            if not began < stamps["STOP"] < stamps["RESUME"]:
                raise BenchError("QEMU reported no STOP and RESUME for the migration")
            figures |= {
                "seconds": self.result["memory_seconds"],
                "downtime_ms": (stamps["RESUME"] - stamps["STOP"]) * 1000,
                "reported_downtime_ms": self.result["downtime_seconds"] * 1000,
                "pause_disks_ms": (stamps["device"] - stamps["STOP"]) * 1000,
                "pause_memory_ms": (stamps["completed"] - stamps["device"]) * 1000,
                "pause_handover_ms": (stamps["RESUME"] - stamps["completed"]) * 1000,
                "command_seconds": command_seconds,
            }
        return figures


def import_image(node: LabNode, file: Path, name: str) -> str:
    """Import *file* as an image from a temporary web server, since uploads need a WebSocket."""
    for image in node.request("images")["images"]:
        if image["name"] == name:
            return str(image["id"])
    with node.namespace.entered():
        server = socketserver.TCPServer(
            ("127.0.0.1", 0), partial(_QuietFileHandler, directory=str(file.parent))
        )
    with server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            url = f"http://127.0.0.1:{server.server_address[1]}/{file.name}"
            request = {"url": url, "name": name, "kind": "disk" if name == "image" else "boot"}
            return str(run_task(node, "images", request)["id"])
        finally:
            server.shutdown()


class _QuietFileHandler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:
        """Suppress request logging."""


def run_task(
    node: LabNode, path: str, body: Mapping[str, Any] | None, *, method: str = ""
) -> dict[str, Any]:
    return wait_task(node, node.request(path, body, method=method)["task"])


def wait_task(node: LabNode, task: dict[str, Any]) -> dict[str, Any]:
    """Return a task's result, or {} if it was cancelled. Raises BenchError if it fails."""
    while task["state"] not in ENDED:
        task = node.request(f"tasks/{task['id']}?wait=5&version={task['version']}")
    if task["state"] == "failed":
        raise BenchError(f"{task['kind']} failed: {task['error']}")
    return dict(task["result"]) if task["state"] == "done" else {}
