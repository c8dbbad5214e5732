"""What the operations on pools, replicas and nodes would change."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group
from novacron.orchestration.availability.replication.component import VmReplication
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.removal import change_of_removal, check_down
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.storage.ceph.component import Ceph
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.storage.lvm.component import Lvm

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.availability.replication.requests import OfReplica
    from novacron.orchestration.host.promises import Change
    from novacron.orchestration.nodes.requests import OfHost
    from novacron.orchestration.storage.ceph.requests import RemovePool
    from novacron.orchestration.storage.requests import GiveUpPool


class Changes(Group):
    async def pool_remove(self, caller: Caller, request: RemovePool) -> Change:
        storage, ceph, name = await self._use(Storage), (await self._use(Ceph)).pools, request.pool
        change = await storage.lost_pools.plan_removal(name)
        if storage.shared_pools.has(name):
            check_empty = storage.shared_pools.check_empty
        elif not ceph.has(name) and (lvm := (await self._use(Lvm)).pools).has(name):
            check_empty = lvm.check_empty
        else:
            return change._replace(check=partial(ceph.check_remove, request))
        return change if request.force else change._replace(check=partial(check_empty, name))

    async def pool_give_up(self, caller: Caller, request: GiveUpPool) -> Change:
        return await (await self._use(Storage)).lost_pools.plan_give_up(request.pool)

    async def replica_delete(self, caller: Caller, request: OfReplica) -> Change:
        replicas = (await self._use(VmReplication)).replicas
        return replicas.plan_delete(request.replica, self._orchestration.context.own.name)

    async def node_remove(self, caller: Caller, request: OfHost) -> Change:
        neighbours, network = (await self._use(Nodes)).neighbours, self._services.network
        assert network is not None
        node, context = neighbours.find(request.node), self._orchestration.context
        copies = context.hooks.site_copies_on(node.id)
        change = change_of_removal(node, context.cluster.view(VMS), copies)
        return change._replace(check=partial(check_down, node, network, neighbours))
