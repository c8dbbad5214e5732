"""All that this node does about the other hosts of one shared group."""

from __future__ import annotations

from collections.abc import Collection

from novacron.orchestration.storage.lvm import fence_core as core
from novacron.orchestration.storage.lvm.fence_state import Array, GroupRecords, Surroundings
from novacron.orchestration.storage.lvm.former_writers import FormerWriters
from novacron.orchestration.storage.lvm.lock_outs import LockOuts
from novacron.orchestration.storage.lvm.registration import Registration
from novacron.orchestration.storage.lvm.turns import Turns
from novacron.vm.errors import VmError


class SharedGroup:
    def __init__(self, node: str, records: GroupRecords, array: Array, host: Surroundings) -> None:
        self.own = Registration(node, records, array, host)
        self.lock_outs = LockOuts(self.own)
        self.turns = Turns(self.own, self.lock_outs)
        self.former_writers = FormerWriters(self.own, self.lock_outs)
        self.left: set[str] = set()
        """The ids of removed nodes that cannot write any more."""

    async def reconcile(
        self, removed: Collection[str] = (), former: Collection[str] = (), *, verify: bool = False
    ) -> None:
        """Make one pass, with the ids of *removed* nodes and a *former* cluster's. NovaCronError."""
        try:
            await self.own.reconcile(verify=verify)
        except VmError:
            await self.turns.tidy()  # It needs no array, and other hosts wait for it.
            raise
        await self.turns.tidy()
        await self.former_writers.withdraw()
        self.left.intersection_update({*removed, *former})
        # They do not read this cluster's state, so no mark keeps them from registering.
        self.left -= {node for node in former if self.own.view.keys_of(core.tag_of(node))}
        if not self.own.why_not_writable:
            for node in sorted({*removed, *former} - self.left - {self.own.node}):
                await self._expel(node)

    async def _expel(self, node: str) -> None:
        """A removed node's host may still write. If the node rejoins, it registers like any other."""
        tag, own = core.tag_of(node), self.own
        if can_lock_out := not own.no_lock_out:
            await self.lock_outs.lock_out(node)
        standing = (await own.records.standing(tag)).value
        if standing is None:
            has_left = not own.view.keys_of(tag)
        else:  # It may be back.
            has_left = standing.phase != "in" if can_lock_out else own.is_confirmed_off(standing)
        if has_left:
            self.left.add(node)
