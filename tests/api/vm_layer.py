"""All that the tests of the API know of the VM layer's objects. The rest goes through the API."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import httpx
import pytest
import trio
import trio.testing

from novacron import __version__
from novacron.orchestration.availability.failover.component import VmFailover
from novacron.orchestration.checks.doctor.service import Doctor
from novacron.orchestration.component import Orchestration
from novacron.orchestration.fence.component import Fencing
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.vms import guest_access
from novacron.orchestration.vms.guest_access import GuestAccess
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import ENDED, TaskArguments
from novacron.vm.networks import messages
from novacron.vm.networks.host_service import NetworkService
from tests.tasks.plain_traits import PLAIN
from tests.vm_names import vm_named

if TYPE_CHECKING:
    from tests.api.nodes import Node

Vm = dict[str, Any]
"""As the API describes it."""
MIB = 2**20
SMALL_VM = {"start": False, "cpus": 1, "memory_bytes": 64 * MIB, "disk_bytes": 16 * MIB}
COMPONENT = Orchestration
"""The component without which a node has no VMs, tasks or forwarding."""


def parts(node: Node) -> SimpleNamespace:
    """Return the objects that every feature shares, which tests feed."""
    found = node.real[Orchestration]
    return SimpleNamespace(
        tasks=found.host.tasks, events=found.host.events, peers=found.context.peers
    )


async def features(node: Node) -> SimpleNamespace:
    """Return the objects of features that tests inject a fault into."""
    return SimpleNamespace(
        forwarder=(await node.real[Nodes].use()).forwarder,
        fencing=await node.real[Fencing].use(),
        stranded=(await node.real[VmFailover].use()).stranded,
        exports=(await node.real[Storage].use()).exports,
    )


@contextmanager
def host_untouched() -> Iterator[None]:
    """Keep nodes from changing the host's network interfaces, and from booting a trial VM."""
    all_checks = Doctor._applicable_checks

    def checks(doctor: Doctor, unit: str | None) -> dict[str, Any]:
        found = all_checks(doctor, unit)
        return {name: found[name] for name in ("node", "python", "qemu", "clock", "huge-pages")}

    async def request(service: NetworkService, request: Any) -> tuple[dict[str, Any], list[int]]:
        responses = {
            messages.Probe: {"version": __version__, "bridges": ["br0"], "missing": []},
            messages.CheckLan: {"mtu": 1500},
            messages.Apply: {"problems": {}},
        }
        return responses.get(type(request), {}), []

    with (
        patch.object(Doctor, "_applicable_checks", checks),
        patch.object(NetworkService, "_request", request),
    ):
        yield


async def ended(node: Node, task: dict[str, Any]) -> dict[str, Any]:
    while task["state"] not in ENDED:
        task = await node.get(f"/tasks/{task['id']}?version={task['version']}&wait=20")
    return task


async def done(node: Node, response: httpx.Response) -> dict[str, Any]:
    """Wait for the task that *response* announces, which must succeed, and return it."""
    assert response.status_code == 202, response.text
    task = await ended(node, response.json()["task"])
    assert task["state"] == "done", task
    return task


async def create_vm(node: Node, name: str = "web", **fields: Any) -> Vm:
    """Create a stopped VM on *node*, whose console log ends with a prompt, and return it."""
    async with node.client() as client:
        body = SMALL_VM | {"name": name} | fields
        await done(node, await client.post(f"/nodes/{node.name}/vms", json=body))
    vm = await node.get(f"/vms/{name}")
    log = trio.Path(vm["console_log"])
    await log.parent.mkdir(parents=True, exist_ok=True)
    await log.write_text("login: ")
    return vm


async def create_vm_with_data(node: Node, data: bytes) -> Vm:
    """Create the VM web from an image of *data*, so that its export is as large."""
    async with node.client() as client:
        await done(node, await client.put("/images/upload?name=base&kind=disk", content=data))
    return await create_vm(node, image="base")


async def add_disk_with_data(node: Node, name: str) -> None:
    """Add a disk to the VM web and write to it: an empty disk does not go to the trash."""
    async with node.client() as client:
        await done(
            node, await client.post("/vms/web/disks", json={"name": name, "size_bytes": MIB})
        )
    [file] = node.directory.root.glob(f"vm/pool/*/*/{name}_*.qcow2")
    await trio.run_process(["qemu-io", "-c", "write 0 4k", file], capture_stdout=True)


class _Hold(TaskArguments):
    KIND = "test.hold"
    TRAITS = PLAIN


class HeldTask:
    """A task in a node's real queue, which runs until the test ends it."""

    id: str
    _context: TaskContext

    @classmethod
    async def start(cls, node: Node, holds: Sequence[str] = (), subject: str = "web") -> HeldTask:
        """Later tasks on the VMs with the ids *holds* wait behind it."""
        held, started = cls(node), trio.Event()

        async def run(context: TaskContext, arguments: _Hold) -> None:
            held._context = context
            started.set()
            await held._finish.wait()
            await context.commit()

        held._tasks.register(_Hold, run)
        held.id = (await held._tasks.enqueue(_Hold(), subject, holds=holds)).id
        await started.wait()
        return held

    def __init__(self, node: Node) -> None:
        self._tasks = parts(node).tasks
        self._finish = trio.Event()

    @property
    def version(self) -> int:
        return self._tasks.view(self.id)["version"]

    @property
    def waiters(self) -> int:
        """The number of calls that wait for the task's next change."""
        return self._context._entry.changed.statistics().tasks_waiting

    def advance(self) -> None:
        self._context.progress("waiting", 1, 1, "steps")

    async def finish(self) -> None:
        self._finish.set()
        await self._tasks.wait_ended(self.id)


class Guest:
    """Lets stopped VMs pass for running where the API connects to a console, port or agent."""

    end: trio.StapledStream[Any, Any]
    """The guest's end of the last console or port that was opened."""
    node_end: trio.StapledStream[Any, Any]

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.ports: list[int] = []
        self.error: OSError | None = None
        """What a connection fails with."""
        self.command_seconds = 0.0
        self.on_command: Callable[[], None] = lambda: None
        running = SimpleNamespace(
            state="running",
            user_netdev="net0",
            directory=Path(),
            agent=SimpleNamespace(run=self._run),
            has_agent=None,  # only passed on to the agent
            connect_port=self._connect_port,
        )
        monkeypatch.setattr(
            GuestAccess,
            "_require_running_guest",
            lambda access, reference: (vm_named(access._inventory, reference), running),
        )
        monkeypatch.setattr(guest_access, "connect", self._connect)

    async def _connect(self, path: Path) -> trio.abc.Stream:
        if self.error is not None:
            raise self.error
        self.node_end, self.end = trio.testing.memory_stream_pair()
        return self.node_end

    async def _connect_port(self, port: int) -> trio.abc.Stream:
        self.ports.append(port)
        return await self._connect(Path())

    async def _run(self, command: Sequence[str], *_: Any) -> SimpleNamespace:
        self.on_command()
        await trio.sleep(self.command_seconds)
        return SimpleNamespace(exit_code=0, stdout=b"hello\n", stderr=b"", truncated=False)
