"""Copies the disks of live restores and imports to their end, whatever is killed or unreachable.

Nothing but the VM's record and its disk files says what is left to do. While a disk's origin
cannot be read, QEMU pauses a guest that needs it instead of failing its request.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from functools import partial
from typing import ClassVar, Final

import trio

from novacron.errors import NovaCronError
from novacron.observe import Gauge
from novacron.orchestration.frame.controller import UNLIMITED, Controller, Watch
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.vms.live_copies.locks import VmLocks
from novacron.pacing.retry import RetryPolicy
from novacron.units import VmId
from novacron.vm.errors import VmError
from novacron.vm.live import disk_stream
from novacron.vm.live.disk_stream import Copier, Step
from novacron.vm.live.sparse_copy import SparseCopy
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.backup_chains import restoring_disks
from novacron.vm.storage.nbd_server import Monitor

log = logging.getLogger("novacron.vm")

POLL_INTERVAL_SECONDS = 0.25
FLUSH_INTERVAL_SECONDS: Final = 10.0
"""Of a stopped VM's disk. A kill loses what was copied since, and no guest flushes it."""
RETRY: Final = RetryPolicy(delay=0.5, max_delay=10.0)


class LiveCopies(ABC):
    """The copies from one kind of origin. *watch* runs beside the controller, and ends the servers."""

    noun: ClassVar[str]
    """What the operator calls one such copy."""
    waiting: ClassVar[Gauge]
    """1 for each VM whose copy has a problem."""

    def __init__(self, host: Host, fence: Fence, watch: Watch) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._power = host.power
        self._fence = fence
        self._copier = partial(Copier, host.hypervisor, host.pools)
        self._directory = host.hypervisor.directory
        self._locked = VmLocks().locked
        self._positions: dict[str, int] = {}
        self._sparse_copies: dict[str, SparseCopy] = {}
        """The copy of each VM's first unfinished disk."""
        self._problems: dict[VmId, str] = {}
        self._copiers: dict[str, float] = {}
        """The copiers that this run of the node has started, by VM, with their next flush."""
        self._without_copier: set[str] = set()
        """The VMs that are known to have none, not even from an earlier run."""
        self.controller = Controller(
            f"copy the disks of {self.noun}s",
            self._reconcile,
            keys=lambda: {*self._served_vm_ids(), *filter(self._is_restoring, host.inventory.vms)},
            watches=[
                watch_events(host.events, "vm", lambda event: self._if_new(VmId(event.subject))),
                watch,
            ],
            workers=UNLIMITED,
            retry=RETRY,
        )

    @abstractmethod
    def _is_own(self, vm: Vm) -> bool:
        """Return whether *vm* has a disk that depends on this kind of origin."""

    @abstractmethod
    def _served_vm_ids(self) -> set[VmId]:
        """Return the VMs that have something to release."""

    @abstractmethod
    async def _serve(self, vm: Vm) -> None:
        """Serve the unfinished disks in the VM's run directory, unless they are. Raises VmError."""

    @abstractmethod
    def _origin_error(self, vm: Vm) -> VmError | None:
        """Return why the origin of a VM that is served cannot be read at the moment."""

    @abstractmethod
    async def _release(self, id: VmId) -> None:
        """Stop serving a VM that no longer needs its origin, or is gone."""

    async def _confirm(self, id: VmId) -> None:
        """Raise VmError unless a disk whose last block has been read may count as copied."""
        return

    def _new_sparse_copy(self, id: VmId, disk: Disk) -> SparseCopy:
        return SparseCopy(self._directory(id), disk)

    async def _take_step(self, id: VmId, qemu: Monitor, disk: Disk) -> Step:
        copy = self._sparse_copy(id, disk)
        return await disk_stream.advance(qemu, disk, copy, partial(self._confirm, id))

    async def _record_copied(self, vm: Vm, disk: Disk) -> Vm:
        return await self._inventory.modify(vm.id, partial(with_disk_copied, disk.id))

    def _is_restoring(self, id: VmId) -> bool:
        return id in self._inventory.vms and self._is_own(self._inventory.vms[id])

    def _if_new(self, id: VmId) -> list[str]:
        return [id] if self._is_restoring(id) and id not in self.controller.pending() else []

    def progress(self, vm: Vm) -> tuple[int, str]:
        """Return how far the copy of the first unfinished disk has come in bytes, and its problem."""
        return self._positions.get(vm.id, 0), self._problems.get(vm.id, "")

    async def prepare_start(self, id: VmId) -> Vm:
        """Make the disks ready for the VM's own QEMU, and return its record. Raises VmError."""
        async with self._locked(id):
            await self._stop_copier(id)
            vm = await self._record_copied_disks(id)
            if restoring_disks(vm):
                await self._serve(vm)
            self.controller.enqueue(id)
            return self._inventory.get(id)

    async def _reconcile(self, id: VmId) -> float | None:
        try:
            return await self._advance(id)
        finally:
            self._update_gauge()

    def _update_gauge(self) -> None:
        self.waiting.values.clear()
        for id in filter(self._is_restoring, self._problems):
            self.waiting.set(1, self._inventory.vms[id].name)

    async def _advance(self, id: VmId) -> float | None:
        async with self._locked(id):
            if self._is_restoring(id):
                try:
                    if await self._copy(id):
                        return 0.0
                except NovaCronError as exc:
                    self._problems[id] = ": ".join(filter(None, (exc.what, exc.why)))
                    # It would only keep the disks locked.
                    await self._stop_copier(id)
                    raise
            elif id in self._inventory.vms or not self._tasks.busy(id):
                await self._end(id)
                return None
        return POLL_INTERVAL_SECONDS

    async def _copy(self, id: VmId) -> bool:
        """Take a step, and return whether the next is due at once."""
        vm = await self._record_copied_disks(id)
        if not (disks := restoring_disks(vm)):
            return False
        await self._serve(vm)
        if (guest := self._power.state(id).guest) is not None:
            step = await self._copy_under_guest(vm, guest, disks[0])
        elif self._power.state(id).is_launching or self._tasks.busy(id):
            return False
        elif vm.on_node_loss == "restart":
            # Another node may take its disks despite their locks; only a guest's QEMU is fenced.
            self._problems[id] = "a VM that fails over is copied only while it runs; start it"
            await self._stop_copier(id)  # It may be from before the VM got its fail-over.
            return False
        else:
            step = await self._copy_while_stopped(vm, disks[0])
        if has_advanced := step.position_bytes > self._positions.get(id, 0):
            self._positions[id] = step.position_bytes
        if (step.error or step.is_new) and (error := self._origin_error(vm)):
            raise error
        if step.error:
            raise VmError(f"cannot copy disk {disks[0].name} of {vm.name}", why=step.error)
        if has_advanced:
            self._problems.pop(id, None)
        return step.is_driven

    def _sparse_copy(self, id: VmId, disk: Disk) -> SparseCopy:
        if (copy := self._sparse_copies.get(id)) is None or copy.disk.file != disk.file:
            copy = self._sparse_copies[id] = self._new_sparse_copy(id, disk)
        return copy

    async def _copy_under_guest(self, vm: Vm, guest: Guest, disk: Disk) -> Step:
        if guest.state == "starting":
            return Step()
        guest.disk_errors.lacks_source = self._origin_error(vm) is not None
        step = await self._take_step(vm.id, guest, disk)
        if step.is_new or step.error:
            await guest.refresh_disks()
        return step

    async def _copy_while_stopped(self, vm: Vm, disk: Disk) -> Step:
        copier = self._copier(vm.id)
        if vm.id not in self._copiers:
            await self._stop_copier(vm.id)
            await self._fence.confirm_owner(vm.id, starting=True)
            self._without_copier.discard(vm.id)
            await copier.start(vm)
            self._copiers[vm.id] = trio.current_time() + FLUSH_INTERVAL_SECONDS
        async with copier.connected() as monitor:
            if trio.current_time() >= self._copiers[vm.id]:
                await disk_stream.flush(monitor, disk)
                self._copiers[vm.id] = trio.current_time() + FLUSH_INTERVAL_SECONDS
            return await self._take_step(vm.id, monitor, disk)

    async def _stop_copier(self, id: VmId) -> None:
        self._copiers.pop(id, None)
        if id not in self._without_copier:
            await self._copier(id).stop()
            self._without_copier.add(id)

    async def _record_copied_disks(self, id: VmId) -> Vm:
        vm = self._inventory.get(id)
        for disk in restoring_disks(vm):
            if not await disk_stream.is_copied(self._pools, disk):
                continue
            if (guest := self._power.state(id).guest) is not None:
                await disk_stream.clean_up(guest, disk)
                await guest.refresh_disks()
            # Before the record lets other tasks open the disks.
            await self._stop_copier(id)
            await self._fence.confirm_owner(id)
            self._positions.pop(id, None)
            vm = await self._record_copied(vm, disk)
            log.info("%s has copied disk %s", self.noun, disk.name, extra={"vm": vm.name})
        return vm

    async def _end(self, id: VmId) -> None:
        await self._stop_copier(id)
        await self._release(id)
        self._without_copier.discard(id)
        self._sparse_copies.pop(id, None)
        self._positions.pop(id, None)
        self._problems.pop(id, None)


def with_disk_copied(disk_id: str, vm: Vm) -> Vm:
    disks = (
        one.model_copy(update={"restoring": None}) if one.id == disk_id else one for one in vm.disks
    )
    return vm.model_copy(update={"disks": tuple(disks)})
