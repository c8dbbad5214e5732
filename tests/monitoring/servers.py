"""Those that a node tells about itself, on loopback."""

from __future__ import annotations

import json
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import httpx
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from bench.processes import free_port
from tests.integration.node_process import DEADLINE
from tests.waiting import wait_until


class Inbox(HTTPServer):
    """A webhook below /hook, the intake of an Alertmanager, and a collector of OTLP at /v1/traces."""

    def __init__(self, host: str = "127.0.0.1") -> None:
        super().__init__((host, 0), _Handler)
        self.url = f"http://{host}:{self.server_port}"
        self.status = 200
        self.authorization: str | None = None
        self.messages: list[Any] = []
        self.managed: list[Any] = []
        """The alerts that it got as an Alertmanager."""
        self.spans: list[tuple[str, Any]] = []
        """Each with the name of its node."""

    def __enter__(self) -> Inbox:
        self._thread = threading.Thread(target=self.serve_forever, args=(0.02,))
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.shutdown()
        self._thread.join()
        self.server_close()

    def take(self, path: str, content_type: str, body: bytes) -> int:
        if self.status != 200:
            return self.status
        if (path.split("/")[1], content_type) == ("hook", "application/json"):
            self.messages.append(json.loads(body))
        elif (path, content_type) == ("/api/v2/alerts", "application/json"):
            self.managed += json.loads(body)
        elif (path, content_type) == ("/v1/traces", "application/x-protobuf"):
            for batch in ExportTraceServiceRequest.FromString(body).resource_spans:
                node = attributes(batch.resource)["host.name"]
                self.spans += [(node, span) for scope in batch.scope_spans for span in scope.spans]
        else:
            return 404
        return 200


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.authorization = self.headers["Authorization"]
        self.send_response_only(self.server.take(self.path, self.headers["Content-Type"], body))
        self.end_headers()


def attributes(of: Any) -> dict[str, Any]:
    return {one.key: getattr(one.value, one.value.WhichOneof("value")) for one in of.attributes}


@contextmanager
def _running(directory: Path, configuration: Any, *command: str) -> Iterator[httpx.Client]:
    directory.mkdir()
    (directory / "config.yaml").write_text(json.dumps(configuration))
    address = f"127.0.0.1:{free_port()}"
    options = ("--config.file=config.yaml", f"--web.listen-address={address}", "--log.level=warn")

    def ready() -> bool:
        assert process.poll() is None
        with suppress(httpx.TransportError):
            return client.get("/-/ready").is_success
        return False

    with (
        httpx.Client(base_url=f"http://{address}", timeout=DEADLINE, trust_env=False) as client,
        subprocess.Popen([*command, *options], cwd=directory) as process,
    ):
        try:
            wait_until(ready, every=0.05)
            yield client
        finally:
            process.kill()


def alertmanager(directory: Path, configuration: Any = None):
    configuration = configuration or {
        "route": {"receiver": "nobody"},
        "receivers": [{"name": "nobody"}],
    }
    options = ("--storage.path=data", "--cluster.listen-address=")
    return _running(directory, configuration, "prometheus-alertmanager", *options)


def prometheus(directory: Path, rules: Path, ports: list[int]):
    targets = [f"127.0.0.1:{port}" for port in ports]
    configuration = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
        "rule_files": [str(rules)],
        "scrape_configs": [{"job_name": "novacron", "static_configs": [{"targets": targets}]}],
    }
    return _running(directory, configuration, "prometheus", "--storage.tsdb.path=data")
