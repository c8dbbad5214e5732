"""Hosts in one process that share a state and the pool team, and can be switched off."""

import contextlib
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from novacron.api.forwarded import ForwardedCalls
from novacron.api.rest.router import Router
from novacron.api.websocket.streams import Streams
from novacron.cluster.state.errors import StateUnavailableError
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.storage.images.records import POOLS
from novacron.orchestration.storage.images.requests import ListImages
from novacron.security import Principal, Role
from tests.cluster.collections.test_service import node, state_in
from tests.orchestration.qemu_host import MIB, Host, ended, until
from tests.orchestration.sharing import NEEDS_WHOLE_STATE, state_of
from tests.orchestration.twins import Switchboard
from tests.vm_names import vm_named

ANN = Principal("token", "ann", Role.OPERATOR)
NEEDS_MEMBERS = {
    "publish VM names to the cluster",
    "renew the lease",
    "recover VMs of removed nodes",
}


class Site:
    def __init__(self, root, new_data_directory, state, nursery):
        self.root, self.team = root, root / "team"
        self.team.mkdir()
        self.board = Switchboard()
        self.vm_settings = {}
        self.engines = {}
        """By node. One whose list is empty has no quorum."""
        self._new_data_directory, self._state, self._nursery = new_data_directory, state, nursery
        self._hosts, self._running = {}, {}

    async def start(self, name, *, older=False, quorum=True):
        if name not in self._hosts:
            self._hosts[name] = host = Host(self._new_data_directory().root)
            host.peers = self.board.node(name)
            host.vm |= {"pools": {"team": str(self.team)}, "shared_pools": ("team",)}
            host.vm |= self.vm_settings
        self.engines[name] = [self._state] if quorum else []
        parts = await self._nursery.start(self._run, name, older)
        if quorum and not older:
            await until(lambda: name in parts.image_locator.cluster.view(POOLS))
        return parts

    async def stop(self, name):
        stop, stopped = self._running.pop(name)
        self._hosts[name].peers.methods.clear()
        stop.set()
        await stopped.wait()

    async def _run(self, name, older, task_status):
        host = self._hosts[name]
        stop, stopped = self._running[name] = trio.Event(), trio.Event()
        async with node(self.root, name, self.engines[name]) as collections:
            collections.read = partial(self._read, name, collections.read)
            service = SimpleNamespace(
                node_id=name, collections=collections, in_cluster=trio.Event()
            )
            host.state = None if older else state_of(service)
            host.without_work |= NEEDS_WHOLE_STATE | NEEDS_MEMBERS
            # Ten seconds into a test, it would add page indexes to the files that are counted.
            host.without_work.add("index images")
            async with host.running() as parts:
                services = SimpleNamespace(orchestration=parts.node["orchestration"])
                operations = Router(services).operations
                ForwardedCalls(operations, Streams(services), AsyncMock(), host.peers)
                if older:
                    del host.peers.methods["image.hold"], host.peers.methods["image.release"]
                task_status.started(parts)
                await stop.wait()
        stopped.set()

    async def _read(self, name, read, *arguments, **options):
        """Without a quorum it fails at once, so that no test waits for a time-out."""
        if not self.engines[name]:
            await trio.lowlevel.checkpoint()
            raise StateUnavailableError("no quorum")
        return await read(*arguments, **options)

    async def stop_all(self):
        for name in list(self._running):
            await self.stop(name)


@pytest.fixture
def open_site(tmp_path, new_data_directory, monkeypatch):
    # Some tests create a VM while a peer's answer is awaited, which a busy machine makes slow.
    monkeypatch.setattr("novacron.orchestration.nodes.forwarder.QUERY_TIMEOUT_SECONDS", 120.0)
    monkeypatch.setattr(
        "novacron.orchestration.storage.images.deletion.RESPONSE_TIMEOUT_SECONDS", 120.0
    )

    @contextlib.asynccontextmanager
    async def opened():
        async with state_in(tmp_path) as state, trio.open_nursery() as nursery:
            site = Site(tmp_path, new_data_directory, state, nursery)
            yield site
            await site.stop_all()

    return opened


async def start_import(parts, name, content=b"1", *, kind="disk", pool="local"):
    async def chunks():
        yield (
            (bytes(32768) + b"\1CD001\1" + content).ljust(MIB, b"\0")
            if kind == "iso"
            else (content.ljust(510, b"\0") + b"\x55\xaa").ljust(MIB, b"\0")
        )

    return await parts.images.receive(name, kind, "", 0, pool, "test", chunks())


async def imported(parts, name, content=b"1", **more):
    return await ended(parts, await start_import(parts, name, content, **more))


async def created(parts, name, **more):
    wanted = CreateVm(name=name, memory_bytes=64 * MIB, disk_bytes=MIB, start=False, **more)
    task = (await parts.vm_creation.create(wanted, "ann", ANN, here=True))["task"]
    await ended(parts, SimpleNamespace(id=task["id"]))
    return vm_named(parts.inventory, name)


async def listed(parts):
    """By reference."""
    answer = await parts.cluster_images.survey.list_cluster_images(ListImages(), ANN)
    return {image["reference"]: image for image in answer["images"]}


async def deleted(parts, reference):
    return await parts.cluster_images.deletion.delete_everywhere(reference, ANN)


def files(parts, pool="local"):
    return sorted(parts.pools.get(pool).images.glob("*"))
