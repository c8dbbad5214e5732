"""The boot bench's client, against a server with canned responses."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from bench.boot import serving
from bench.harness import BenchError


def listing(**states: str) -> tuple[int, object]:
    return 200, {"vms": [{"name": name, "state": state} for name, state in states.items()]}


@pytest.fixture
def responses() -> list[tuple[int, object]]:
    return []


@pytest.fixture
def address(responses: list[tuple[int, object]]) -> Iterator[str]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, document = responses.pop(0)
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


@pytest.fixture
def lister(tmp_path: Path) -> serving.VmLister:
    (tmp_path / "secrets").mkdir()
    (tmp_path / "secrets" / "admin.token").write_text("secret\n")
    return serving.VmLister(tmp_path, {"web": "running"})


def test_only_a_list_with_every_vm_in_its_state_counts_as_serving(
    lister: serving.VmLister, address: str, responses: list[tuple[int, object]]
) -> None:
    responses += [(503, {}), listing(), listing(web="stopped"), listing(web="running"), (500, {})]
    lister.wait_listed(address)
    assert responses == [(500, {})]


def test_a_node_that_never_lists_its_vms_fails_the_bench(
    lister: serving.VmLister,
    address: str,
    responses: list[tuple[int, object]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(serving, "_DEADLINE_SECONDS", 0.0)
    responses.append(listing())
    with pytest.raises(BenchError):
        lister.wait_listed(address)
