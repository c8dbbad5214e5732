"""Changes the ISO in a VM's CD-ROM drive, after fetching it if only another node has it."""

from __future__ import annotations

import contextlib
from functools import partial

import trio

from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.promises import Change
from novacron.orchestration.storage.images.fetcher import ImageFetcher
from novacron.orchestration.storage.images.requests import ChangeCdrom
from novacron.orchestration.vms.overlays import Overlays
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices.cdrom import cdrom_disk, with_iso, without_iso
from novacron.vm.devices.registry import cdrom_drives
from novacron.vm.errors import VmError, VmNotFoundError
from novacron.vm.live import hot_plug, iso_change
from novacron.vm.spec import Disk, Hardware, Image, Vm


class ChangeCdromTask(TaskArguments):
    KIND = "vm.cdrom.change"
    TRAITS = Traits(
        title="Changing an ISO of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="not given up",
            needs_whole_disks=False,
            displaces_view=False,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    drive: str
    iso: str | None
    """A local image's id, or the hash of one to fetch. None ejects."""


class Cdroms:
    def __init__(self, host: Host, overlays: Overlays, fetcher: ImageFetcher) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._admission = host.admission
        self._tasks = host.tasks
        self._power = host.power
        self._overlays = overlays
        self._fetcher = fetcher
        # Idle, because it may wait for the task that receives the image.
        host.tasks.register(ChangeCdromTask, self._run_change_task)

    async def change(self, request: ChangeCdrom, caller: str) -> Task:
        """Queue a task that inserts or ejects an ISO. Raises VmError."""
        vm = self._inventory.get(request.vm)
        iso = request.iso and (await self._fetcher.locate_image(request.iso, "iso", vm.pool))[0]
        arguments = ChangeCdromTask(id=vm.id, drive=request.drive.lower(), iso=iso)
        return await self._tasks.enqueue(
            arguments, vm.name, caller=caller, holds=[vm.id], resumes=True
        )

    def plan_change(self, request: ChangeCdrom) -> Change:
        """Only a dry run looks for an ISO that this node lacks."""
        vm = self._inventory.get(request.vm)

        async def with_iso_found() -> Change:
            iso = (
                await self._fetcher.describe_image(request.iso, "iso", vm.pool)
                if request.iso
                else None
            )
            is_running = self._power.state(vm.id).has_qemu
            drive = await self._admit(vm, request.drive.lower(), iso, is_running=is_running)
            return Change(edited=[_with_drive(drive, vm)])

        if request.iso:
            # Its pool decides whether the VM can still fail over.
            with contextlib.suppress(VmError):
                iso = self._inventory.image(request.iso, ("iso",))
                drive = _changed_drive(vm, vm, request.drive.lower(), iso, may_add=True)
                return Change(edited=[_with_drive(drive, vm)], refine=with_iso_found)
        return Change(refine=with_iso_found)

    async def _admit(self, vm: Vm, name: str, iso: Image | None, *, is_running: bool) -> Disk:
        # QEMU keeps a drive that was removed from the spec.
        hardware = await self._hypervisor.hardware(vm) if is_running else vm
        drive = _changed_drive(vm, hardware, name, iso, may_add=not is_running)
        await self._admission.admit(
            _with_drive(drive, vm), Purpose.EDIT, before=vm, shared_images=[iso] if iso else ()
        )
        return drive

    async def _run_change_task(self, context: TaskContext, arguments: ChangeCdromTask) -> None:
        iso = await self._local_iso(context, arguments)
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm = self._inventory.get(arguments.id)
        drive = await self._admit(vm, arguments.drive, iso, is_running=guest is not None)
        with trio.CancelScope(shield=True):
            if guest is not None and iso is not None:
                await iso_change.insert(self._hypervisor, self._pools, guest, vm, drive)
            elif guest is not None:
                await hot_plug.unplug(self._hypervisor, guest, vm, drive)
            result = {"id": vm.id, "name": vm.name, "drive": drive.name}
            async with context.committing(result) as commit:
                await self._inventory.modify(vm.id, partial(_with_drive, drive), commit)

    async def _local_iso(self, context: TaskContext, arguments: ChangeCdromTask) -> Image | None:
        if arguments.iso is None:
            return None
        pool = self._inventory.get(arguments.id).pool
        reference, source = await self._fetcher.locate_image(arguments.iso, "iso", pool)
        if source is not None:
            await self._fetcher.fetch(source, context.task.caller, context.progress)
        return self._inventory.image(reference, ("iso",))


def _changed_drive(
    vm: Vm, hardware: Hardware, name: str, iso: Image | None, *, may_add: bool
) -> Disk:
    drives = {drive.name.lower(): drive for drive in cdrom_drives(hardware)}
    if name in drives:
        return with_iso(drives[name], iso) if iso else without_iso(drives[name], vm.pool)
    if iso and may_add:
        return cdrom_disk(iso, vm.disks, name)
    raise VmNotFoundError(
        f"{vm.name} has no CD-ROM drive {name}",
        why=f"its drives are {', '.join(drives)}" if drives else "",
        remedy=f"stop {vm.name} first: a running VM cannot get another drive" if iso else "",
        missing="disk",
    )


def _with_drive(drive: Disk, vm: Vm) -> Vm:
    disks = {disk.id: disk for disk in vm.disks} | {drive.id: drive}
    return vm.model_copy(update={"disks": tuple(disks.values())})
