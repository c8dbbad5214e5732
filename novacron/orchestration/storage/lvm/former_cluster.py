"""Takes a shared group from the cluster that had it, whose hosts may still run.

docs/internals/lvm-metadata.md explains why they cannot write afterwards.
"""

from __future__ import annotations

import logging
import random
import shlex
from collections.abc import Awaitable, Callable, Collection
from typing import Final

from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.storage.lvm import fence_core as core
from novacron.orchestration.storage.lvm.fence_state import Array
from novacron.orchestration.storage.lvm.fencing import SanFencing
from novacron.orchestration.storage.lvm.records import LVM_POOLS, LvmPool
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.storage.lvm import index
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.lvm.saved_pools import SavedLvmPools
from novacron.vm.storage.lvm.service.messages import LockedOutError
from novacron.vm.storage.lvm.service.reservation_messages import (
    HOST_SHIFT,
    REGISTRANTS_ONLY,
    ArrayClient,
    ArrayView,
)
from novacron.vm.storage.volumes import directory_of

log = logging.getLogger("novacron.failover")

ATTEMPTS: Final = 4
KEYS_AT_ONCE: Final = 200


def foreign_keys(view: ArrayView, members: Collection[str]) -> list[int]:
    """Return the keys of other clusters and of other programs."""
    tags = set(map(core.tag_of, members))
    return sorted({key for key in view.keys if key >> HOST_SHIFT not in tags})


async def _preempt(array: Array, key: int, victims: list[int]) -> None:
    for first in range(0, max(len(victims), 1), KEYS_AT_ONCE):
        await array.preempt(key, victims[first : first + KEYS_AT_ONCE])
    if victims:
        log.warning("preempted the foreign keys %s", ", ".join(map(hex, victims[:16])))


class FormerCluster:
    def __init__(self, context: NodeContext, saved: SavedLvmPools, fencing: SanFencing) -> None:
        self._own, self._peers, self._cluster = context.own, context.peers, context.cluster
        self._saved, self._fencing = saved, fencing

    def _members(self) -> set[str]:
        return {self._own.id, *(node.id for node in self._peers.all_nodes())}

    async def has_reserved(self, uuid: str) -> bool:
        """Return whether hosts of another cluster hold a group's LUN. Raises VmError."""
        view = await ArrayClient(self._saved.client, uuid).survey()
        keys = foreign_keys(view, self._members())
        return bool(view.reservation_type) and not all(map(core.is_foreign, keys))

    async def seize(self, uuid: str, claim: Callable[[], Awaitable[None]]) -> None:
        """Preempt all other keys, and *claim* the group while none has come back. Raises VmError.

        No node of this cluster uses the group yet, so the registration needs no announcement.
        """
        array = ArrayClient(self._saved.client, uuid)
        if (await array.survey()).no_reservations:
            await claim()
            return
        key = core.make_key(core.tag_of(self._own.id), random.choice(core.SERIALS))
        for _ in range(ATTEMPTS):
            # This host may have been one of the former cluster, and have its key.
            await array.register(key, sorted(set((await array.survey()).keys))[:KEYS_AT_ONCE])
            try:
                await _preempt(array, key, sorted({*(await array.survey()).keys} - {key}))
                await claim()
            except LockedOutError:
                # The kernel's target refuses an initiator one of whose former sessions was preempted.
                await array.register(0, [key])
                continue
            # A host that has registered before the claim could have undone it.
            if {*(await array.survey()).keys} == {key}:
                return
        raise VmConflictError(
            "cannot take the LUN from its former users",
            why="they register with the array again as soon as they are preempted",
            remedy="switch their hosts off, or unmap the LUN from them, and run this again",
        )

    async def preempt(self, name: str) -> None:
        """Preempt the foreign keys of a pool that is this cluster's. Raises NovaCronError."""
        own = self._fencing.own(name)
        await own.reconcile(verify=True)
        if victims := foreign_keys(own.view, self._members()):
            await own.require_writable()
            await _preempt(own.array, core.held_key(own.view), victims)

    async def note_hosts(self, name: str) -> set[str]:
        """Record the former cluster's nodes, which every node then keeps locked out; return them."""
        settings, hosts = self._saved.settings[name], await self._saved.groups[name].hosts.read()
        former = {host.node for host in hosts.values()} - self._members()

        def with_former(old: LvmPool | None) -> LvmPool | None:
            if old is None or old.settings is None or not old.settings.is_same_pool(settings):
                raise VmConflictError(f"cannot take pool {name} over", why="it was just removed")
            changed = old.settings.model_copy(update={"former_nodes": tuple(sorted(former))})
            return old.model_copy(update={"settings": changed})

        if former != set(settings.former_nodes):
            record = await (await self._cluster.start()).update(LVM_POOLS, name, with_former)
            assert record is not None
            await self._saved.save(name, record.settings)
        return former

    async def list_vms(self, group: Group) -> tuple[list[str], set[str]]:
        """Return the ids of the VMs that a pool has records of, and the nodes that are no members."""
        if not group.shared:
            raise VmInvalidError(
                f"cannot adopt the VMs of pool {group.name}",
                why="it is a local pool",
                remedy=f"if it was a cluster's, run: {self._take_over_command(group)}",
            )
        found = await group.index()
        ids = [name.rpartition("/")[2] for name in sorted(found.directory(index.RECORDS))]
        former = {host.node for host in (await group.hosts.read()).values()} - self._members()
        return [id for id in ids if found.directory(directory_of(id))], former

    async def require_shut_out(self, group: Group, *, hosts_are_off: bool) -> None:
        """Raise NovaCronError unless only this cluster's hosts can write to the pool now."""
        what, own = f"cannot adopt the VMs of pool {group.name}", self._fencing.own(group.name)
        await own.require_writable()
        await self.note_hosts(group.name)
        view = await own.array.survey()
        if keys := foreign_keys(view, self._members()):
            raise VmConflictError(
                what,
                why=f"hosts outside this cluster can write to its LUN, with the keys {', '.join(map(hex, keys[:4]))}",
                remedy=f"unmap the LUN from them if they keep returning; to lock them out, run: {self._take_over_command(group)}",
            )
        why = view.no_reservations or own.no_lock_out
        if not why and view.reservation_type != REGISTRANTS_ONLY:
            why = "the LUN is not reserved"
        if why and not hosts_are_off:
            raise VmConflictError(
                what,
                why=f"the former cluster's hosts may still run them, and cannot be locked out: {why}",
                remedy="switch those hosts off or unmap the LUN from them, and add --hosts-are-off",
            )

    def _take_over_command(self, group: Group) -> str:
        device = shlex.quote(self._saved.settings[group.name].device)
        return f"novacron pool add {group.name} --lvm {device} --take-over --preempt"
