"""Makes this site the primary of the VMs that have migrated here.

The node's receipt decides a handover, so that the guest's downtime includes no write to the cluster
state. The VM keeps its ``move`` until the site's records agree, also across a crash.
"""

from __future__ import annotations

import contextlib
from typing import Final

from novacron.cluster.state.errors import StateError
from novacron.errors import NovaCronError
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.host import Host
from novacron.orchestration.migration.records import ArriveFromSite
from novacron.orchestration.sites.copies import locks
from novacron.orchestration.sites.copies.directory import CopyDirectory
from novacron.orchestration.sites.copies.records import COPIES, copy_key
from novacron.orchestration.sites.recovery import core, return_protection
from novacron.orchestration.sites.recovery.hearing import Hearing
from novacron.pacing import clock
from novacron.pacing.retry import RetryPolicy
from novacron.units import VmId
from novacron.vm.spec import Move, Vm

POLL_SECONDS: Final = 0.1


class ArrivalRecords:
    def __init__(self, host: Host, hearing: Hearing, copies: CopyDirectory) -> None:
        self._inventory, self._tasks = host.inventory, host.tasks
        self._hearing, self._copies = hearing, copies
        self.controller = Controller(
            "record the VMs that have migrated from other sites",
            self._reconcile,
            keys=lambda: [id for id, vm in host.inventory.vms.items() if _arrival_of(vm)],
            workers=UNLIMITED,
            retry=RetryPolicy(delay=1.0, max_delay=10.0),
            expected=(StateError,),
        )
        host.inventory.observers.append(self._note_change)

    def _note_change(self, before: Vm | None, after: Vm | None) -> None:
        if after is not None and _arrival_of(after):
            self.controller.enqueue(after.id)

    async def _reconcile(self, id: VmId) -> float | None:
        vm = self._inventory.vms.get(id)
        if vm is None or (move := _arrival_of(vm)) is None:
            return None
        # The guest resumes first. After a crash, the task's rollback needs the move to finish that.
        tasks = self._tasks.unfinished()
        if any(one.kind == ArriveFromSite.KIND and id in one.holds for one in tasks):
            return POLL_SECONDS
        await self._record(vm, move)
        if id in self._inventory.vms:
            await self._inventory.update(id, move=None)
        return None

    async def _record(self, vm: Vm, move: Move) -> None:
        primaries = self._hearing.primaries
        new = Primary(
            generation=0, name=vm.name, since=clock.wall(), token=move.id, has_arrived=True
        )
        record = await primaries.change(
            vm.id, lambda old: core.taken(old, new, move.site, vm.generation) or old
        )
        if record is None or core.is_left_over(record, vm.generation):
            return  # A promotion has overtaken it, and `standby` retires the VM.
        # Or it would refuse the first rounds back, as those of its own VM.
        await self._hearing.announce([move.site])
        copy, _ = await (await primaries.cluster.start()).read(COPIES, copy_key(move.site, vm.id))
        if copy is None or copy.discarded or copy.ended_at is not None:
            return
        await return_protection.begin(primaries.cluster, copy, vm)
        # It is the history from before. A holder that is down takes no round of this site's VM.
        with contextlib.suppress(NovaCronError):
            await self._copies.lock(copy.key, locks.ARRIVED)


def _arrival_of(vm: Vm) -> Move | None:
    return vm.move if vm.move and vm.move.site and vm.move.has_arrived else None
