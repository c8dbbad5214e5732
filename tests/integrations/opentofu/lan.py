"""Nodes on a LAN of network namespaces, so that they can have guest networks."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import struct
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest.mock import patch

from bench.lab.netns import Lab, Namespace, unavailable_reason
from tests.integration.joining_nodes import Machine
from tests.integration.node_process import NodeProcess
from tests.integrations.opentofu.cluster import Cluster, Node
from tests.prerequisites import unavailable

ROUTER = "192.0.2.1"
WEB = f"http://{ROUTER}"
LOGIN = "ada:s3cret"
"""What the web server wants for the paths below /private."""
HALTS = bytes.fromhex("fa f4 ebfd")
SHUTS_DOWN = bytes.fromhex(
    "ba0206 b80001 ef"  # Enable the ACPI power button, at port 0x602.
    "ba0006 fb f4 ed f6c401 74f8"  # After each tick of the timer, read its status at 0x600.
    "ba0406 b80020 ef"  # Power off, at 0x604.
    "fa f4"
)


def disk(label: str, code: bytes = HALTS) -> bytes:
    """Return a raw disk of 1 MiB with this code in its boot sector."""
    partitions = struct.pack("<B3xB3xII", 0x80, 0x83, 1, 2047).ljust(64, b"\0")
    boot_sector = (code + label.encode()).ljust(446, b"\0") + partitions + b"\x55\xaa"
    return boot_sector.ljust(2**20, b"\0")


class LanNode(Node):
    """Its host has the bridge br0 on the LAN."""

    def __init__(self, lab: Lab, router: Namespace, model: Node, number: int) -> None:
        self.address = f"192.0.2.{10 + number}"
        listens = dict.fromkeys(("api.listen_address", "network.listen_address"), self.address)
        super().__init__(model.data.parent, model.name, **model.settings, **listens)
        self.namespace = lab.namespace("host")
        peer = f"peer name eno1 netns {self.namespace.name}"
        router.configure(f"link add to-{number} up master switch type veth {peer}")
        self.namespace.configure(
            "link add br0 up type bridge",
            "link set eno1 master br0 up",
            f"address add {self.address}/24 dev br0",
            f"route add default via {ROUTER}",
        )

    def start(self, *seeds: Machine) -> NodeProcess:
        with self.namespace.entered():
            return super().start(*seeds)

    def run(self, *arguments: str, fails: int = 0) -> str:
        with self.namespace.entered():
            return super().run(*arguments, fails=fails)


class LanCluster(Cluster):
    """The router serves `files` at `WEB`, where the catalog's debian/13 is too."""

    def __init__(self, root: Path, lab: Lab, router: Namespace, size: int) -> None:
        self.files = {"/debian.raw": disk("debian", SHUTS_DOWN)}
        checksum = hashlib.sha256(self.files["/debian.raw"]).hexdigest()
        catalog = root / "catalog.yaml"
        catalog.write_text(
            json.dumps({"debian/13": {"url": f"{WEB}/debian.raw", "checksum": checksum}})
        )
        settings = {
            "vm.image_catalog": str(catalog),
            "vm.bridges": '["br0"]',
            "vm.accelerator": "tcg",
            "vm.memory_overcommit": "10",
            "vm.cpu_overcommit": "100",
        }
        super().__init__(root, size, **settings)
        self.nodes = [LanNode(lab, router, node, index) for index, node in enumerate(self.nodes)]
        self.first = self.nodes[0]


@contextmanager
def _serving(files: dict[str, bytes]) -> Iterator[None]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path = self.path.partition("?")[0]
            login = f"Basic {base64.b64encode(LOGIN.encode()).decode()}"
            if path.startswith("/private") and self.headers["Authorization"] != login:
                self.send_error(401)
            elif path not in files:
                self.send_error(404)
            else:
                self.send_response(200)
                self.send_header("Content-Length", str(len(files[path])))
                self.end_headers()
                self.wfile.write(files[path])

    with patch("socket.getfqdn", str):  # No name server can be reached from here.
        server = ThreadingHTTPServer((ROUTER, 80), Handler)
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


@contextmanager
def running_lan_cluster(size: int = 3) -> Iterator[LanCluster]:
    """Moves this thread to the router, and so the OpenTofu that it starts. Nothing leads out."""
    if reason := unavailable_reason():
        unavailable(reason)
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-tofu-")))
        root.chmod(0o755)  # QEMU runs as another user.
        lab = stack.enter_context(Lab())
        router = lab.namespace("router")
        router.configure("link add switch up type bridge", f"address add {ROUTER}/24 dev switch")
        stack.enter_context(router.entered())
        stack.enter_context(patch.dict(os.environ, no_proxy="*"))
        cluster = LanCluster(root, lab, router, size)
        stack.enter_context(_serving(cluster.files))
        stack.callback(cluster.power_off)
        cluster.form()
        yield cluster
