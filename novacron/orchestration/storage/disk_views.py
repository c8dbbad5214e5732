"""Reads a VM for a backup or a site's round without a snapshot, which would take whole disks.

A running VM is read through bounded views, and a stopped one directly. Either way, whatever starts
the VM or changes its disks ends the reading first, and the reader begins again.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

import trio

from novacron.orchestration.frame.containment import contained
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import Use
from novacron.orchestration.host.claims import VIEW_MARKER, View
from novacron.orchestration.storage.capture import Capture
from novacron.orchestration.storage.temporary_snapshots import (
    Preparation,
    ReleaseSnapshot,
    TemporarySnapshots,
)
from novacron.pacing import clock, stalls
from novacron.tasks.queue import TaskContext
from novacron.vm.devices import state_files
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmConflictError, VmError, VmUnresponsiveError
from novacron.vm.live import bounded_views
from novacron.vm.live.bounded_views import BoundedView
from novacron.vm.live.scratch import Reader
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.drivers import driver_for

EXIT_SECONDS: Final = 2.0
"""How long after closing its connections a QEMU that exits may still seem to run."""


class ViewEndedError(VmConflictError):
    """The VM was started, stopped or changed while it was read."""


@dataclass
class _Reading:
    claim: View = field(default_factory=View)
    guest: Guest | None = None
    capture: Capture | None = None
    views: dict[str, BoundedView] = field(default_factory=dict)


class DiskViews:
    def __init__(self, host: Host, snapshots: TemporarySnapshots, reader: Reader) -> None:
        self._reader = reader
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._claims = host.power.claims
        self._snapshots = snapshots
        self._turns: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()

    async def suit(self, vm: Vm) -> bool:
        """Return whether a snapshot of *vm* would take a whole disk, and its QEMU can do without."""
        pools = self._pools.configured()
        used = (pools[disk.pool] for disk in writable_disks(vm) if disk.pool in pools)
        if all(pool.capabilities.thin_overlays for pool in used):
            return False
        with contextlib.suppress(VmUnresponsiveError):  # It is starting or exiting.
            if guest := self._power.state(vm.id).guest:
                return await bounded_views.is_supported(guest)
        return True

    @contextlib.asynccontextmanager
    async def turn(self, id: str) -> AsyncIterator[None]:
        """Enclose a round, or all attempts of a backup, for which background work then waits."""
        lock = self._turns.setdefault(id, trio.Lock())
        async with lock:
            with self._claims.viewing(id) if self._reader == "backup" else contextlib.nullcontext():
                yield

    @contextlib.asynccontextmanager
    async def opened(
        self, vm: Vm, name: str, caller: str, bitmap: str, prepare: Preparation
    ) -> AsyncIterator[tuple[Capture, Mapping[str, BoundedView]]]:
        """Like ``TemporarySnapshots.create``; also yields a running VM's views, by disk id.

        Raises ViewEndedError, for which it cancels the block.
        """
        reading = _Reading()
        try:
            with reading.claim.scope:
                step = partial(
                    self._open, reading, ReleaseSnapshot(id=vm.id, name=name), bitmap, prepare
                )
                await self._snapshots.hold(vm, name, caller, step)
                assert reading.capture is not None
                yield reading.capture, reading.views
        except VmError:
            if await self._explain_failure(reading):
                raise self._ended_error(vm, "its QEMU exited") from None
            raise
        finally:
            with trio.CancelScope(shield=True), contained("end a view of the disks", vm.name):
                await self._claims.close_view(vm.id, reading.claim)
        if reading.claim.scope.cancelled_caught:
            raise self._ended_error(vm, f"{reading.claim.ended_by} needed its disks")

    async def _explain_failure(self, reading: _Reading) -> bool:
        """Return whether QEMU has exited. Raises VmCapacityError if a scratch file is full."""
        if (guest := reading.guest) is None:
            return False
        with contextlib.suppress(VmUnresponsiveError):
            for view in reading.views.values():
                await view.check_scratch(self._pools)
        with stalls.move_on_after(EXIT_SECONDS):
            await guest.settled.wait()
        return guest.settled.is_set()

    async def _open(
        self,
        reading: _Reading,
        undo: ReleaseSnapshot,
        bitmap: str,
        prepare: Preparation,
        task: TaskContext,
    ) -> Capture:
        id = undo.id
        if self._reader == "backup":
            await self._claims.displace(Use.VIEW, id, task)
        self._claims.open_view(id, reading.claim)
        # A later start ends the view, but one that has begun already would not.
        await self._power.wait_launched(id)
        guest = reading.guest = await self._snapshots.overlays.reconciled_guest(id)
        vm = self._inventory.get(id)
        await prepare(vm, guest)
        if guest is None:
            await self._add_bitmaps(vm, bitmap, None)
            reading.capture = Capture(vm, await state_files.read_all(self._pools, vm, {}))
            return reading.capture
        await task.record_undo(undo)  # A node that is killed may leave the guest paused.
        await trio.Path(guest.directory / VIEW_MARKER).touch()
        views = await bounded_views.prepare(self._pools, guest, self._reader, writable_disks(vm))
        freezes = vm.freeze_backups if self._reader == "backup" else vm.freeze_sites
        async with guest.frozen(is_wanted=freezes) as freeze:
            async with bounded_views.one_instant(guest, views):
                # First, so that no write after the instant is missed.
                await self._add_bitmaps(vm, bitmap, guest)
                for view in views:
                    await bounded_views.begin(view)
            taken_at = clock.wall()
            state = await state_files.read_all(self._pools, vm, {})
        await guest.refresh_disks()
        reading.views = {view.disk.id: view for view in views}
        reading.capture = Capture(vm, state, freeze.has_held, taken_at, freeze.notes())
        return reading.capture

    async def _add_bitmaps(self, vm: Vm, bitmap: str, guest: Guest | None) -> None:
        for disk in writable_disks(vm):
            driver = driver_for(self._pools, disk.pool)
            if guest is None:
                await driver.prepare(disk.file)
            await driver.add_bitmap(disk.file, bitmap, guest)

    def _ended_error(self, vm: Vm, why: str) -> ViewEndedError:
        return ViewEndedError(
            f"the {self._reader} of {vm.name} was interrupted",
            why=why,
            remedy="try again, and neither start nor stop the VM nor change its disks meanwhile",
        )
