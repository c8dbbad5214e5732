"""Adding and removing Ceph pools, which the cluster state gives to every node."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import TYPE_CHECKING

from novacron.cluster.collections.collection import SECRET_SUFFIX, Collection, SharedRecord
from novacron.orchestration.ceph.requests import AddPool, RemovePool
from novacron.orchestration.cluster_records import ClusterRecords
from novacron.orchestration.controller import Controller
from novacron.orchestration.storage.pools import PoolService
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools, initialize_pool
from novacron.vm.storage.rbd.settings import CephSettings, parse_settings

if TYPE_CHECKING:
    from novacron import responses


class CephPool(SharedRecord):
    settings: CephSettings | None
    """None once the pool is removed. A missing record means that the cluster state was lost."""


CEPH_POOLS = Collection(f"ceph-pools{SECRET_SUFFIX}", CephPool)
_CONTENTS = {"machines": "VMs", "images": "images", "trash": "trash entries"}


class CephPools:
    def __init__(
        self,
        cluster: ClusterRecords,
        saved: SavedRbdPools,
        service: PoolService,
        pools_of_peers: Callable[[], Container[str]],
    ) -> None:
        self._cluster = cluster
        self._saved = saved
        self._service = service
        self._pools_of_peers = pools_of_peers
        self.controller = Controller(
            "follow the Ceph pools of the cluster",
            self._reconcile,
            keys=lambda: {*cluster.view(CEPH_POOLS), *saved.servers},
            watches=[cluster.watch(CEPH_POOLS)],
            after=cluster.wait_started,
        )

    async def add(self, request: AddPool) -> responses.Pool:
        name, what = request.name, f"cannot add pool {request.name}"
        settings = parse_settings(
            request.rbd_pool, request.ceph_config, request.keyring, request.ceph_user
        )
        collections = await self._cluster.start()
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

    async def remove(self, request: RemovePool) -> responses.Deleted:
        if (server := self._saved.servers.get(request.pool)) is None:
            raise VmNotFoundError(
                f"pool {request.pool} was not added with `pool add`",
                remedy="see `novacron pool`; a pool in vm.pools is removed from the configuration",
                key="vm.pools",
            )
        for area, contents in () if request.force else _CONTENTS.items():
            if await server.call_briefly("keys", f"{area}/"):
                raise VmConflictError(
                    f"pool {request.pool} is in use by {contents}",
                    remedy="delete them, or move disks with `novacron vm disk move`",
                )
        collections = await self._cluster.start()
        await collections.update(CEPH_POOLS, request.pool, lambda _: CephPool(settings=None))
        await self._saved.save(request.pool, None)
        return {"deleted": request.pool}

    async def _reconcile(self, name: str) -> None:
        """Adopt the cluster's record of a pool, or publish this node's if the cluster has lost it."""
        if (record := self._cluster.view(CEPH_POOLS).get(name)) is not None:
            await self._saved.save(name, record.settings)
        elif (server := self._saved.servers.get(name)) is not None:
            own = CephPool(settings=server.client.settings)
            self._cluster.publish(CEPH_POOLS, name, lambda now: now or own)
