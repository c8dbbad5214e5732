"""Operations on the cluster's Ceph pools."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject
from novacron.orchestration.ceph.component import Ceph

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.ceph.pools import CephPools
    from novacron.orchestration.ceph.requests import AddPool, RemovePool


class CephPoolAdministration(Group):
    """Never forwarded: a node acts for another only with an operator's rights."""

    async def _pools(self) -> CephPools:
        return (await self._use(Ceph)).pools

    @operation("pool.add", "POST /pools", answer="Pool", creates=True)
    async def add_pool(self, caller: Caller, request: AddPool) -> JsonObject:
        """Add a pool of an existing Ceph cluster as a storage pool of all nodes.
        Adding it again updates its monitors and key."""
        return await (await self._pools()).add(request)

    @operation("pool.remove", "DELETE /pools/{pool}", answer="Deleted")
    async def remove_pool(self, caller: Caller, request: RemovePool) -> JsonObject:
        """Remove an empty Ceph pool from all nodes. Nothing is deleted in Ceph."""
        return await (await self._pools()).remove(request)
