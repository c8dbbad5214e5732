"""The copies of imports, whose origin is a stopped VM at a source.

An import's task holds the new VM from its creation to its start, so that nothing is copied before:

1. ``overlays.check_pools`` in its plan, ``overlays.create_overlays``, and it saves the VM;
2. :meth:`ImportCopies.connect`, while the VM still runs at the source;
3. it guards, shuts down and marks that VM, and calls :meth:`ImportCopies.begin`;
4. it starts the VM, or leaves it stopped. The copy needs no task from here on.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

import trio

from novacron.observe import Gauge
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.host import Host
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.vms.live_copies import writes
from novacron.orchestration.vms.live_copies.copies import LiveCopies, with_disk_copied
from novacron.orchestration.vms.live_copies.links import Links, link_error
from novacron.orchestration.vms.views import live_import_view
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.live import remote_copy
from novacron.vm.live.disk_stream import Step
from novacron.vm.live.remote_copy import RemoteCopy
from novacron.vm.live.sparse_copy import SparseCopy
from novacron.vm.sources.link import Status
from novacron.vm.sources.model import Address, Mark
from novacron.vm.spec import Disk, GuestWrites, SourceExport, Vm, VmImport
from novacron.vm.storage.backup_chains import check_not_halted, imported_disks
from novacron.vm.storage.nbd_server import Monitor

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.vm")

REPORT_INTERVAL_SECONDS: Final = 0.25
RECORD_WRITES_SECONDS: Final = 30.0
GUEST_WAIT_SECONDS: Final = 0.02
"""If a guest has waited longer for its reads during one step, the next step yields to it."""
BOOT_SECONDS: Final = 4.0
"""For so long after it begins, a copy leaves most of the link and the CPUs to the guest's boot."""
_CANCELLED: Final = "it has been cancelled"

_waiting = Gauge(
    "novacron_import_waiting",
    "1 while the copy of an import is stalled, and the VM still depends on its source.",
    ("vm",),
)
_halted = Gauge(
    "novacron_import_halted",
    "1 if the VM's disks have changed at the source before they were copied.",
    ("vm",),
)


class ImportOwner(Protocol):
    """The feature that knows the sources. A kill of the node repeats the last two calls."""

    async def address(self, source: str) -> Address:
        """Return how to log in to the source of this name. Raises NovaCronError."""

    async def copied(self, vm: Vm) -> None:
        """See to it that the guard is lifted: *vm* has its whole disks, and nothing is served.

        ``vm.importing`` is removed when this returns. An error is retried, and until then the VM
        counts as unfinished, so record the duty rather than wait for an unreachable source.
        """

    async def cancelled(self, vm: Vm) -> str:
        """The same for a VM that is being deleted before its copy has ended, as every trial is.

        It is stopped. Returns a note for the deletion's warning; an error fails the deletion.
        """


