"""A client that openapi-python-client generates from a node's document, through the shipped nginx."""

from __future__ import annotations

import io
import json
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from typing import Any

import httpx
import pytest

from novacron.data_directory import DataDirectory
from novacron.units import KIB, MIB
from tests import nginx
from tests.api.json_schema import check_response
from tests.integration.node_process import DEADLINE
from tests.integration.two_nodes import LocalNode, local_nodes, start_both
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

PACKAGE = "generated_novacron"


def modules_of(document: dict[str, Any]) -> dict[str, str]:
    """The generator makes a module of each call, in the package of its tag."""
    calls = [call for path in document["paths"].values() for call in path.values()]
    return {call["operationId"].replace(".", "_"): call["tags"][0] for call in calls}


class Program:
    """Calls a node with the generated code alone. Every response is checked against the document."""

    def __init__(self, document: dict[str, Any], proxy: nginx.Nginx, token: str) -> None:
        def check(response: httpx.Response) -> None:
            response.read()
            self.statuses.append(response.status_code)
            check_response(document, response)

        self.statuses: list[int] = []
        self.modules = modules_of(document)
        self.models: Any = import_module(f"{PACKAGE}.models")
        self.file: Any = import_module(f"{PACKAGE}.types").File
        self.client = import_module(PACKAGE).AuthenticatedClient(
            proxy.origin + document["servers"][0]["url"],
            token,
            verify_ssl=proxy.tls_context(),
            timeout=httpx.Timeout(DEADLINE),
            httpx_args={"event_hooks": {"response": [check]}, "trust_env": False},
        )

    def send(self, operation: str, *path: str, **parameters: Any) -> Any:
        endpoint = import_module(f"{PACKAGE}.api.{self.modules[operation]}.{operation}")
        return endpoint.sync_detailed(*path, client=self.client, **parameters)

    def call(self, operation: str, *path: str, **parameters: Any) -> Any:
        response = self.send(operation, *path, **parameters)
        assert response.status_code < 300, response.content
        return response.parsed

    def track(self, task: Any, on_outage: Callable[[], object] = lambda: None) -> None:
        """Until *task* is done, as the guide says: a poll is repeated after 502 to 504."""
        give_up = time.monotonic() + 3 * DEADLINE
        while task.state in ("waiting", "running"):
            assert time.monotonic() < give_up, task
            response = self.send("task_read", task.id, version=task.version, wait=20)
            if response.status_code in (502, 503, 504):
                on_outage()
                time.sleep(0.2)
            else:
                assert response.status_code == 200, response.content
                task = response.parsed
        assert task.state == "done", task.error


def generate(document: dict[str, Any], folder: Path) -> None:
    (folder / "openapi.json").write_text(json.dumps(document))
    # The hooks only format the code.
    (folder / "generator.json").write_text('{"post_hooks": []}')
    options = ["--path=openapi.json", "--config=generator.json", f"--output-path={PACKAGE}"]
    command = [sys.executable, "-m", "openapi_python_client", "generate", "--meta=none"]
    done = subprocess.run(
        [*command, "--fail-on-warning", *options], cwd=folder, capture_output=True, text=True
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
    files = (folder / PACKAGE / "api").glob("*/[a-z]*.py")
    assert {path.stem: path.parent.name for path in files} == modules_of(document)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[list[LocalNode]]:
    names = ("entry", "source", "destination")
    with ExitStack() as stack:
        for name in names:
            stack.enter_context(nothing_left(DataDirectory(tmp_path / name)))
        nodes = entry, source, destination = stack.enter_context(local_nodes(tmp_path, *names))
        for name, node in zip(names, nodes, strict=True):
            node.settings["system.name"] = name
        for node in (entry, destination):
            node.settings["network.seeds"] = json.dumps([source.peer])
        entry.settings |= nginx.SETTINGS
        start_both(*nodes)
        for node in nodes:
            wait_until(lambda node=node: sees_all(node), every=0.2)
        yield nodes


def sees_all(node: LocalNode) -> bool:
    return [one["status"] for one in node.ask("cluster/nodes")["nodes"]] == ["up"] * 3


@pytest.mark.slow
def test_a_generated_client_uploads_creates_and_follows_a_migration_over_a_restart(
    cluster: list[LocalNode], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    entry, _, destination = cluster
    token = (entry.data / "secrets" / "admin.token").read_text().strip()
    disk = tmp_path / "os.qcow2"
    subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", disk, "4M"], check=True)
    with nginx.nginx(tmp_path / "nginx", f"127.0.0.1:{entry.ports['api']}") as proxy:
        document = httpx.get(
            f"{proxy.url}/api/v1/openapi.json",
            headers={"authorization": f"Bearer {token}"},
            verify=proxy.tls_context(),
            timeout=DEADLINE,
            trust_env=False,
        ).json()
        generate(document, tmp_path)
        monkeypatch.syspath_prepend(tmp_path)
        program = Program(document, proxy, token)
        call, follow, models = program.call, program.track, program.models
        with program.client, disk.open("rb") as image:
            follow(call("image_upload", body=program.file(image), name="os").task)
            web = models.CreateVm(name="web", image="os", memory_bytes=32 * MIB)
            follow(call("vm_create", body=web, novacron_node="source").task)
            assert call("vm_read", "web@source").state == "running"
            assert program.send("vm_read", "web", novacron_project="no name").status_code == 422

            # Throttled, so that it is still under way when the called node stops.
            move = models.MigrateVm(to="destination", limit_bps=128 * KIB, max_downtime=5)
            task = call("vm_migrate", "web", body=move).task
            stopped = entry.process
            assert stopped is not None
            assert stopped.stop() == 0
            follow(task, on_outage=lambda: entry.process is stopped and entry.launch())
            assert 502 in program.statuses
            assert destination.ask("vms/web")["state"] == "running"

            wait_until(lambda: sees_all(entry), every=0.2)
            assert call("vm_read", "web").node == "destination"
            archive = call("vm_export", "web").payload.read()
            with tarfile.open(fileobj=io.BytesIO(archive)) as members:
                assert members.getnames()
            follow(call("vm_import", body=program.file(io.BytesIO(archive)), name="copy").task)
            read_everything(program, document)


def read_everything(program: Program, document: dict[str, Any]) -> None:
    """The generated code parses what real nodes answer."""
    names = {"vm": "web", "image": "os", "name": "api", "key": "api.port", "model": "bandwidth"}
    # The first is done above, and this cluster has no provider, directory, unfinished import or backup.
    left_out = {"vm.export", "provider.read", "directory.read", "vm.import.read", "saved.download"}
    for calls in document["paths"].values():
        if (call := calls.get("get")) and call["operationId"] not in left_out:
            path = [one["name"] for one in call["parameters"] if one["in"] == "path"]
            if names.keys() >= set(path):
                program.call(call["operationId"].replace(".", "_"), *map(names.get, path))
