"""Mutually trusting nodes in lab namespaces, with a client for their REST APIs."""

from __future__ import annotations

import contextlib
import http.client
import json
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from bench.harness import ROOT, BenchError, child_environment
from bench.lab.netns import Namespace
from bench.nodes.authority import Authority

_TIMEOUT_SECONDS = 300.0
"""For node start-up and for each API request; deliberately generous."""
_POLL_SECONDS = 0.05
_FIRST_PORT = 7400
_PORTS = ("api", "network", "monitoring", "dwcp.amst")


@dataclass(frozen=True, slots=True)
class NodeSpec:
    """A lab node's location and settings; nodes in one namespace need different numbers."""

    namespace: Namespace
    address: str
    number: int = 0
    settings: Mapping[str, str] = field(default_factory=dict)
    module: tuple[str, ...] = ("novacron.boot",)
    """The module or Python file to run, followed by its leading arguments."""
    checkout: Path = ROOT
    """Another checkout runs in its own ``.venv``, or without one in this environment."""

    @property
    def ports(self) -> dict[str, int]:
        first = _FIRST_PORT + 10 * self.number
        return {name: first + number for number, name in enumerate(_PORTS)}

    @property
    def peer(self) -> str:
        return f"{self.address}:{self.ports['network']}"


class LabNode:
    """A node process in a lab namespace; as a context manager, kills the node on exit."""

    def __init__(self, root: Path, authority: Authority, site: NodeSpec) -> None:
        """Start the node with its files in its own directory *root*; do not wait for READY."""
        self._spec = site
        self.id = str(uuid.uuid4())
        self.data = root / "data"
        self._ports = site.ports
        certificate, key = authority.issue(f"urn:novacron:node:{self.id}")
        for name, content in (
            ("ca.pem", authority.certificate),
            ("node.pem", certificate),
            ("node.key", key),
        ):
            (root / name).write_bytes(content)
            (root / name).chmod(0o600)
        configuration = {
            "system": {"node_id": self.id, "data_dir": str(self.data)},
            "security": {
                "ca_certificate": str(root / "ca.pem"),
                "certificate": str(root / "node.pem"),
                "private_key": f"file:{root / 'node.key'}",
            },
        }
        (root / "node.json").write_text(json.dumps(configuration))
        settings = {
            "network.listen_address": site.address,
            "resources.enforce": "warn",
            **{f"{name}.port": str(port) for name, port in self._ports.items()},
            **site.settings,
        }
        self._ready_file = root / "ready.json"
        own = site.checkout / ".venv/bin/python"
        python = str(own) if site.checkout != ROOT and own.exists() else sys.executable
        command = [python, "-P" if site.module[0].endswith(".py") else "-m", *site.module]
        command += ["--config", str(root / "node.json")]
        command += ["--ready-file", str(self._ready_file)]
        for key_name, value in settings.items():
            command += ["--set", f"{key_name}={value}"]
        self._log = (root / "node.log").open("wb")
        self._process = subprocess.Popen(
            site.namespace.command(command),
            cwd=site.checkout,
            env=child_environment(HOME=str(root)),
            stdin=subprocess.DEVNULL,
            stdout=self._log,
            stderr=subprocess.STDOUT,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        exc: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._process.kill()
        self._process.wait()
        self._log.close()

    @property
    def namespace(self) -> Namespace:
        return self._spec.namespace

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def data_port(self) -> int:
        """The port on which the node accepts data connections."""
        return self._ports["dwcp.amst"]

    @property
    def peer(self) -> str:
        """The ``host:port`` of the node's peer listener."""
        return self._spec.peer

    def wait_ready(self) -> None:
        """Wait until the node is READY; raise BenchError if it exits or times out."""
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while not self._ready_file.exists():
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise BenchError(f"a node did not become READY:\n{self._log_tail()}")
            time.sleep(_POLL_SECONDS)

    def connect(self) -> tuple[http.client.HTTPConnection, dict[str, str]]:
        """Return a connection to the REST API and the headers of an admin; raises BenchError."""
        token = (self.data / "secrets" / "admin.token").read_text().strip()
        # Connect explicitly: a socket belongs to the namespace it is created in.
        client = http.client.HTTPConnection(
            "127.0.0.1", self._ports["api"], timeout=_TIMEOUT_SECONDS
        )
        try:
            with self._spec.namespace.entered():
                client.connect()
        except OSError as exc:
            raise BenchError(f"cannot reach the node: {exc}\n{self._log_tail()}") from exc
        return client, {"Authorization": f"Bearer {token}"}

    def request(self, path: str, body: object = None, *, method: str = "") -> Any:
        """Return the JSON of a REST call to the node (POST if *body* is given); raises BenchError."""
        client, headers = self.connect()
        headers["Content-Type"] = "application/json"
        text = None if body is None else json.dumps(body)
        try:
            method = method or ("GET" if body is None else "POST")
            client.request(method, f"/api/v1/{path}", text, headers)
            response = client.getresponse()
            content = response.read()
        except OSError as exc:
            raise BenchError(f"cannot reach the node: {path}: {exc}\n{self._log_tail()}") from exc
        finally:
            client.close()
        if response.status >= 300:
            raise BenchError(
                f"the node rejected request {path}: {content.decode(errors='replace')}"
            )
        return json.loads(content)

    def send(self, path: Path, other: LabNode, name: str) -> str:
        """Start sending a file to node *other* and return the transfer id."""
        body = {"direction": "send", "node": other.peer, "paths": [str(path)], "path": name}
        return str(self.request("transfers", body)["id"])

    def received_bytes(self) -> int:
        """Return the bytes received on all links, with framing (< 0.1 %) but not duplicates."""
        counters = [link["counters"] for link in self.links()]
        return sum(one["wire_received_bytes"] - one["duplicate_bytes"] for one in counters)

    def links(self) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = self.request("dwcp")["links"]
        return found

    def _log_tail(self) -> str:
        return Path(self._log.name).read_text(errors="replace")[-3000:]


@contextlib.contextmanager
def start_nodes(directory: Path, *sites: NodeSpec) -> Iterator[list[LabNode]]:
    """Start a node for each of *sites* and wait until all are READY, or raise BenchError.

    On exit the nodes are killed and their files below *directory* removed.
    """
    authority = Authority()
    with contextlib.ExitStack() as stack:
        started = []
        for site in sites:
            root = stack.enter_context(tempfile.TemporaryDirectory(prefix="node-", dir=directory))
            started.append(stack.enter_context(LabNode(Path(root), authority, site)))
        for node in started:
            node.wait_ready()
        yield started
