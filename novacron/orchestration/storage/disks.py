"""Adding, resizing and removing VM disks, also while the VM runs."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Annotated, Unpack

import trio

from novacron.files.stored import OMITTED_IF_EMPTY, new_id
from novacron.orchestration.host import Host, device_limits
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.costs import (
    FULL_SIZE,
    CostlyTask,
    cost_of_bytes,
    cost_of_disks,
    disks_of,
)
from novacron.orchestration.host.promises import Change
from novacron.orchestration.host.unfinished_disks import check_may_run
from novacron.orchestration.storage.requests import AddDisk, LimitDisk, RemoveDisk, ResizeDisk
from novacron.orchestration.storage.restores import VmRestores
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.protection import check_unprotected
from novacron.orchestration.vms.trash.entries import (
    TrashEntry,
    displaced_disk,
    trash_entries_of_vm,
    with_snapshot_added,
    without_snapshot,
)
from novacron.orchestration.vms.trash.store import TrashStore, log_new_trash_entry
from novacron.parsing.project_names import short_name
from novacron.parsing.text import format_size
from novacron.tasks import conditions
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.references import find
from novacron.tasks.rollback import Trashed
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices.drive import keepable_serial
from novacron.vm.devices.pci import free_disk_slot
from novacron.vm.devices.registry import drive_of, writable_disks
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError, VmUnresponsiveError
from novacron.vm.live import disk_setup, hot_plug
from novacron.vm.qemu.guest import Guest
from novacron.vm.settings import DiskBus
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import allocation, volumes
from novacron.vm.storage.drivers import driver_for, trash_of

if TYPE_CHECKING:
    from novacron import responses

MAX_NAME_LENGTH = 20
"""The limit of a virtio serial number, which is how the guest sees the disk's name."""


