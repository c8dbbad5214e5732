"""Two nodes of one site and a node of another, which serve the disks of one size."""

from __future__ import annotations

import contextlib
import http.client
import json
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

from bench.harness import BenchError
from bench.lab.netns import Lab
from bench.nodes.lab_nodes import LabNode, NodeSpec, start_nodes
from bench.size.disks import TIMEOUT_SECONDS
from guest.node import kill_processes
from novacron.units import MIB

OTHER_POOL = "other"
_POLL_SECONDS = 0.02
_SETTINGS = {"vm.memory_overcommit": "10", "api.rate_limit": "1000000"}
_GRANTS = {"storage_bytes": 1 << 50, "may_start": True, "projects": ["default"]}
_T = TypeVar("_T")


def wait(what: str, find: Callable[[], _T | None]) -> _T:
    """Poll, less often as time passes: each request costs a node CPU time."""
    began = time.monotonic()
    while not (found := find()):
        if (waited := time.monotonic() - began) > TIMEOUT_SECONDS:
            raise BenchError(f"timed out waiting for {what}")
        time.sleep(min(_POLL_SECONDS + waited / 50, 0.2))
    return found


class Hosts:
    def __init__(self, folder: Path, home: LabNode, neighbour: LabNode, remote: LabNode) -> None:
        self.folder, self.home, self.neighbour, self.remote = folder, home, neighbour, remote
        self.nodes = {"home": home, "neighbour": neighbour, "remote": remote}
        token = remote.request("sites", {"name": "main", **_GRANTS})["token"]
        home.request("site-joins", {"name": "dr", "token": token, **_GRANTS})
        wait("the other site", lambda: home.request("site-status")["sites"][0]["reachable"])
        wait("the neighbour", lambda: home.request("peers")["peers"])

    def wait_idle(self) -> None:
        """Wait for all tasks, such as the merge that an operation has queued."""
        for node in self.nodes.values():
            while tasks := node.request("tasks?state=active")["tasks"]:
                node.request(f"tasks/{tasks[0]['id']}?wait=5&version={tasks[0]['version']}")

    def download(self, path: str, file: Path) -> None:
        with self._calling("GET", path) as response, file.open("wb") as target:
            shutil.copyfileobj(response, target, MIB)

    def upload(self, path: str, file: Path) -> Any:
        with file.open("rb") as source, self._calling("PUT", path, source) as response:
            return json.load(response)

    @contextlib.contextmanager
    def _calling(
        self, method: str, path: str, body: Any = None
    ) -> Iterator[http.client.HTTPResponse]:
        client, headers = self.home.connect()
        client.blocksize = MIB
        if body is not None:
            headers["Content-Length"] = str(Path(body.name).stat().st_size)
        try:
            client.request(method, f"/api/v1/{path}", body, headers)
            response = client.getresponse()
            if response.status >= 300:
                raise BenchError(f"the node rejected {path}: {response.read().decode()}")
            yield response
        except (OSError, http.client.HTTPException) as exc:
            raise BenchError(f"{method} {path} failed: {exc!r}") from exc
        finally:
            client.close()


@contextlib.contextmanager
def open_hosts(folder: Path) -> Iterator[Hosts]:
    """Run the nodes in the new directory *folder*; on exit, remove them and their VMs."""
    folder.mkdir()
    (folder / OTHER_POOL).mkdir()
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        lab = stack.enter_context(Lab())
        cable = lab.veth(lab.namespace("a"), lab.namespace("b"))
        pools = {"vm.pools": json.dumps({OTHER_POOL: str(folder / OTHER_POOL)})}
        first = NodeSpec(cable.a, cable.address_a, settings=_SETTINGS | pools)
        seeds = {"network.seeds": json.dumps([first.peer])}
        second = NodeSpec(cable.a, cable.address_a, 1, _SETTINGS | seeds)
        home, neighbour = stack.enter_context(start_nodes(folder, first, second))
        # A call of its own, because sites cannot share a CA.
        [remote] = stack.enter_context(
            start_nodes(folder, NodeSpec(cable.b, cable.address_b, settings=_SETTINGS))
        )
        stack.callback(kill_processes, folder)
        yield Hosts(folder, home, neighbour, remote)
