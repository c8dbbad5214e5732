"""Clones of a VM as it is now, or as it was at a snapshot.

A clone shares the original's image (if in the same pool) but no volume, so either can be deleted.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Annotated

from pydantic import Field

from novacron.files.stored import OMITTED_IF_EMPTY, new_id
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.costs import (
    CostlyTask,
    cost_of_new_vm,
)
from novacron.orchestration.host.device_limits import remembering_removed
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.hooks import Hooks
from novacron.orchestration.host.relations import renamed
from novacron.orchestration.storage.capture import Capture, capture
from novacron.orchestration.storage.requests import CloneVm
from novacron.orchestration.storage.snapshots import Snapshots, vm_at_snapshot
from novacron.orchestration.vms.blueprint import new_mac
from novacron.orchestration.vms.nic_warnings import as_warning, notes_on_clone
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.provisioner import UndoCreate
from novacron.orchestration.vms.views import summary
from novacron.orchestration.vms.windows_setup import check_clone_takes_password, notes_on_windows
from novacron.parsing.project_names import name_beside
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices import registry, state_files
from novacron.vm.errors import VmNotFoundError
from novacron.vm.settings import FREEZE_SETTINGS, SETTINGS
from novacron.vm.spec import Disk, Nic, SeedPassword, Snapshot, Vm, VmSpec
from novacron.vm.storage import allocation
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.volumes import Volume

if TYPE_CHECKING:
    from novacron import responses


class CreateClone(CostlyTask):
    KIND = "vm.clone"
    TRAITS = Traits(
        title="Creating {} as a clone",
        report="plain",
        resource=Resource("vm", id_at="machine.id", makes="vm"),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("link", "pool"),
        reads=None,
        holds=Holding(
            effect="create",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="yields",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    original: VmId
    machine: Vm
    """The clone as submitted. Only its id and name are used: the original may have changed."""
    start: bool
    snapshot: bool
    snapshot_id: str | None = None
    isolated: Annotated[bool, OMITTED_IF_EMPTY] = False
    password: Annotated[SeedPassword | None, OMITTED_IF_EMPTY] = None
    sources: dict[str, tuple[str, str | None]] = Field(default_factory=dict)
    """Stored by earlier releases instead of the snapshot's id: pairs of disk id and volume."""

    def cost(self, host: Host) -> str:
        text = cost_of_new_vm(host.pools, self.machine)
        if text and host.power.state(self.original).has_qemu and not self.snapshot:
            text += "; a temporary snapshot of the running VM takes as much during the copy"
        return text

    @classmethod
    def audit_facts(cls, task: Task) -> dict[str, str]:
        return {"new_id": task.holds[0]}


