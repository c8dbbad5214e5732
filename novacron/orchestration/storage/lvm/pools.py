"""The commands on an LVM pool that exists: grow, unlock and remove."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.storage.lvm.parts import Parts
from novacron.orchestration.storage.lvm.records import LVM_POOLS, LvmPool
from novacron.orchestration.storage.lvm.requests import UnlockPool
from novacron.orchestration.storage.pools import PoolService
from novacron.parsing.text import format_size
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.lvm.service.queueing import ReadQueueing

if TYPE_CHECKING:
    from novacron import responses


_CONTENTS: Final = {"machines": "VMs", "images": "images", "trash": "trash entries"}


class LvmPools:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        parts: Parts,
        neighbours: Neighbours,
        service: PoolService,
    ) -> None:
        self._pools = host.pools
        self._own, self._cluster = context.own, context.cluster
        self._parts, self._saved = parts, parts.saved
        self._neighbours = neighbours
        self._service = service

    def has(self, name: str) -> bool:
        """Return whether *name* is an LVM pool, even if this node lacks it."""
        record = self._cluster.view(LVM_POOLS).get(name)
        return name in self._saved.groups or bool(record and record.settings)

    def group(self, name: str, what: str) -> Group:
        """Return the group of a pool that this node uses, or raise the VmError *what*."""
        if self.has(name) and name not in self._saved.groups:
            raise VmUnavailableError(
                what,
                why=f"{self._own.name} does not use the pool",
                remedy="run this on a node whose host sees the LUN",
            )
        self._pools.get(name)
        if name not in self._saved.groups:
            raise VmInvalidError(what, why="it is not an LVM pool")
        return self._saved.groups[name]

    async def queues_for_ever(self, name: str) -> bool:
        """Return whether multipath holds requests while the LUN has no path. Raises VmError."""
        group = self.group(name, f"cannot check pool {name}")
        return bool((await group.client.request(ReadQueueing(group.uuid)))["for_ever"])

    async def grow(self, name: str) -> responses.GrownPool:
        """Extend the volume group over its LUN, if every host that responds sees the new size."""
        what = f"cannot grow pool {name}"
        group = self.group(name, what)
        await self._pools.require_present([name])
        before = after = await group.client.rescan(group.uuid)
        notes = []
        if before.growable_bytes:
            if group.shared:
                notes = await self._check_other_hosts(what, group, before.device_bytes)
            async with group.changing():
                after = await group.client.grow_group(group.uuid, before.device_bytes)
        return {
            **await self._service.describe_pool(self._saved.pool(name)),
            "added_bytes": after.size_bytes - before.size_bytes,
            "notes": notes,
        }

    async def _check_other_hosts(self, what: str, group: Group, size_bytes: int) -> list[str]:
        survey = await self._parts.sightings.survey(group.uuid, rescan=True)
        if behind := sorted(
            f"{node.name} sees {format_size(one.device_bytes)}"
            if one.device_bytes
            else f"{node.name} does not reach it"
            for node, one in survey.answers.items()
            if one.has_pool and one.device_bytes < size_bytes
        ):
            raise VmConflictError(
                what,
                why=f"the LUN has {format_size(size_bytes)}, but {', '.join(behind)}",
                remedy="run `novacron doctor`, repair the paths of those hosts, and try again",
            )
        return sorted(
            f"{node.name} was not asked; its host reads the new size before it uses the new space"
            for node in survey.failures
        )

    async def unlock(self, request: UnlockPool) -> responses.Pool:
        name, what = request.pool, f"cannot unlock pool {request.pool}"
        if not self.group(name, what).shared:
            raise VmInvalidError(what, why="a local pool has no lock that another node could hold")
        if not request.node_is_off:
            raise VmInvalidError(
                what,
                why=f"if the host of {request.lost_node} still runs, two hosts may destroy the volume group",
                remedy="switch that host off, and confirm it with --node-is-off",
            )
        await self._parts.fencing.confirm_off(name, self._node_id(request.lost_node))
        return await self._service.describe_pool(self._saved.pool(name))

    def _node_id(self, reference: str) -> str:
        """The holder may have been removed from the cluster since."""
        if (service := self._cluster.service) is not None:
            members = service.network.members
            current = {one.node.name.lower() for one in self._neighbours.cached()}
            for id in members.removed:
                names = {id, members.name_of(id).lower()} - current
                if reference.lower() in names:
                    return id
        return self._neighbours.find(reference).id

    async def remove(self, name: str, *, force: bool) -> responses.Deleted:
        """Remove the pool from the nodes, and leave its volume group. Raises VmError, StateError."""
        async with self._parts.lock:
            if not force:
                await self.check_empty(name)
            own = self._saved.settings.get(name)
            if own is None or own.is_shared:
                collections = await self._cluster.start()
                await collections.update(LVM_POOLS, name, lambda _: LvmPool(settings=None))
            await self._parts.adoption.forget(name)
        return {"deleted": name}

    async def check_empty(self, name: str) -> None:
        try:
            group = self.group(name, f"cannot remove pool {name}")
            await self._pools.require_present([name])
        except VmUnavailableError as exc:
            exc.remedy = "run this on a node that reaches the pool, or add --force"
            raise
        if contents := await group.contents():
            kinds = {_CONTENTS.get(one.partition("/")[0], "volumes") for one in contents}
            raise VmConflictError(
                f"pool {name} is in use by {' and '.join(sorted(kinds))}",
                remedy="delete them, or move disks with `novacron vm disk move`",
            )