class AddDiskTask(CostlyTask):
    KIND = "vm.disk.add"
    TRAITS = Traits(
        title="Adding a disk to {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes="disk"),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=False,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    name: str
    pool: str
    size: int
    """In bytes."""
    bus: DiskBus = "virtio"
    managed_by: Annotated[str | None, OMITTED_IF_EMPTY] = None
    by_member: Annotated[bool, OMITTED_IF_EMPTY] = False

    def cost(self, host: Host) -> str:
        size_bytes = allocation.allocated_bytes(host.pools, self.pool, self.size)
        return cost_of_bytes({self.pool: size_bytes}, f"the disk takes {{}}, {FULL_SIZE}")


class ResizeDiskTask(CostlyTask):
    KIND = "vm.disk.resize"
    TRAITS = Traits(
        title="Growing a disk of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    disk: str
    size: int = 0
    """The new size in bytes; 0: see *grow_bytes*."""
    grow_bytes: int = 0

    def cost(self, host: Host) -> str:
        growth = {
            disk.pool: allocation.growth_bytes(
                host.pools, disk, self.size or disk.size_bytes + self.grow_bytes
            )
            for disk in disks_of(host, self.id, self.disk)
        }
        return cost_of_bytes(growth, "the larger disk takes another {} at once")


class RemoveDiskTask(CostlyTask):
    KIND = "vm.disk.remove"
    TRAITS = Traits(
        title="Removing a disk from {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="not given up",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    disk: str

    def cost(self, host: Host) -> str:
        text = "the disk keeps {} until it is purged from the trash"
        return cost_of_disks(host.pools, disks_of(host, self.id, self.disk), text)


class LimitDiskTask(TaskArguments):
    KIND = "vm.disk.limit"
    TRAITS = Traits(
        title="Limiting a disk of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=False,
            displaces_view=False,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    disk: str
    limits: dict[str, int]
    by_member: Annotated[bool, OMITTED_IF_EMPTY] = False


class UndoAddDisk(UndoStep):
    KIND = "remove_disk"
    id: VmId
    disk: Disk


class UndoUnplug(UndoStep):
    KIND = "plug_disk"
    id: VmId
    disk: str


class Disks:
    def __init__(
        self, host: Host, overlays: Overlays, restores: VmRestores, trash_store: TrashStore
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._admission = host.admission
        self._tasks = host.tasks
        self._power = host.power
        self._overlays = overlays
        self._restores = restores
        self._trash = trash_store
        host.tasks.register(AddDiskTask, self._run_add_disk_task)
        host.tasks.register(ResizeDiskTask, self._run_resize_disk_task)
        host.tasks.register(RemoveDiskTask, self._run_remove_disk_task)
        host.tasks.register(LimitDiskTask, self._run_limit_disk_task)
        host.tasks.register_undo(UndoAddDisk, self._undo_add_disk)
        host.tasks.register_undo(UndoUnplug, self._replug_disk)

    async def add(self, request: AddDisk, caller: str, *, by_member: bool = False) -> Task:
        """Queue a task that adds an empty disk, hot-plugged if the VM runs. Raises VmError."""
        vm = self._inventory.get(request.vm)
        arguments = self._add_arguments(vm, request, by_member)
        await self._build_disk_record(vm, arguments)
        return await self._enqueue_disk_task(arguments, vm, caller)

    def plan_add(self, request: AddDisk, *, by_member: bool) -> Change:
        vm = self._inventory.get(request.vm)
        arguments = self._add_arguments(vm, request, by_member)

        async def check() -> None:
            self._check_attachable(vm, await self._build_disk_record(vm, arguments))

        return Change(edited=[_with_disk_added(vm, _new_disk(vm, arguments))], check=check)

    def _add_arguments(self, vm: Vm, request: AddDisk, by_member: bool) -> AddDiskTask:
        size = volumes.round_disk_size(request.size_bytes, f"create the disk {request.name}")
        pool = self._pools.get(request.pool or vm.pool)
        disks = writable_disks(vm)
        bus = request.bus or (disks[0].bus if disks else "virtio")
        return AddDiskTask(
            id=vm.id,
            name=request.name,
            pool=pool.name,
            size=size,
            bus=bus,
            managed_by=request.managed_by,
            by_member=by_member,
        )

    async def _build_disk_record(self, vm: Vm, arguments: AddDiskTask) -> Disk:
        disk = _new_disk(vm, arguments)
        pool = self._pools.get(arguments.pool)
        taken = allocation.allocated_bytes(self._pools, pool.name, arguments.size)
        what = f"the disk {arguments.name}"
        size_bytes = taken or volumes.EMPTY_VOLUME_BYTES
        await self._pools.require_space(pool, size_bytes, what, staged=not taken)
        after = _with_disk_added(vm, disk).with_manager(arguments.managed_by, disk.id)
        await self._admission.admit(after, Purpose.EDIT, before=vm)
        return disk

    async def _run_add_disk_task(self, context: TaskContext, arguments: AddDiskTask) -> None:
        vm = self._inventory.get(arguments.id)
        disk = await self._build_disk_record(vm, arguments)
        guest = await self._guest_for(vm, disk)
        async with self._admission.claiming(_with_disk_added(vm, disk), Purpose.EDIT):
            await context.record_undo(UndoAddDisk(id=vm.id, disk=disk))
            await driver_for(self._pools, disk.pool).create(disk.file, disk.size_bytes)
            await self._attach_disk_to_vm(
                context,
                vm,
                guest,
                disk,
                lambda now: _with_disk_added(now, disk).with_manager(arguments.managed_by, disk.id),
            )

    async def check_reattach(self, entry: TrashEntry, name: str | None) -> Disk:
        """Check that a trashed disk can be reattached to its VM, and return the disk record."""
        assert entry.vm is not None
        disk = _returning_disk(entry, name)
        await self._admission.admit(_with_disk_added(entry.vm, disk), Purpose.EDIT, before=entry.vm)
        return disk

    def plan_reattach(self, entry: TrashEntry, name: str | None) -> Change:
        vm, disk = entry.vm, _returning_disk(entry, name)
        assert vm is not None

        async def check() -> None:
            self._check_attachable(vm, await self.check_reattach(entry, name))

        return Change(edited=[_with_disk_added(without_snapshot(vm, entry.id), disk)], check=check)

    def _check_attachable(self, vm: Vm, disk: Disk) -> None:
        if self._power.state(vm.id).has_qemu:
            _check_hot_pluggable(vm, disk, "add", ", or add a disk with --bus virtio or scsi")

    async def reattach(self, context: TaskContext, entry: TrashEntry, name: str | None) -> None:
        """Reattach a trashed disk to its VM and commit the task."""
        assert entry.vm is not None
        disk = await self.check_reattach(entry, name)
        guest = await self._guest_for(entry.vm, disk)
        async with self._admission.claiming(_with_disk_added(entry.vm, disk), Purpose.EDIT):
            await context.record_undo(UndoAddDisk(id=entry.vm.id, disk=disk))
            await self._attach_disk_to_vm(
                context,
                entry.vm,
                guest,
                disk,
                lambda now: _with_disk_added(without_snapshot(now, entry.id), disk),
            )

    async def _guest_for(self, vm: Vm, disk: Disk) -> Guest | None:
        """Return the guest to hot-plug *disk* into, or None if the VM is not running."""
        guest = await self._overlays.reconciled_guest(vm.id)
        if guest is not None:
            self._check_attachable(vm, disk)
            running = await self._hypervisor.hardware(vm)
            if disk.pool not in {vm.pool, *(one.pool for one in writable_disks(running))}:
                await disk_setup.allow_pool(self._pools, guest, disk.pool)
        return guest

    async def _attach_disk_to_vm(
        self,
        context: TaskContext,
        vm: Vm,
        guest: Guest | None,
        disk: Disk,
        change: Callable[[Vm], Vm],
    ) -> None:
        if guest is not None:
            await self._hypervisor.grant_volume_access(disk.pool, disk.file)
        await trio.lowlevel.checkpoint()
        # Too late to cancel: once the guest has the disk, it may refuse to release it.
        with trio.CancelScope(shield=True):
            if guest is not None:
                await hot_plug.plug(self._hypervisor, guest, vm, disk)
            await self._save_disk_change(context, vm, disk, change)

    async def _undo_add_disk(self, undo: UndoAddDisk) -> Trashed:
        disk = undo.disk
        vm = self._inventory.vms.get(undo.id)
        if vm is None or any(one.id == disk.id for one in vm.disks):
            return None
        await self._trash.require_pools([disk.pool])
        guest = await self._overlays.reconciled_guest(vm.id)
        # QEMU identifies a device by disk name, which a newer disk may have reused.
        if guest is not None and all(one.name != disk.name for one in vm.disks):
            await hot_plug.unplug(self._hypervisor, guest, vm, disk)
        named = {one.file for one in vm.disks}
        named |= {file for snapshot in vm.snapshots for file in snapshot.disks.values()}
        if disk.file in named:
            return None
        if await self._trash.any_written([disk]):
            entry = displaced_disk(vm, disk, new_id(), self._trash.new_marker("rollback"))
            vm = await self._inventory.modify(vm.id, lambda now: with_snapshot_added(now, entry))
            trashed = trash_entries_of_vm(vm)[-1]
            log_new_trash_entry(trashed)
            return [trashed.summary()]
        await driver_for(self._pools, disk.pool).delete(disk.file)
        return None

    async def resize(self, request: ResizeDisk, caller: str) -> Task:
        """Queue a task that enlarges a disk, but not its file system. Raises VmInvalidError."""
        vm, disk = self._find_disk(request)
        arguments = self._resize_arguments(vm, disk, request)
        await self._check_resize(vm, disk, _new_size(vm, disk, arguments))
        return await self._enqueue_disk_task(arguments, vm, caller)

    def plan_resize(self, request: ResizeDisk) -> Change:
        vm, disk = self._find_disk(request)
        size_bytes = _new_size(vm, disk, self._resize_arguments(vm, disk, request))

        async def check() -> None:
            await self._check_resize(vm, disk, size_bytes)
            check_may_run(ResizeDiskTask, vm)

        larger = disk.model_copy(update={"size_bytes": size_bytes})
        return Change(edited=[with_disk(larger, vm)], check=check)

    def _resize_arguments(self, vm: Vm, disk: Disk, request: ResizeDisk) -> ResizeDiskTask:
        if (request.size_bytes is None) == (request.grow_bytes is None):
            raise VmInvalidError(
                f"cannot resize the disk {disk.name} of {vm.name}",
                why="the request needs exactly one of size_bytes and grow_bytes",
            )
        return ResizeDiskTask(
            id=vm.id, disk=disk.id, size=request.size_bytes or 0, grow_bytes=request.grow_bytes or 0
        )

    async def _check_resize(self, vm: Vm, disk: Disk, size_bytes: int) -> None:
        larger = disk.model_copy(update={"size_bytes": size_bytes})
        await self._admission.projects.check(with_disk(larger, vm), f"cannot change {vm.name}")
        if growth := allocation.growth_bytes(self._pools, disk, larger.size_bytes):
            what = f"a larger disk {disk.name}"
            await self._pools.require_space(self._pools.get(disk.pool), growth, what, staged=False)

    async def _run_resize_disk_task(self, context: TaskContext, arguments: ResizeDiskTask) -> None:
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm = self._inventory.get(arguments.id)
        disk = find_disk_by_id(vm, arguments.disk)
        size = _new_size(vm, disk, arguments)
        driver = driver_for(self._pools, disk.pool)
        # An interrupted resize leaves the volume larger than its record.
        size = max(size, (await driver.info(disk.file)).size_bytes)
        larger = disk.model_copy(update={"size_bytes": size})
        async with self._admission.claiming(with_disk(larger, vm), Purpose.EDIT):
            # A resize cannot be undone, so it is recorded whatever happens.
            with self._tasks.shielded():
                if guest is not None:
                    try:
                        await driver.resize(disk.file, size, guest)
                    except VmUnresponsiveError:
                        if (guest := await self._overlays.reconciled_guest(vm.id)) is not None:
                            raise
                if guest is None:
                    await driver.resize(disk.file, size)
                await self._save_disk_change(
                    context, vm, larger, partial(with_disk, larger), size_bytes=size
                )

    async def remove(self, request: RemoveDisk, caller: str) -> Task:
        """Queue a task that trashes a disk or ejects an ISO. Raises VmConflictError."""
        vm, disk = self._find_disk(request)
        _check_disk_removable(vm, disk)
        return await self._enqueue_disk_task(RemoveDiskTask(id=vm.id, disk=disk.id), vm, caller)

    async def plan_remove(self, request: RemoveDisk) -> Change:
        vm, disk = self._find_disk(request)

        async def check() -> None:
            _check_disk_removable(vm, disk)
            check_may_run(RemoveDiskTask, vm)
            if self._power.state(vm.id).has_qemu and disk in writable_disks(vm):
                _check_hot_pluggable(vm, disk, "remove")

        change = Change(edited=[_without_disk(vm, disk)], removal="trashes", check=check)
        if disk not in writable_disks(vm):
            return change
        if disk.pool in self._pools.given_up:
            return change._replace(removal="destroys")
        if self._pools.absence_error([disk.pool]) or await self._has_data(disk):
            return change
        note = f"disk {disk.name} was never written, so the trash does not keep it"
        if self._power.state(vm.id).has_qemu:
            # The guest may write until it has released the disk, and QEMU caches the first write.
            note = f"disk {disk.name} seems never to have been written; if so, the trash does not keep it"
            return change._replace(notes=[note])
        return change._replace(removal="destroys", notes=[note])

    async def _has_data(self, disk: Disk) -> bool:
        overlay = await trash_of(self._pools.get(disk.pool)).read_overlay(disk.file)
        return overlay is not None and bool(overlay.written or overlay.backing_overlay)

    async def _run_remove_disk_task(self, context: TaskContext, arguments: RemoveDiskTask) -> None:
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm = self._inventory.get(arguments.id)
        disk = find_disk_by_id(vm, arguments.disk)
        _check_disk_removable(vm, disk)
        writable = disk in writable_disks(vm)
        if writable:
            await self._trash.require_pools([disk.pool])
        if guest is not None:
            if writable:
                _check_hot_pluggable(vm, disk, "remove")
                await context.record_undo(UndoUnplug(id=vm.id, disk=disk.id))
            context.progress("waiting for the guest to release the disk")
            await hot_plug.unplug(self._hypervisor, guest, vm, disk)
        with trio.CancelScope(shield=True):
            entry = None
            if writable and disk.pool not in self._pools.given_up:
                if await self._has_data(disk):
                    entry = displaced_disk(
                        vm, disk, new_id(), self._trash.new_marker("disk-remove")
                    )
                else:
                    await self._restores.clean_up_later(vm, [(disk.pool, disk.file)])

            def without_removed_disk(now: Vm) -> Vm:
                """Return the VM with the disk detached and recorded as a trash entry."""
                return with_snapshot_added(_without_disk(now, disk), entry)

            trashed = trash_entries_of_vm(without_removed_disk(vm))[-1:] if entry else []
            await self._save_disk_change(
                context, vm, disk, without_removed_disk, trash=[one.summary() for one in trashed]
            )
            for one in trashed:
                log_new_trash_entry(one)

    async def _replug_disk(self, undo: UndoUnplug) -> None:
        vm = self._inventory.vms.get(undo.id)
        disk = next((one for one in vm.disks if one.id == undo.disk), None) if vm else None
        if vm is None or disk is None:
            return
        if (guest := await self._overlays.reconciled_guest(vm.id)) is not None:
            await hot_plug.plug(self._hypervisor, guest, vm, disk)

    async def limit(self, request: LimitDisk, caller: str, *, by_member: bool = False) -> Task:
        """Queue a task that changes a disk's limits, at once if the VM runs."""
        vm, arguments = self._checked_limit(request, by_member)
        return await self._enqueue_disk_task(arguments, vm, caller)

    def plan_limit(self, request: LimitDisk, *, by_member: bool) -> Change:
        vm, arguments = self._checked_limit(request, by_member)
        return Change(edited=[with_disk(_limited_disk(vm, arguments), vm)])

    def _checked_limit(self, request: LimitDisk, by_member: bool) -> tuple[Vm, LimitDiskTask]:
        vm, disk = self._find_disk(request)
        check_writable(vm, disk, "limit")
        limits = request.model_dump(exclude={"vm", "disk"}, exclude_none=True)
        arguments = LimitDiskTask(id=vm.id, disk=disk.id, limits=limits, by_member=by_member)
        self._admission.releases.check_change(vm, with_disk(_limited_disk(vm, arguments), vm))
        return vm, arguments

    async def _run_limit_disk_task(self, context: TaskContext, arguments: LimitDiskTask) -> None:
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm = self._inventory.get(arguments.id)
        disk = _limited_disk(vm, arguments)
        imposed = () if arguments.by_member else arguments.limits

        def with_limited_disk(now: Vm) -> Vm:
            return device_limits.forgetting_removed(with_disk(disk, now), imposed)

        note = device_limits.note_on_remaining(disk, arguments.limits)
        more: responses.DiskChange = {"warning": note} if note else {}
        with trio.CancelScope(shield=True):
            if guest is not None:
                await disk_setup.set_limits(guest, disk)
            await self._save_disk_change(context, vm, disk, with_limited_disk, **more)

    def _find_disk(self, request: ResizeDisk | RemoveDisk | LimitDisk) -> tuple[Vm, Disk]:
        vm = self._inventory.get(request.vm)
        return vm, find_disk(vm, request.disk)

    async def _enqueue_disk_task(self, arguments: TaskArguments, vm: Vm, caller: str) -> Task:
        return await self._tasks.enqueue(
            arguments, vm.name, caller=caller, holds=[vm.id], resumes=True
        )

    async def _save_disk_change(
        self,
        context: TaskContext,
        vm: Vm,
        disk: Disk,
        change: Callable[[Vm], Vm],
        **more: Unpack[responses.DiskChange],
    ) -> None:
        result: responses.DiskResult = {"id": vm.id, "name": vm.name, "disk": disk.name, **more}
        fence = self._overlays.fence
        if (risks := fence.risks_of(change(vm))) and not fence.risks_of(vm):
            result["warning"] = risks[0]
        async with context.committing(result) as commit:
            await self._inventory.modify(vm.id, change, commit)


def find_disk(vm: Vm, reference: str) -> Disk:
    return find(
        reference,
        {disk.id: disk for disk in vm.disks},
        lambda one: one.name,
        f"disk of {vm.name} called",
        f"novacron vm show {vm.name}",
    )


def with_disk(disk: Disk, vm: Vm) -> Vm:
    """Return *vm* with *disk* in place of the disk with the same id."""
    return vm.model_copy(
        update={"disks": tuple(disk if one.id == disk.id else one for one in vm.disks)}
    )


def _new_disk(vm: Vm, arguments: AddDiskTask) -> Disk:
    _check_new_disk_name(vm, arguments.name)
    disk = Disk(
        name=arguments.name,
        pool=arguments.pool,
        file=volumes.new_name(vm.id, arguments.name),
        size_bytes=arguments.size,
        slot=free_disk_slot(vm),
        bus=arguments.bus,
    )
    if not arguments.by_member:
        return disk
    return device_limits.added_by_member(disk, vm, f"cannot add a disk to {vm.name}")


def _returning_disk(entry: TrashEntry, name: str | None) -> Disk:
    assert entry.vm is not None
    [old] = entry.disks
    # The same field names a restored VM, and so has been given a project.
    name = name and short_name(name)
    _check_new_disk_name(entry.vm, name or old.name)
    # A restore may have brought back an earlier state of the disk under its old id.
    changes = {"id": entry.id, "name": name or old.name, "slot": free_disk_slot(entry.vm)}
    changes["build"] = ""
    # It may return beside the disk that has replaced it.
    changes["serial"] = keepable_serial(old.serial, entry.vm.disks)
    return device_limits.returning(old, entry.vm).model_copy(update=changes)


def _limited_disk(vm: Vm, arguments: LimitDiskTask) -> Disk:
    disk = find_disk_by_id(vm, arguments.disk)
    what = f"cannot change the limits of disk {disk.name} of {vm.name}"
    return device_limits.with_limits(disk, arguments.limits, what, by_member=arguments.by_member)


def check_writable(vm: Vm, disk: Disk, verb: str) -> None:
    if disk not in writable_disks(vm):
        raise VmInvalidError(
            f"cannot {verb} {disk.name} of {vm.name}",
            why="the drive holds an ISO",
            remedy=f"choose a disk: novacron vm show {vm.name}",
        )


def _with_disk_added(vm: Vm, disk: Disk) -> Vm:
    return vm.model_copy(update={"disks": (*vm.disks, disk)})


def _without_disk(vm: Vm, disk: Disk) -> Vm:
    return vm.model_copy(update={"disks": tuple(one for one in vm.disks if one.id != disk.id)})


def check_disk_name(name: str) -> None:
    if not re.fullmatch(rf"[A-Za-z0-9][A-Za-z0-9-]{{0,{MAX_NAME_LENGTH - 1}}}", name):
        raise VmInvalidError(
            f"invalid disk name {name}",
            why=f"the guest sees the name as a serial number of up to {MAX_NAME_LENGTH} characters",
            remedy="use letters, digits and -",
        )


def _check_new_disk_name(vm: Vm, name: str) -> None:
    check_disk_name(name)
    if any(disk.name.lower() == name.lower() for disk in vm.disks):
        conditions.check_absent("disk", exists=True)
        raise VmConflictError(
            f"{vm.name} already has a disk named {name}", remedy="choose another name"
        )
    for disk in vm.disks:
        if disk.serial[:MAX_NAME_LENGTH] == name:
            raise VmConflictError(
                f"cannot name a disk of {vm.name} {name}",
                why=f"that would be its serial number, which the disk {disk.name} has",
                remedy="choose another name",
            )


def _new_size(vm: Vm, disk: Disk, arguments: ResizeDiskTask) -> int:
    """Return the size in bytes after a resize. Raises VmInvalidError if the disk would not grow."""
    if disk not in writable_disks(vm):
        raise VmInvalidError(
            f"cannot resize {disk.name} of {vm.name}", why="an ISO has a fixed size"
        )
    requested = arguments.size or disk.size_bytes + arguments.grow_bytes
    size = volumes.round_disk_size(requested, f"resize the disk {disk.name}")
    volumes.check_growth(disk.size_bytes, size)
    if size == disk.size_bytes:
        raise VmInvalidError(
            f"disk {disk.name} of {vm.name} is already {format_size(size)}",
            remedy="specify a larger size",
        )
    return size


def _check_hot_pluggable(vm: Vm, disk: Disk, verb: str, alternative: str = "") -> None:
    if not drive_of(disk).hot_pluggable:
        raise VmConflictError(
            f"cannot {verb} the disk {disk.name} while {vm.name} is running",
            why=f"QEMU has no hot plug for {disk.bus.upper()} disks",
            remedy=f"stop {vm.name} first{alternative}",
        )


def _check_disk_removable(vm: Vm, disk: Disk) -> None:
    action = f"remove the disk {disk.name} of {vm.name}"
    if blocker := drive_of(disk).why_not_removable():
        raise VmConflictError(
            f"cannot {action}",
            why=blocker,
            remedy=f"delete the VM if it is not needed: novacron vm delete {vm.name}",
        )
    if disk in writable_disks(vm):
        check_unprotected(vm, action)


def find_disk_by_id(vm: Vm, disk_id: str) -> Disk:
    for disk in vm.disks:
        if disk.id == disk_id:
            return disk
    raise VmNotFoundError(
        f"the disk no longer exists on {vm.name}",
        why="an earlier task removed the disk",
        remedy=f"list the VM's disks: novacron vm show {vm.name}",
        missing="disk",
    )
