"""Changes the ISO in a VM's CD-ROM drive, after fetching it if only another node has it."""

from __future__ import annotations

from functools import partial

import trio

from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.storage.images.fetcher import ImageFetcher
from novacron.orchestration.storage.images.requests import ChangeCdrom
from novacron.orchestration.vms.overlays import Overlays
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices.cdrom import cdrom_disk, with_iso, without_iso
from novacron.vm.devices.registry import cdrom_drives
from novacron.vm.errors import VmNotFoundError
from novacron.vm.live import hot_plug, iso_change
from novacron.vm.spec import Disk, Hardware, Image, Vm


class ChangeCdromTask(TaskArguments):
    KIND = "vm.cdrom.change"
    TRAITS = Traits(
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

    async def _run_change_task(self, context: TaskContext, arguments: ChangeCdromTask) -> None:
        iso = await self._local_iso(context, arguments)
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm = self._inventory.get(arguments.id)
        # QEMU keeps a drive that was removed from the spec.
        hardware = vm if guest is None else await self._hypervisor.hardware(vm)
        drive = _changed_drive(vm, hardware, arguments.drive, iso, may_add=guest is None)
        await self._admission.admit(_with_drive(drive, vm), Purpose.EDIT, before=vm)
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
