"""Hosts with a shared pool and a real shared state, which can lose power and return."""

from __future__ import annotations

from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import trio

from novacron.cluster.collections.service import Collections
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.sealing.keys import ClusterKeys, id_of, seal_with
from novacron.data_directory import DataDirectory
from novacron.orchestration.availability.failover.requests import RecoverVm
from tests.orchestration.qemu_host import Host, ended, until
from tests.orchestration.twins import Switchboard

NEEDS_WHOLE_STATE = {"exchange host reports", "apply the guest networks"}
"""Work that needs gossip or a host's kernel; other tests have these."""


class OneKeySecrets:
    """Seals as the product does, with a key that every host has from the start."""

    KEY = bytes(range(32))
    is_enabled = True

    def __init__(self):
        self.keys = ClusterKeys(DataDirectory(Path()), None)
        self.keys.held = {id_of(self.KEY): self.KEY}

    async def can_seal(self):
        return True

    async def seal(self, secret, context):
        return seal_with(self.KEY, secret, context)

    async def open(self, sealed, context):
        return self.keys.open(sealed, context)

    async def fetch_key(self, sealed):
        """There is no other key."""


def state_of(service):
    """What stands in for the component State."""
    if not hasattr(service, "server"):
        service.server = SimpleNamespace()  # It serves no other node.

    async def get():
        return service

    async def collections():
        return service.collections

    async def store():
        return service.store

    return SimpleNamespace(
        service=get,
        wait_started=get,
        collections=collections,
        store=store,
        started_service=service,
        started_secrets=OneKeySecrets(),
        eraser=None,
        is_standalone=False,
        available=False,
        uses_external_etcd=False,
    )


@asynccontextmanager
async def following(host, service):
    """Give *service* its collections for one run of the node."""
    service.collections = Collections(service.store, host.root / "copy.db", lambda: True)
    await service.collections.open()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.collections.run)
        yield
        nursery.cancel_scope.cancel()


class Member:
    def __init__(self, cluster, name, root):
        self.cluster, self.name = cluster, name
        self.has_quorum = True
        self.host = Host(root)
        self.host.peers = cluster.board.node(name)
        self.host.peers.round_trips = lambda: dict.fromkeys(cluster.up - {name}, 0.001)
        self.host.vm |= {"pools": {"team": str(cluster.pool)}, "shared_pools": ("team",)}
        self.service = SimpleNamespace(
            node_id=name,
            store=StateClient(name, lambda: [cluster.state] if self.has_quorum else []),
            external=cluster.failover,
            lacks_quorum=False,
            mode=SimpleNamespace(forced=True, gossip_reason="there are no voters"),
            in_cluster=trio.Event(),
            network=SimpleNamespace(
                members=SimpleNamespace(
                    removed=cluster.removed, removed_by_operator=cluster.removed, name_of=str
                )
            ),
        )
        self.service.in_cluster.set()
        self.host.state = state_of(self.service)
        self.host.without_work |= NEEDS_WHOLE_STATE

    async def boot(self):
        await self.cluster.nursery.start(self._run)
        self.cluster.up.add(self.name)

    async def _run(self, task_status):
        self._stop, self._ended = trio.Event(), trio.Event()
        async with following(self.host, self.service), self.host.running() as self.parts:
            self.failover, self.catalog = self.parts.failover, self.parts.vm_catalog
            task_status.started()
            await self._stop.wait()
        self._ended.set()

    async def stop(self, *, power_off=True):
        """Without *power_off* its VMs keep running."""
        self.cluster.up.discard(self.name)
        self._stop.set()
        await self._ended.wait()
        self.host.peers.methods.clear()
        if power_off:
            self.host.end()

    async def is_indexed(self, vm, condition=lambda record: True):
        """The record of *vm*, once this node has one that meets *condition*."""
        view = self.catalog.view
        await until(lambda: vm.id in view() and condition(view()[vm.id]), "the VM's record")
        return view()[vm.id]

    async def stranded(self):
        listed = await self.failover.stranded.list(await self.parts.neighbours.query_all())
        return {vm["name"]: vm for vm in listed}

    async def recover(self, name, **more):
        id = await self.failover.stranded.resolve_id(name)
        task = await self.failover.recovery.submit(id, RecoverVm(name=name, **more), "test")
        return await ended(self.parts, task)


@asynccontextmanager
async def cluster_of(names, new_data_directory, tmp_path, *, failover=False, **vm_settings):
    """The running members. *vm_settings*: by the name of a member."""
    cluster = SimpleNamespace(board=Switchboard(), up=set(), removed={}, failover=failover)
    cluster.pool = tmp_path / "team"
    cluster.pool.mkdir()
    cluster.state = EmbeddedState(tmp_path / "state.db", DataDirectory(tmp_path))
    await cluster.state.open()
    members = [Member(cluster, name, new_data_directory().root) for name in names]
    try:
        async with trio.open_nursery() as cluster.nursery:
            for member in members:
                member.host.vm |= vm_settings.get(member.name, {})
                await member.boot()
            yield members
            for member in members:
                if member.name in cluster.up:
                    await member.stop()
    finally:
        for member in members:
            member.host.end()
        with trio.CancelScope(shield=True):
            await cluster.state.close()
