"""Adding and removing Ceph pools, which the cluster state gives to every node."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import TYPE_CHECKING

import trio

from novacron.cluster.collections.collection import SECRET_SUFFIX, Collection, SharedRecord
from novacron.component import JsonObject
from novacron.orchestration.storage.pools import PoolService
from novacron.orchestration.storage.requests import AddPool, RemovePool
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnavailableError
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools, initialize_pool
from novacron.vm.storage.rbd.settings import CephSettings, parse_settings

if TYPE_CHECKING:
    from novacron.cluster.collections.service import Collections
    from novacron.cluster.state.component import StateComponent


class CephPool(SharedRecord):
    settings: CephSettings | None
    """None once the pool is removed. A missing record means that the cluster state was lost."""


CEPH_POOLS = Collection(f"ceph-pools{SECRET_SUFFIX}", CephPool)
_CONTENTS = {"machines": "VMs", "images": "images", "trash": "trash entries"}


class CephPools:
    def __init__(
        self,
        state: StateComponent | None,
        saved: SavedRbdPools,
        service: PoolService,
        pools_of_peers: Callable[[], Container[str]],
    ) -> None:
        self._state = state
        self._saved = saved
        self._service = service
        self._pools_of_peers = pools_of_peers
        self._changed = trio.Event()

    async def _collections(self) -> Collections:
        if self._state is None:
            raise VmUnavailableError(
                "cannot change the pools", why="the state component is not running"
            )
        return await self._state.collections()

    async def add(self, request: AddPool) -> JsonObject:
        name, what = request.name, f"cannot add pool {request.name}"
        settings = parse_settings(
            request.rbd_pool, request.ceph_config, request.keyring, request.ceph_user
        )
        collections = await self._collections()
        known = await collections.read_all(CEPH_POOLS)
        if self._saved.is_directory_pool(name) or (
            name not in known and name in self._pools_of_peers()
        ):
            raise VmConflictError(
                what, why="a directory pool has that name", remedy="choose another name"
            )
        settings = await initialize_pool(name, settings)
        for other, record in known.items():
            if other != name and record.settings and record.settings.id == settings.id:
                raise VmConflictError(
                    what,
                    why=f"that Ceph pool was already added as {other}",
                    remedy=f"use pool {other}",
                )

        def replace(old: CephPool | None) -> CephPool:
            if old and old.settings and old.settings.id != settings.id:
                raise VmConflictError(
                    what, why="another Ceph pool has that name", remedy="choose another name"
                )
            return CephPool(settings=settings)

        await collections.update(CEPH_POOLS, name, replace)
        await self._saved.save(name, settings)
        return await self._service.describe_pool(self._saved.servers[name].pool)

    async def remove(self, request: RemovePool) -> JsonObject:
        if (server := self._saved.servers.get(request.pool)) is None:
            raise VmNotFoundError(
                f"Ceph pool {request.pool} not found",
                remedy="see `novacron pool`; a directory is removed from the configuration",
                key="vm.pools",
            )
        for area, contents in () if request.force else _CONTENTS.items():
            if await server.call_briefly("keys", f"{area}/"):
                raise VmConflictError(
                    f"pool {request.pool} is in use by {contents}",
                    remedy="delete them, or move disks with `novacron vm disk move`",
                )
        collections = await self._collections()
        await collections.update(CEPH_POOLS, request.pool, lambda _: CephPool(settings=None))
        await self._saved.save(request.pool, None)
        return {"deleted": request.pool}

    def _wake(self, name: str = "") -> None:
        self._changed.set()

    async def run(self) -> None:
        """Follow the cluster's pools, and publish this node's again if the cluster has lost them."""
        if self._state is None:
            return
        collections = (await self._state.wait_started()).collections
        collections.subscribe(CEPH_POOLS, self._wake)
        collections.subscribe_reload(self._wake)
        try:
            while True:
                self._changed = trio.Event()
                records = dict(collections.view(CEPH_POOLS))
                for name, record in records.items():
                    await self._saved.save(name, record.settings)
                for name in self._saved.servers.keys() - records.keys():
                    self._publish(collections, name)
                await self._changed.wait()
        finally:
            collections.unsubscribe(self._wake)

    def _publish(self, collections: Collections, name: str) -> None:
        own = CephPool(settings=self._saved.servers[name].client.settings)
        collections.publish(CEPH_POOLS, name, lambda now: now or own)
