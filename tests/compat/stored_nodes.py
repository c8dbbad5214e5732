"""Two nodes on stored data: boots them, and says what they still know.

Run within :mod:`tests.compat.enclosure`: ``python -m tests.compat.stored_nodes EXPECTED.json``.
"""

from __future__ import annotations

import json
import signal
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Any

from bench.lab.netns import Namespace
from tests.compat.enclosure import ROOT
from tests.compat.rest import call
from tests.integration.fork_server import run_forked
from tests.integration.node_process import NodeProcess
from tests.integration.two_nodes import digest
from tests.waiting import DEADLINE, wait_until

NAMES = ("node-a", "node-b")
"""The first has the authority."""

Known = dict[str, Any]


class StoredNode:
    """A data directory, a directory of files to transfer and a configuration, all below ROOT."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.data = ROOT / name
        self.files = ROOT / f"{name}-files"
        self.configuration = ROOT / f"{name}.json"
        self.process: NodeProcess | None = None
        self.addresses: dict[str, str] = {}
        self.namespace: Namespace | None = None

    def _on_its_host(self) -> AbstractContextManager[None]:
        return self.namespace.entered() if self.namespace else nullcontext()

    @property
    def id(self) -> str:
        found: str = json.loads((self.data / "identity.json").read_text())["node_id"]
        return found

    def start(self, *arguments: str, module: str = "novacron.boot") -> None:
        with self._on_its_host():
            self.process = NodeProcess(
                self.data,
                "--config",
                str(self.configuration),
                *arguments,
                ports=(),
                module=(module,),
            )
        self.addresses = self.process.wait_ready()["addresses"]

    def stop(self) -> None:
        assert self.process is not None
        assert self.process.stop() == 0, self.process.text()

    def kill(self) -> None:
        """As a crash would."""
        if self.process is not None:
            self.process.send(signal.SIGKILL)
            self.process.wait_exit()
            self.process = None

    def run(self, *arguments: str, status: int = 0) -> str:
        """What the command ``novacron`` prints."""
        with self._on_its_host():
            command = ["novacron", *arguments, "--config", str(self.configuration)]
            done = run_forked(command, timeout=DEADLINE)
        assert done.returncode == status, (arguments, done.stdout, done.stderr)
        return done.stdout.strip()

    def json(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "--json"))

    def call(
        self, method: str, path: str, body: Any = None, token: str | None = None
    ) -> tuple[int, Any]:
        with self._on_its_host():
            return call(method, self.addresses["rest"], path, self.data, body, token)

    def ask(self, path: str) -> Any:
        status, answer = self.call("GET", path)
        assert status == 200, (path, answer)
        return answer


@contextmanager
def killed_at_the_end(*names: str) -> Iterator[list[StoredNode]]:
    nodes = [StoredNode(name) for name in names]
    try:
        yield nodes
    finally:
        for node in nodes:
            node.kill()


def look(made: Known) -> list[Known]:
    """What the nodes know after a boot, and after another one. *made* is what cannot be read off
    them: secrets, and the number of the last record in each audit log."""
    found = []
    with killed_at_the_end(*NAMES) as (a, b):
        for _ in range(2):
            b.start()
            a.start()
            _finish_transfers(a)
            found.append(_known(a, b, made))
            a.stop()
            b.stop()
        for backup in sorted(ROOT.glob("*.ncb")):
            a.json("database", "restore", str(backup), "--yes", "--adopt")
    return found


def _finish_transfers(node: StoredNode) -> None:
    for transfer in node.ask("transfers")["transfers"]:
        if transfer["state"] not in ("done", "cancelled", "failed"):
            node.call("POST", f"transfers/{transfer['id']}/limit", {"limit_bps": 0})
            node.call("POST", f"transfers/{transfer['id']}/resume")
    wait_until(lambda: not node.ask("transfers?state=active")["transfers"], every=0.1)


def _known(a: StoredNode, b: StoredNode, made: Known) -> Known:
    certificates = a.json("certificate", "list")["certificates"]
    return {
        "nodes": {node.name: node.ask("status")["node_id"] for node in (a, b)},
        "authorities": {node.name: _authority(node) for node in (a, b)},
        "revoked": sorted({one["node_id"] for one in certificates if one["state"] == "revoked"}),
        "keys": {node.name: _keys(node) for node in (a, b)},
        "tokens": {name: _caller(a, secret) for name, secret in made["secrets"].items()},
        "audit": {node.name: _audit(node, made["records"][node.name]) for node in (a, b)},
        "rows": _rows(a),
        "transfers": {one["id"]: one["state"] for one in a.ask("transfers")["transfers"]},
        "files": {
            str(path.relative_to(b.files)): digest(path)
            for path in sorted(b.files.rglob("*"))
            if path.is_file()
        },
        "set aside": set_aside(),
    }


def set_aside() -> list[str]:
    """What nodes could not read or took for outdated. They boot without it and look healthy."""
    return [
        str(path.relative_to(ROOT))
        for pattern in ("*/quarantine/*", "**/*.unreadable", "**/superseded/*")
        for path in ROOT.glob(pattern)
    ]


def only(view: Known, *names: str) -> Known:
    """A later release may answer with more."""
    return {name: view[name] for name in names}


def _authority(node: StoredNode) -> str:
    found: str = node.json("certificate", "show")["authority_fingerprint_sha256"]
    return found


def _keys(node: StoredNode) -> list[str]:
    return [key["id"] for key in node.json("keys", "status")["keys"]]


def _rows(node: StoredNode) -> dict[str, int]:
    """Of each table that has any; a later release may have more of them."""
    tables = node.json("database", "status")["tables"]
    return {one["table"]: one["rows"] for one in tables if one["rows"]}


def _caller(node: StoredNode, secret: str) -> str:
    """Who the node takes the bearer for."""
    status, answer = node.call("GET", "whoami", token=secret)
    if status != 200:
        return f"refused: {answer['code']}"
    return f"{answer['role']} of {', '.join(answer['resources'])}"


def _audit(node: StoredNode, number: int) -> Known:
    """The log as a whole, and the hash of its record *number*."""
    verified = node.json("audit", "verify")
    lines = [
        json.loads(line)
        for path in sorted((node.data / "audit").glob("*.jsonl"))
        for line in path.read_text().splitlines()
    ]
    (record,) = [line for line in lines if line["seq"] == number]
    return {"problems": verified["problems"], "record": number, "hash": record["hash"]}


if __name__ == "__main__":
    print(json.dumps(look(json.loads(Path(sys.argv[1]).read_text())["made"])))
