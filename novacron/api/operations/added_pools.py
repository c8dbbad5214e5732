"""Operations on the cluster's pools: those in Ceph, shared directories and volume groups."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, operation
from novacron.orchestration.availability.failover.component import VmFailover
from novacron.orchestration.storage.ceph.component import Ceph
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.storage.lvm.component import Lvm

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.storage.ceph.pools import CephPools
    from novacron.orchestration.storage.ceph.requests import AddPool, RemovePool
    from novacron.orchestration.storage.lvm.requests import (
        AddLvmPool,
        AdoptVm,
        RestorePool,
        UnlockPool,
    )
    from novacron.orchestration.storage.requests import AddSharedPool, OfPool


class AddedPoolAdministration(Group):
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

    @operation("pool.add_lvm", "POST /lvm-pools", creates=True, lasts="extra_seconds")
    @closed()
    async def add_lvm_pool(self, caller: Caller, request: AddLvmPool) -> responses.AddedLvmPool:
        """Add an empty block device, such as a SAN's LUN, as an LVM storage pool. It is shared if
        other nodes see it, and else local. Adding it again shares a local pool that others see by
        now, and repeats the test of SCSI reservations."""
        return await (await self._use(Lvm)).additions.add(request)

    @operation("pool.grow", "POST /pools/{pool}/grow")
    @closed()
    async def grow_pool(self, caller: Caller, request: OfPool) -> responses.GrownPool:
        """Extend an LVM pool over a LUN that has grown. It is refused while a host that uses the
        pool sees a smaller size."""
        return await (await self._use(Lvm)).pools.grow(request.pool)

    @operation("pool.unlock", "POST /pools/{pool}/unlock")
    @closed()
    async def unlock_pool(self, caller: Caller, request: UnlockPool) -> responses.Pool:
        """Free the lock of an LVM pool from a node whose host is off, and cannot be locked out."""
        return await (await self._use(Lvm)).pools.unlock(request)

    @operation("pool.metadata", "GET /pools/{pool}/metadata")
    @closed()
    async def list_pool_metadata(self, caller: Caller, request: OfPool) -> responses.PoolMetadata:
        """List the saved versions of an LVM pool's metadata, and say which is the latest."""
        return await (await self._use(Lvm)).restores.describe(request.pool)

    @operation("pool.restore", "POST /pools/{pool}/restore")
    @closed()
    async def restore_pool(self, caller: Caller, request: RestorePool) -> responses.RestoredPool:
        """Write a saved version of an LVM pool's metadata back to its LUN. It is refused while VMs
        run in the pool, and without `force` unless that version is certainly the latest."""
        return await (await self._use(Lvm)).restores.restore(request)

    @operation("pool.former_vms", "GET /pools/{pool}/former-vms")
    @closed()
    async def list_former_vms(self, caller: Caller, request: OfPool) -> responses.FormerVms:
        """List the VMs that a former cluster has left in a shared LVM pool."""
        lvm, adoption = await self._use(Lvm), (await self._use(VmFailover)).adoption
        group = lvm.pools.group(request.pool, f"cannot list the VMs of pool {request.pool}")
        found = await adoption.find(group.name, *await lvm.former_cluster.list_vms(group))
        return adoption.describe(group.name, found)

    @operation("pool.adopt", "POST /pools/{pool}/adopt")
    @closed()
    async def adopt_vm(self, caller: Caller, request: AdoptVm) -> responses.TaskStarted:
        """Make a VM that a former cluster has left in a shared LVM pool a stopped VM of this node.
        It is refused while a host outside this cluster can write to the LUN."""
        lvm, adoption = await self._use(Lvm), (await self._use(VmFailover)).adoption
        group = lvm.pools.group(request.pool, f"cannot adopt the VMs of pool {request.pool}")
        ids, former_nodes = await lvm.former_cluster.list_vms(group)
        await lvm.former_cluster.require_shut_out(group, hosts_are_off=request.hosts_are_off)
        found = await adoption.find(
            group.name, [request.vm] if request.vm in ids else ids, former_nodes
        )
        task = await adoption.submit(
            group.name, found, request.vm, str(caller), hosts_are_off=request.hosts_are_off
        )
        return self._task_response(task)

    @operation("pool.remove", "DELETE /pools/{pool}")
    @closed()
    async def remove_pool(self, caller: Caller, request: RemovePool) -> responses.Deleted:
        """Remove an empty shared directory, Ceph pool or LVM pool from all nodes. No data is deleted."""
        if (shared := (await self._use(Storage)).shared_pools).has(request.pool):
            return await shared.remove(request.pool, force=request.force)
        ceph = await self._pools()
        if not ceph.has(request.pool) and (lvm := (await self._use(Lvm)).pools).has(request.pool):
            return await lvm.remove(request.pool, force=request.force)
        return await ceph.remove(request)
