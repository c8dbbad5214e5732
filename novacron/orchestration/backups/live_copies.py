"""Copies the disks of live restores to their end, whatever is killed, stopped or unreachable.

Nothing but the VM's record and its disk files says what is left to do. While the target cannot be
read, QEMU pauses a guest that needs it instead of failing its request.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.observe import Gauge
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.sources import BackupSources
from novacron.orchestration.controller import UNLIMITED, Controller
from novacron.orchestration.host import Host
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.watches import watch_events
from novacron.pacing.retry import RetryPolicy
from novacron.vm.backups.disk_server import DiskServer
from novacron.vm.errors import VmError
from novacron.vm.live import disk_stream
from novacron.vm.live.disk_stream import Copier, Step
from novacron.vm.live.sparse_copy import SparseCopy
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import BackupChain, Disk, Vm
from novacron.vm.storage.backup_chains import restoring_disks

log = logging.getLogger("novacron.backups")

POLL_INTERVAL_SECONDS = 0.25
FLUSH_INTERVAL_SECONDS: Final = 10.0
"""Of a stopped VM's disk. A kill loses what was copied since, and no guest flushes it."""
RETRY: Final = RetryPolicy(delay=0.5, max_delay=10.0)

_waiting = Gauge(
    "novacron_backup_live_restore_waiting",
    "1 while the copy of a live restore is stalled, and the VM still depends on its backup.",
    ("vm",),
)


