"""What making and opening the stored VMs share: three nodes, their tasks and a web server."""

from __future__ import annotations

import http.server
import re
import struct
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from tests.compat.enclosure import ROOT
from tests.compat.stored_nodes import StoredNode
from tests.waiting import wait_until

NAMES = ("node-a", "node-b", "node-c")
"""The first has the authority and most VMs; the last has the VM whose replica is cloned."""

SITE_FILE = ROOT / "site.yaml"

IMAGE_PORT = 7480
_PARTITION = struct.pack("<4xB3xII", 0x83, 1, 2047)
IMAGE = (bytes(446) + _PARTITION + bytes(48) + b"\x55\xaa").ljust(1 << 20, b"\1")
"""What the interrupted task downloads: a disk with one partition, which passes a node's check."""


def start_together(*nodes: StoredNode) -> None:
    """So that no node has a quorum for long while another is still down, and takes over its VMs."""
    with ThreadPoolExecutor() as pool:
        list(pool.map(StoredNode.start, nodes))


def run_task(node: StoredNode, method: str, path: str, body: Any = None) -> None:
    status, started = node.call(method, path, body)
    assert status == 202, (path, started)
    task = f"tasks/{started['task']['id']}"
    wait_until(lambda: node.ask(task)["state"] not in ("waiting", "running"), every=0.1)
    assert node.ask(task)["state"] == "done", node.ask(task)


def running(node: StoredNode, vm: str) -> dict[str, Any]:
    """The view of *vm*, once it runs."""
    try:
        wait_until(lambda: node.ask(f"vms/{vm}")["state"] == "running", every=0.1)
    except AssertionError:
        failed = [one["error"] for one in node.ask("tasks")["tasks"] if one["error"]]
        raise AssertionError(f"{vm} does not run: {node.ask(f'vms/{vm}')} {failed}") from None
    view: dict[str, Any] = node.ask(f"vms/{vm}")
    return view


def serving_voters(node: StoredNode) -> list[str]:
    voters = node.ask("cluster")["voters"]
    return sorted(
        one["name"] for one in voters if (one["role"], one["state"]) == ("voter", "serves")
    )


def qemu_version() -> str:
    """Major and minor."""
    printed = subprocess.check_output(["qemu-system-x86_64", "--version"], text=True)
    version: str = re.findall(r"version (\d+\.\d+)", printed)[0]
    return version


@contextmanager
def image_server(*, stalls: bool) -> Iterator[None]:
    """Serves :data:`IMAGE` at every address of the enclosure; one that *stalls* sends only half of it."""
    ended = threading.Event()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", str(len(IMAGE)))
            self.end_headers()
            self.wfile.write(IMAGE[: len(IMAGE) // 2] if stalls else IMAGE)
            if stalls:
                ended.wait()

        def log_message(self, format: str, *args: Any) -> None:
            """Requests are of no interest."""

    with http.server.ThreadingHTTPServer(("", IMAGE_PORT), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            ended.set()
            server.shutdown()
