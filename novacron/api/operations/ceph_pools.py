"""Operations on the cluster's pools: those in Ceph, and shared directories."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, operation
from novacron.orchestration.ceph.component import Ceph
from novacron.orchestration.storage.component import Storage

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.ceph.pools import CephPools
    from novacron.orchestration.ceph.requests import AddPool, RemovePool
    from novacron.orchestration.storage.requests import AddSharedPool


class CephPoolAdministration(Group):
    """Never forwarded: a node acts for another only with an operator's rights."""

    async def _pools(self) -> CephPools:
        return (await self._use(Ceph)).pools

    @operation("pool.add", "POST /pools", creates=True)
    @closed()
    async def add_pool(self, caller: Caller, request: AddPool) -> responses.Pool:
        """Add a pool of an existing Ceph cluster as a storage pool of all nodes.
        Adding it again updates its monitors and key."""
        return await (await self._pools()).add(request)

    @operation("pool.add_shared", "POST /shared-pools", creates=True)
    @closed()
    async def add_shared_pool(self, caller: Caller, request: AddSharedPool) -> responses.AddedPool:
        """Add a directory that every host mounts as a storage pool of all nodes. It is refused
        unless every node that is up sees the same storage; the others check when they return."""
        return await (await self._use(Storage)).shared_pools.add(request)

    @operation("pool.remove", "DELETE /pools/{pool}")
    @closed()
    async def remove_pool(self, caller: Caller, request: RemovePool) -> responses.Deleted:
        """Remove an empty shared directory or Ceph pool from all nodes. No data is deleted."""
        if (shared := (await self._use(Storage)).shared_pools).has(request.pool):
            return await shared.remove(request.pool, force=request.force)
        return await (await self._pools()).remove(request)