class LiveCopies:
    def __init__(self, host: Host, library: BackupLibrary, fence: Fence) -> None:
        self._library = library
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._power = host.power
        self._fence = fence
        self._copier = partial(Copier, host.hypervisor, host.pools)
        self._directory = host.hypervisor.directory
        self._sources = BackupSources("restore", library, host.hypervisor)
        self._positions: dict[str, int] = {}
        self._sparse_copies: dict[str, SparseCopy] = {}
        """The copy of each VM's first unfinished disk."""
        self._problems: dict[str, str] = {}
        self._copiers: dict[str, float] = {}
        """The copiers that this run of the node has started, by VM, with their next flush."""
        self._without_copier: set[str] = set()
        """The VMs that are known to have none, not even from an earlier run."""
        self.controller = Controller(
            "copy the disks of live restores",
            self._reconcile,
            keys=lambda: {*self._sources.vm_ids(), *filter(self._is_restoring, host.inventory.vms)},
            watches=[
                watch_events(host.events, "vm", lambda event: self._if_new(event.subject)),
                self._sources.watch,
            ],
            workers=UNLIMITED,
            retry=RETRY,
        )

    def _is_restoring(self, id: str) -> bool:
        return id in self._inventory.vms and bool(restoring_disks(self._inventory.vms[id]))

    def _if_new(self, id: str) -> list[str]:
        return [id] if self._is_restoring(id) and id not in self.controller.pending() else []

    def progress(self, vm: Vm) -> tuple[int, str]:
        """Return how far the copy of the first unfinished disk has come in bytes, and its problem."""
        return self._positions.get(vm.id, 0), self._problems.get(vm.id, "")

    async def expect(self, id: str, target: str) -> None:
        """Launch the server of the VM that the calling task is about to create. Raises VmError."""
        async with self._sources.locked(id):
            self._without_copier.add(id)
            self.controller.enqueue(id)
            await self._sources.launch(id, target)

    async def begin(
        self, id: str, vm_name: str, chains: Sequence[BackupChain], manifest: str
    ) -> DiskServer:
        """Hold and serve a backup for the VM that was expected."""
        async with self._sources.locked(id):
            await self._library.holds.take("restore", id, vm_name, chains)
            return await self._sources.serve(id, vm_name, chains, manifest)

    async def prepare_start(self, id: str) -> Vm:
        """Make the disks ready for the VM's own QEMU, and return its record. Raises VmError."""
        async with self._sources.locked(id):
            await self._stop_copier(id)
            vm = await self._record_copied_disks(id)
            if restoring_disks(vm):
                await self._serve(vm)
            self.controller.enqueue(id)
            return self._inventory.find_vm(id)

    async def _serve(self, vm: Vm) -> DiskServer:
        chains = [disk.restoring for disk in vm.disks if disk.restoring]
        return await self._sources.serve(vm.id, vm.name, chains)

    async def _reconcile(self, id: str) -> float | None:
        try:
            return await self._advance(id)
        finally:
            self._update_gauge()

    def _update_gauge(self) -> None:
        _waiting.values.clear()
        for id in filter(self._is_restoring, self._problems):
            _waiting.set(1, self._inventory.vms[id].name)

    async def _advance(self, id: str) -> float | None:
        async with self._sources.locked(id):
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

    async def _copy(self, id: str) -> bool:
        """Take a step, and return whether the next is due at once."""
        vm = await self._record_copied_disks(id)
        if not (disks := restoring_disks(vm)):
            return False
        server = await self._serve(vm)
        if (guest := self._power.guests.get(id)) is not None:
            step = await self._copy_under_guest(id, guest, disks[0], server)
        elif self._power.is_launching(id) or self._tasks.busy(id):
            return False
        elif vm.on_node_loss == "restart":
            # Another node may take its disks despite their locks; only a guest's QEMU is fenced.
            self._problems[id] = "a VM that fails over is copied only while it runs; start it"
            return False
        else:
            step = await self._copy_while_stopped(vm, disks[0])
        if has_advanced := step.position_bytes > self._positions.get(id, 0):
            self._positions[id] = step.position_bytes
        assert disks[0].restoring is not None
        if server.problem and (step.error or step.is_new):
            raise server.error(disks[0].restoring.target, server.problem)
        if step.error:
            raise VmError(f"cannot copy disk {disks[0].name} of {vm.name}", why=step.error)
        if has_advanced:
            self._problems.pop(id, None)
        return step.is_driven

    def _sparse_copy(self, id: str, disk: Disk) -> SparseCopy:
        if (copy := self._sparse_copies.get(id)) is None or copy.disk.file != disk.file:
            copy = self._sparse_copies[id] = SparseCopy(self._directory(id), disk)
        return copy

    async def _copy_under_guest(
        self, id: str, guest: Guest, disk: Disk, server: DiskServer
    ) -> Step:
        if guest.state == "starting":
            return Step()
        if not server.problem:
            await _resume_after_read_error(guest)
        step = await disk_stream.advance(guest, disk, self._sparse_copy(id, disk))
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
            return await disk_stream.advance(monitor, disk, self._sparse_copy(vm.id, disk))

    async def _stop_copier(self, id: str) -> None:
        self._copiers.pop(id, None)
        if id not in self._without_copier:
            await self._copier(id).stop()
            self._without_copier.add(id)

    async def _record_copied_disks(self, id: str) -> Vm:
        vm = self._inventory.find_vm(id)
        for disk in restoring_disks(vm):
            if not await disk_stream.is_copied(self._pools, disk):
                continue
            if (guest := self._power.guests.get(id)) is not None:
                await disk_stream.clean_up(guest, disk)
                await guest.refresh_disks()
                await _resume_after_read_error(guest)
            # Before the record lets other tasks open the disks.
            await self._stop_copier(id)
            await self._fence.confirm_owner(id)
            self._positions.pop(id, None)
            vm = await self._inventory.modify(id, partial(_with_disk_copied, disk.id))
            log.info("live restore has copied disk %s", disk.name, extra={"vm": vm.name})
        return vm

    async def _end(self, id: str) -> None:
        await self._stop_copier(id)
        await self._sources.release(id)
        self._without_copier.discard(id)
        self._sparse_copies.pop(id, None)
        self._positions.pop(id, None)
        self._problems.pop(id, None)


async def _resume_after_read_error(guest: Guest) -> None:
    """Resume a guest that QEMU has paused for an error other than a full pool."""
    if guest.state != "paused" or guest.full_disk is not None or guest.freeze_reason:
        return
    if (await guest.execute("query-status"))["status"] == "io-error":
        await guest.resume()


def _with_disk_copied(disk_id: str, vm: Vm) -> Vm:
    disks = (
        one.model_copy(update={"restoring": None}) if one.id == disk_id else one for one in vm.disks
    )
    return vm.model_copy(update={"disks": tuple(disks)})