class Clones:
    def __init__(self, host: Host, hooks: Hooks, overlays: Overlays, snapshots: Snapshots) -> None:
        self._reservations = Reservations(hooks)
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._admission = host.admission
        self._tasks = host.tasks
        self._hooks = hooks
        self._overlays = overlays
        self._snapshots = snapshots
        host.tasks.register(CreateClone, self._run_clone_task)

    async def clone(self, request: CloneVm, caller: str) -> Task:
        """Queue a task that clones a VM, with a new id, MACs and host name. Raises VmError."""
        original = self._inventory.get(request.vm)
        snapshot = None
        if request.snapshot is not None:
            snapshot = self._snapshots.find(original, request.snapshot)
        name = name_beside(original.name, request.name)
        source = vm_at_snapshot(original, snapshot) if snapshot else original
        clone = clone_record(_isolated(source) if request.isolated else source, name)
        check_clone_takes_password(f"cannot clone {original.name}", clone, request.password)
        await self._admission.projects.check_images(
            clone, original, f"cannot clone {original.name}"
        )
        await self._admission.admit(clone, Purpose.CLONE, runs=request.start)
        if snapshot is None and self._power.state(original.id).has_qemu:
            await self._require_room_for_capture(original, clone)
        arguments = CreateClone(
            original=original.id,
            machine=clone,
            start=request.start,
            snapshot=snapshot is not None,
            snapshot_id=snapshot.id if snapshot else None,
            isolated=request.isolated,
            password=await self._power.passwords.seal(request.password),
        )
        holds = [clone.id, original.id]
        return await self._tasks.enqueue(arguments, clone.name, caller=caller, holds=holds)

    async def _run_clone_task(self, task: TaskContext, arguments: CreateClone) -> None:
        # First, because it completes an interrupted merge, which may change the record.
        shared = self._overlays.shared
        reconcile = partial(self._overlays.reconciled_guest, arguments.original)
        guest = None if arguments.snapshot else await shared.as_owner(arguments.original, reconcile)
        if arguments.snapshot:
            await self._overlays.release_snapshots(arguments.original)
        source = self._inventory.get(arguments.original)
        snapshot = _find_snapshot_to_clone(source, arguments) if arguments.snapshot else None
        if snapshot is not None:
            source = vm_at_snapshot(source, snapshot)
        template = _isolated(source) if arguments.isolated else source
        clone = clone_record(template, arguments.machine.name, arguments.machine.id)
        clone = clone.model_copy(update={"password": arguments.password})
        await self._admission.projects.check_images(clone, source, f"cannot clone {source.name}")
        await self._admission.admit(clone, Purpose.CLONE, runs=arguments.start)
        if guest is not None:
            await self._require_room_for_capture(source, clone)
        clone = await self._reservations.adopt(clone)
        async with self._admission.claiming(clone, Purpose.CLONE):
            await task.record_undo(UndoCreate(id=clone.id), self._inventory.to_record(clone))
            self._inventory.cache(clone)
        if guest is not None:
            step = partial(capture, task, self._pools, self._overlays, source, guest)
            captured = await shared.as_owner(
                source.id, partial(step, freezes=source.freeze_backups)
            )
        else:
            copies = snapshot.state_files if snapshot else {}
            captured = Capture(source, await state_files.read_all(self._pools, source, copies))
        await registry.create_files(self._pools, clone)
        await state_files.write_all(self._pools, clone, captured.state)
        for disk, copy in zip(*map(registry.writable_disks, (source, clone)), strict=True):
            await self._copy_disk(task, disk, copy)
        # The copy changes nothing of the original, so it needs the lease only at its end.
        await shared.confirm_read(source)
        if guest is not None:
            await shared.as_owner(
                source.id, partial(self._overlays.consolidate, source.id, task=task)
            )
        if arguments.start:
            task.progress(f"starting {clone.name}")
            await self._power.start(await self._inventory.update(clone.id, wanted="running"))
        clone = self._inventory.get(clone.id)
        shown = summary(clone, self._power, "", self._hypervisor.accelerator_name)
        taken = (one.note_on_taken_name() for one in self._hooks.site_vms_named(clone.name))
        notes = [*notes_on_clone(template, clone), *notes_on_windows(clone, is_clone=True)]
        warning = as_warning([*captured.notes, *notes, *taken])
        result: responses.NewVmResult = {"vm": shown, "frozen": captured.frozen}
        await task.commit(result=result | warning)

    async def _require_room_for_capture(self, source: Vm, clone: Vm) -> None:
        what = f"{clone.name} and a temporary snapshot of the running {source.name}"
        await allocation.require_room(self._pools, (*source.disks, *clone.disks), what)

    async def _copy_disk(self, task: TaskContext, source: Disk, copy: Disk) -> None:
        image = self._inventory.images.get(source.image) if source.image else None
        volume = Volume(source.pool, source.file)
        report = partial(_report_copy_progress, task, source.name)
        await driver_for(self._pools, copy.pool).copy_disk_from(copy.file, volume, image, report)


def clone_record(vm: Vm, name: str, id: str = "") -> Vm:
    """Return a stopped copy of *vm* with a new identity and no published ports."""
    id = id or new_id()
    drives = (registry.drive_of(disk).spec_for_vm_copy(id, disk.pool) for disk in vm.disks)
    own = {
        "id": id,
        "instance_id": None,
        "uuid": "",
        "protect": False,
        "disks": [one.model_copy(update={"id": new_id(), "build": ""}) for one in drives if one],
        "nics": [_nic_of_clone(nic) for nic in vm.nics],
    }
    spec = renamed(vm, name).model_dump(include=set(VmSpec.model_fields))
    return Vm.model_validate(spec | own).with_new_generation_id()


def _isolated(vm: Vm) -> Vm:
    """Return *vm* such that its clone can neither reach anything nor start by itself."""
    # What a freeze does to a guest, it does to its clone.
    policies = {
        name: one.default
        for name, one in SETTINGS.items()
        if not one.hardware and name not in FREEZE_SETTINGS
    }
    cut_off = {"nics": (), "nic_queues": 0, "firewall": None, "pci_devices": (), "related_ids": {}}
    alone = vm.model_copy(update=policies | cut_off | {"autostart": "never", "restart": "no"})
    return remembering_removed(vm, alone)


def _nic_of_clone(nic: Nic) -> Nic:
    """Return a NIC with the same network and settings, whose addresses are yet to be reserved."""
    unassigned = {"ipv4": None, "ipv6": None, "static": None, "publish": ()}
    return nic.model_copy(update={"id": new_id(), "mac": new_mac(), **unassigned})


def _find_snapshot_to_clone(vm: Vm, arguments: CreateClone) -> Snapshot:
    sources = set(arguments.sources.values())
    for snapshot in vm.snapshots:
        if snapshot.id == arguments.snapshot_id:
            return snapshot
        if sources and sources.issuperset(snapshot.disks.items()):
            return snapshot
    raise VmNotFoundError(
        f"cannot clone {vm.name}",
        why="the snapshot was deleted while the task was queued",
        remedy=f"choose another snapshot: novacron vm snapshots {vm.name}",
        missing="snapshot",
    )


def _report_copy_progress(task: TaskContext, disk_name: str, fraction: float) -> None:
    task.progress(f"copying {disk_name}", round(fraction * 100), 100, "")