class ImportCopies(LiveCopies):
    noun = "import"
    waiting = _waiting

    def __init__(self, host: Host, fence: Fence, owner: ImportOwner) -> None:
        self._owner = owner
        self._links = Links(host.hypervisor, fence, owner.address, self._follow_link)
        self._activity: dict[str, writes.DiskActivity] = {}
        self._writes: dict[str, GuestWrites] = {}
        """Newer than the VMs' records."""
        self._record_writes_at: dict[str, float] = {}
        self._boots_until: dict[str, float] = {}
        super().__init__(host, fence, self._links.run)

    async def connect(self, id: VmId) -> None:
        """Open the link of the saved VM *id*, so that its downtime need not. Raises VmError."""
        async with self._locked(id):
            vm = self._inventory.get(id)
            self._without_copier.add(id)
            self.controller.enqueue(id)
            await self._links.connect(vm, _origin(vm).source)

    async def begin(self, id: VmId, mark: Mark) -> None:
        """Record the *mark* that has just been taken, and serve the disks. Raises VmError."""
        async with self._locked(id):
            vm = await self._update(id, mark=mark.facts)
            self.controller.enqueue(id)
            await self._links.serve(vm, _origin(vm).source, is_fresh=True)

    async def set_limit(self, id: VmId, bytes_per_second: int) -> None:
        """Change the rate limit of a copy; 0 removes it. Raises VmConflictError if there is none."""
        await self._update(id, limit_bytes_per_second=bytes_per_second)

    def view(self, vm: Vm) -> responses.LiveImportView | None:
        """Return the progress of the VM's import, or None if it has its whole disks."""
        if not (disks := imported_disks(vm)):
            return None
        copy, counted = self._sparse_copies.get(vm.id), self._writes.get(vm.id)
        is_current = copy is not None and copy.disk.id == disks[0][0].id
        reached = copy.reached if is_current and isinstance(copy, RemoteCopy) else None
        written_bytes = None if counted is None else counted.total_bytes
        return live_import_view(vm, self._problems.get(vm.id, ""), reached, written_bytes)

    async def wait_copied(
        self, id: VmId, report: Callable[[responses.LiveImportView], None]
    ) -> None:
        """Call *report* until the copy has ended. A stopped VM is copied only while no task holds it.

        Raises VmNotFoundError if the VM is deleted, and VmConflictError if the import is halted.
        """
        while (view := self.view(vm := self._inventory.get(id))) is not None:
            check_not_halted(vm, f"cannot import {vm.name}")
            report(view)
            await trio.sleep(REPORT_INTERVAL_SECONDS)

    async def cancel(self, id: VmId) -> str:
        """Stop a VM that is about to be deleted, and return what its source lacks. Raises VmError."""
        await self._count_writes(id, record=True)
        await self._power.stop(self._inventory.get(id), force=True, timeout_seconds=0)
        # A step that waits for the source would hold the lock.
        await self._copier(id).stop()
        await self._links.stop(id)
        async with self._locked(id):
            vm = await self._record_copied_disks(id)
            if not self._is_own(vm):
                return ""
            await self._stop_copier(id)
            await self._links.release(id)
            # The trash keeps this record, and a VM from there must not read the source again.
            origin = _origin(vm)
            vm = await self._update(id, halted=origin.halted or _CANCELLED)
            note = await self._owner.cancelled(vm)
            await self._update(id, holder="")
        return "; ".join(
            filter(None, ("" if origin.trial else writes.describe_writes(origin), note))
        )

    async def _update(self, id: VmId, **changes: object) -> Vm:
        def change(vm: Vm) -> Vm:
            return vm.model_copy(update={"importing": _origin(vm).model_copy(update=changes)})

        return await self._inventory.modify(id, change)

    def _is_own(self, vm: Vm) -> bool:
        return bool(imported_disks(vm))

    def _served_vm_ids(self) -> set[VmId]:
        return self._links.vm_ids()

    def _update_gauge(self) -> None:
        super()._update_gauge()
        _halted.values.clear()
        for id in filter(self._is_restoring, self._problems):
            vm = self._inventory.vms[id]
            if vm.importing is not None and vm.importing.halted:
                _waiting.values.pop((vm.name,), None)
                # The alert is critical, and these two have lost nothing.
                if not vm.importing.trial and vm.importing.halted != _CANCELLED:
                    _halted.set(1, vm.name)

    async def _follow_link(self, id: VmId, status: Status) -> None:
        """React without the VM's lock, which a step may hold while it waits for the source."""
        self.controller.enqueue(id)
        if status.state == "changed":
            with contained("halt an import", id), trio.CancelScope(shield=True):
                await self._halt(id, status.why)
        elif status.state == "serving":
            self._problems.pop(id, None)
        elif status.why and self._is_restoring(id):
            source = _origin(self._inventory.vms[id]).source
            self._problems[id] = f"cannot read source {source}: {status.why}"
        self._update_gauge()

    async def _halt(self, id: VmId, why: str) -> None:
        vm = self._inventory.get(id)
        if self._problems.get(id) != why and not _origin(vm).halted:
            log.error("import halted: %s", why, extra={"vm": vm.name})
        self._problems[id] = why
        try:
            if not _origin(vm).halted:
                await self._update(id, halted=why)
        finally:
            await self._pause(id)

    async def _pause(self, id: VmId) -> None:
        if (guest := self._power.state(id).guest) is not None and guest.state == "running":
            await guest.pause()

    async def _copy(self, id: VmId) -> bool:
        await self._count_writes(id)
        origin = _origin(self._inventory.get(id))
        if origin.mark is None and self._tasks.busy(id):
            return False
        if origin.trial and not self._power.state(id).has_qemu:
            await self._serve(self._inventory.get(id))
            return False
        return await super()._copy(id)

    async def _serve(self, vm: Vm) -> None:
        if (status := self._links.status(vm.id)).state == "changed":
            await self._halt(vm.id, status.why)
        vm = self._inventory.get(vm.id)
        origin = _origin(vm)
        if origin.halted and not self._tasks.busy(vm.id):  # A task may be shutting the guest down.
            await self._pause(vm.id)
        check_not_halted(vm, f"cannot read the disks of {vm.name}")
        if origin.mark is None:
            raise VmConflictError(
                f"cannot read the disks of {vm.name}",
                why=f"its import has not stopped {origin.vm_name} at source {origin.source}",
                remedy=f"wait for the import, or run `novacron vm import {vm.name} --cancel`",
            )
        await self._links.serve(vm, origin.source)

    def _origin_error(self, vm: Vm) -> VmError | None:
        status = self._links.status(vm.id)
        return None if status.state == "serving" else link_error(_origin(vm).source, status)

    async def _confirm(self, id: VmId) -> None:
        await self._links.confirm(id, _origin(self._inventory.get(id)).source)

    def _new_sparse_copy(self, id: VmId, disk: Disk) -> SparseCopy:
        assert isinstance(disk.restoring, SourceExport)
        copy = RemoteCopy(self._directory(id), disk, disk.restoring)
        if self._power.state(id).has_qemu:
            copy.pace = remote_copy.BOOT_PACE
            self._boots_until.setdefault(id, trio.current_time() + BOOT_SECONDS)
        return copy

    async def _take_step(self, id: VmId, qemu: Monitor, disk: Disk) -> Step:
        origin = _origin(self._inventory.get(id))
        if origin.trial:
            self._problems.pop(id, None)
            return Step()
        copy = self._sparse_copy(id, disk)
        assert isinstance(copy, RemoteCopy)
        copy.set_limit(origin.limit_bytes_per_second)
        step = await super()._take_step(id, qemu, disk)
        if copy.durable != disk.restoring:
            await self._fence.confirm_owner(id)
            await self._inventory.modify(id, partial(_with_export, disk.id, copy.durable))
        if not step.error and self._links.status(id).state == "serving":
            self._problems.pop(id, None)
        return step

    async def _count_writes(self, id: VmId, *, record: bool = False) -> None:
        """Sample the guest's counters, and choose the pace of the copy by them."""
        origin = _origin(self._inventory.get(id))
        before, activity = self._activity.get(id), None
        if (guest := self._power.state(id).running_guest) is not None:
            with contextlib.suppress(VmError):
                activity = self._activity[id] = await writes.sample(guest)
        if activity is not None:
            self._writes[id] = writes.with_activity(self._writes.get(id, origin.writes), activity)
        if isinstance(copy := self._sparse_copies.get(id), RemoteCopy):
            waited = abs(activity.read_seconds - before.read_seconds) if activity and before else 0
            yields = waited > GUEST_WAIT_SECONDS
            copy.pace = remote_copy.YIELDING_PACE if yields else remote_copy.FULL_PACE
            if trio.current_time() < self._boots_until.get(id, -math.inf):
                copy.pace = remote_copy.BOOT_PACE
        if (counted := self._writes.get(id, origin.writes)) == origin.writes:
            return
        # That the guest has written at all matters more than how much.
        is_first = origin.writes is None or not origin.writes.total_bytes
        is_due = trio.current_time() >= self._record_writes_at.get(id, -math.inf)
        if record or is_first or is_due or guest is None:
            self._record_writes_at[id] = trio.current_time() + RECORD_WRITES_SECONDS
            await self._update(id, writes=counted)

    async def _record_copied(self, vm: Vm, disk: Disk) -> Vm:
        if len(imported_disks(vm)) > 1:
            return await super()._record_copied(vm, disk)
        await self._links.stop(vm.id)
        await self._owner.copied(vm)
        return await self._inventory.modify(
            vm.id, lambda vm: with_disk_copied(disk.id, vm).model_copy(update={"importing": None})
        )

    async def _release(self, id: VmId) -> None:
        await self._links.release(id)
        for by_vm in (self._activity, self._writes, self._record_writes_at, self._boots_until):
            by_vm.pop(id, None)


def _origin(vm: Vm) -> VmImport:
    if vm.importing is None:
        raise VmConflictError(f"{vm.name} is not being imported from a source")
    return vm.importing


def _with_export(disk_id: str, export: SourceExport, vm: Vm) -> Vm:
    disks = (
        one.model_copy(update={"restoring": export}) if one.id == disk_id else one
        for one in vm.disks
    )
    return vm.model_copy(update={"disks": tuple(disks)})
