"""A backup's disks in an existing VM: in place of its own, or attached read-only.

One task reads the backup without holding the VM, and a second one holds it only to put them in.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from novacron.files.stored import new_id
from novacron.orchestration.backups.attachments import BackupAttachments
from novacron.orchestration.backups.library import BackupLibrary, within_dry_run
from novacron.orchestration.backups.lineage import Projects
from novacron.orchestration.backups.requests import AttachBackup, ReplaceFromBackup
from novacron.orchestration.backups.restores import run_subtask
from novacron.orchestration.backups.targets import backup_view
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.costs import (
    CostlyTask,
    cost_of_disks,
    disks_of,
)
from novacron.orchestration.host.promises import Change
from novacron.orchestration.storage.restores import VmRestores
from novacron.orchestration.vms.nic_warnings import as_warning
from novacron.orchestration.vms.protection import check_unprotected
from novacron.orchestration.vms.trash.entries import (
    displaced_state,
    with_snapshot_added,
    without_snapshot,
)
from novacron.orchestration.vms.trash.store import TrashStore
from novacron.parsing.project_names import with_project
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.backups.reader import BackupReader, RestoredDisk
from novacron.vm.devices import state_files
from novacron.vm.devices.pci import with_disks_beside_nics
from novacron.vm.devices.registry import optional_devices, validate_devices, writable_disks
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError
from novacron.vm.live import attached_backup
from novacron.vm.spec import Disk, Snapshot, Vm
from novacron.vm.storage import allocation, volumes
from novacron.vm.storage.backup_chains import check_restored

if TYPE_CHECKING:
    from novacron import responses

Step = Callable[[TaskContext, Vm], Awaitable[None]]


class ReplaceTask(CostlyTask):
    KIND = "backup.replace"
    TRAITS = Traits(
        title="Replacing {} with its backup",
        report="plain",
        resource=Resource("vm", id_at="vm", makes=None),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    vm: VmId
    target: str
    source: str
    at: float | None
    usable: Projects = frozenset()

    def cost(self, host: Host) -> str:
        text = (
            "the restore needs twice the full size of the backup's disks for a moment, "
            "and the present disks keep {} until they are purged from the trash"
        )
        return cost_of_disks(host.pools, disks_of(host, self.vm), text)


class AttachTask(ReplaceTask):
    KIND = "backup.attach"
    TRAITS = Traits(
        title="Attaching a backup to {}",
        report="plain",
        resource=Resource("vm", id_at="vm", makes=None),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    disk: str | None

    def cost(self, host: Host) -> str:
        return ""  # It leaves the VM's own disks as they are.


class DetachTask(TaskArguments):
    KIND = "backup.detach"
    TRAITS = Traits(
        title="Detaching a backup from {}",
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
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId


class ApplyTask(TaskArguments):
    KIND = "backup.apply"
    TRAITS = Traits(
        title="Applying restored disks to {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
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
    parent: str  # the task that has downloaded the disks


class PlugTask(ApplyTask):
    KIND = "backup.plug"  # unlike the other, it leaves the VM's own disks alone
    TRAITS = Traits(
        title="Plugging a backup's disks into {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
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


class DiscardRestored(UndoStep):
    KIND = "discard_restored_disks"
    id: VmId
    snapshot: str
    volumes: tuple[tuple[str, str], ...]
    files: tuple[str, ...]


class BackupDisks:
    def __init__(
        self,
        host: Host,
        library: BackupLibrary,
        restores: VmRestores,
        trash: TrashStore,
        attachments: BackupAttachments,
    ) -> None:
        self._attachments = attachments
        self._library = library
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._power = host.power
        self._admission = host.admission
        self._restores = restores
        self._trash = trash
        self._steps: dict[str, Step] = {}
        host.tasks.register(ReplaceTask, self._run_replace)
        host.tasks.register(AttachTask, self._run_attach)
        host.tasks.register(DetachTask, self._run_detach)
        host.tasks.register(ApplyTask, self._run_step)
        host.tasks.register(PlugTask, self._run_step)
        host.tasks.register_undo(DiscardRestored, self._discard)

    async def replace(
        self, request: ReplaceFromBackup, caller: str, usable: Projects = frozenset()
    ) -> Task:
        vm = self._inventory.get(request.vm)
        _check_may_replace(vm)
        return await self._enqueue(ReplaceTask, request, vm, caller, usable)

    def plan_replace(self, request: ReplaceFromBackup, usable: Projects) -> Change:
        """Only a dry run reads the backup, and so knows which disks that lacks."""
        vm = self._inventory.get(request.vm)

        async def with_saved_disks() -> Change:
            _check_may_replace(vm)
            with within_dry_run(request.target):
                reader, _ = await self._open(
                    None, await self._arguments(ReplaceTask, request, vm, usable)
                )
            disks = [
                disk.model_copy(update={"id": new_id(), "image": None})
                for disk in await self._place_disks(vm, reader.manifest.vm)
            ]
            entry = self._hidden_snapshot(vm, disks)
            holding = with_snapshot_added(vm, entry)
            await self._admission.projects.check(holding, f"cannot restore {vm.name}")
            await self._restores.check(holding, entry)
            # A disk that gets the content of its namesake is not lost.
            ids = {disk.name: disk.id for disk in writable_disks(vm)}
            after = _with_writable_disks(
                vm, (one.model_copy(update={"id": ids.get(one.name, one.id)}) for one in disks)
            )
            return self._restores.replacing_content(vm, after)._replace(notes=reader.doubts)

        return self._restores.replacing_content(vm, vm)._replace(refine=with_saved_disks)

    async def attach(
        self, request: AttachBackup, caller: str, usable: Projects = frozenset()
    ) -> Task:
        vm = self._inventory.get(request.vm)
        await attached_backup.check_detached(
            self._power.guest_of(vm), "cannot attach another backup"
        )
        return await self._enqueue(AttachTask, request, vm, caller, usable)

    async def detach(self, id: VmId, caller: str) -> Task:
        vm = self._inventory.get(id)
        return await self._tasks.enqueue(
            DetachTask(id=vm.id), vm.name, caller=caller, holds=[vm.id]
        )

    async def _enqueue(
        self,
        kind: type[ReplaceTask],
        request: ReplaceFromBackup,
        vm: Vm,
        caller: str,
        usable: Projects,
    ) -> Task:
        arguments = await self._arguments(kind, request, vm, usable)
        return await self._tasks.enqueue(arguments, vm.name, caller=caller)

    async def _arguments(
        self, kind: type[ReplaceTask], request: ReplaceFromBackup, vm: Vm, usable: Projects
    ) -> ReplaceTask:
        target = await self._library.find_target(request.target)
        source = request.source or with_project(vm.name)
        resolved = {"vm": vm.id, "target": target.name, "source": source, "usable": usable}
        return kind.model_validate(request.model_dump() | resolved)

    async def _open(
        self, task: TaskContext | None, arguments: ReplaceTask
    ) -> tuple[BackupReader, Vm]:
        reader = await self._library.open_backup(
            task, arguments.target, arguments.source, arguments.at, arguments.usable
        )
        return reader, self._inventory.get(arguments.vm)

    async def _apply(
        self, task: TaskContext, vm: Vm, step: Step, kind: type[ApplyTask] = ApplyTask
    ) -> Mapping[str, Any]:
        """Run *step* with the VM held, and return the result that it commits."""
        arguments = kind(id=vm.id, parent=task.task.id)
        self._steps[arguments.parent] = step
        try:
            task.progress(f"changing the disks of {vm.name}")
            return (await run_subtask(self._tasks, task, arguments, vm.name, vm.id)).result
        finally:
            del self._steps[arguments.parent]

    async def _run_step(self, task: TaskContext, arguments: ApplyTask) -> None:
        if arguments.parent not in self._steps:
            raise VmError("the restore was interrupted", remedy="run it again")
        await self._steps[arguments.parent](task, self._inventory.get(arguments.id))

    async def _place_disks(self, vm: Vm, saved: Vm) -> list[Disk]:
        """Return the *saved* disks in the pools of *vm*. Raises VmError unless they fit it."""
        _check_replaceable(vm, saved)
        pools = {disk.name: disk.pool for disk in writable_disks(vm)}
        placed = [
            disk.model_copy(update={"pool": pools.get(disk.name, vm.pool)})
            for disk in writable_disks(saved)
        ]
        _with_writable_disks(vm, placed)  # Refused before the disks are read, not after.
        what = "the disks of the backup and, until they are merged, an overlay of each"
        await allocation.require_room(self._pools, placed * 2, what)
        return placed

    async def _run_replace(self, task: TaskContext, arguments: ReplaceTask) -> None:
        reader, vm = await self._open(task, arguments)
        pools = {disk.name: disk.pool for disk in await self._place_disks(vm, reader.manifest.vm)}
        async with contextlib.AsyncExitStack() as stack:
            disks = {}
            for disk in writable_disks(reader.manifest.vm):
                pool = self._pools.get(pools[disk.name])
                one = await stack.enter_async_context(reader.restored_disk(self._pools, pool, disk))
                file = volumes.new_name(vm.id, disk.name)
                changes = {"pool": pool.name, "file": file, "size_bytes": one.size_bytes}
                # A new id: it shares no file with the disk's snapshots, replica or image.
                disks[disk.model_copy(update=changes | {"id": new_id(), "image": None})] = one
            swapped = await self._apply(task, vm, partial(self._swap_disks, reader, disks))
        restored = cast("responses.SnapshotRestoreResult", swapped)
        backup = backup_view(arguments.target, reader.backup)
        removed = sorted({disk.name for disk in writable_disks(vm)} - pools.keys())
        notes = [*reader.doubts, *filter(None, [restored.get("warning")])]
        result: responses.BackupReplaceResult = {
            **restored,
            "backup": backup,
            "removed_disks": removed,
        }
        await task.commit(result={**result, **as_warning(notes)})

    def _hidden_snapshot(self, vm: Vm, disks: Iterable[Disk]) -> Snapshot:
        then = _with_writable_disks(vm, disks)
        return displaced_state(then, new_id(), self._trash.new_marker("restore"))

    async def _swap_disks(
        self, reader: BackupReader, disks: Mapping[Disk, RestoredDisk], task: TaskContext, vm: Vm
    ) -> None:
        """Make the disks a hidden snapshot and restore that, which trashes the current ones."""
        _check_replaceable(vm, reader.manifest.vm)
        entry = self._hidden_snapshot(vm, disks)
        entry = entry.model_copy(update={"state_files": state_files.snapshot_copies(vm, entry.id)})
        created = tuple((disk.pool, disk.file) for disk in disks)
        copies = tuple(entry.saved_files())
        await task.record_undo(
            DiscardRestored(id=vm.id, snapshot=entry.id, volumes=created, files=copies)
        )
        for disk, restored in disks.items():
            await restored.publish(disk.file)
        for file in state_files.as_saved(vm, entry.state_files):
            await state_files.write(self._pools, file, reader.state[file.name])
        # The hidden snapshot already counts against the quota.
        async with self._admission.claiming(with_snapshot_added(vm, entry), Purpose.RESTORE):
            vm = await self._inventory.modify(vm.id, lambda now: with_snapshot_added(now, entry))
        await self._restores.run(task, vm, entry)

    async def _discard(self, step: DiscardRestored) -> None:
        if step.id in self._inventory.vms:
            vm = await self._inventory.modify(
                step.id, lambda now: without_snapshot(now, step.snapshot)
            )
            await self._restores.clean_up_later(vm, step.volumes, step.files)

    async def _run_attach(self, task: TaskContext, arguments: AttachTask) -> None:
        reader, vm = await self._open(task, arguments)
        disks = {one.name.lower(): one for one in writable_disks(reader.manifest.vm)}
        name = (arguments.disk or next(iter(disks), "root")).lower()
        if name not in disks:
            raise VmNotFoundError(
                f"the backup of {reader.backup.vm_name} has no disk {name}",
                why=f"its disks: {', '.join(disks) or 'none'}",
                missing="disk",
            )

        async def plug(step: TaskContext, now: Vm) -> None:
            await self._attachments.attach(now, reader.chain(disks[name]))
            await step.commit(result={"name": now.name, "serial": attached_backup.SERIAL})

        plugged = await self._apply(task, vm, plug, PlugTask)
        result: responses.BackupAttachResult = {
            "name": plugged["name"],
            "serial": plugged["serial"],
            "backup": backup_view(arguments.target, reader.backup),
        }
        await task.commit(result=result)

    async def _run_detach(self, task: TaskContext, arguments: DetachTask) -> None:
        task.progress("waiting for the guest to release the disk")
        await self._attachments.detach(arguments.id)
        await task.commit()


def _with_writable_disks(vm: Vm, disks: Iterable[Disk]) -> Vm:
    """Raises VmError if the *disks* do not fit the VM's other devices."""
    others = [disk for disk in vm.disks if disk not in writable_disks(vm)]
    then = vm.model_copy(update={"disks": (*disks, *others), "current": None})
    then = with_disks_beside_nics(then)
    if lacking := [f"net{nic.number()}" for nic in vm.nics if nic not in then.nics]:
        raise VmConflictError(
            f"cannot replace the disks of {vm.name}",
            why="each NIC after the fourth takes the PCI slot of a disk, and too few are left for the backup's disks",
            remedy=f"remove {', '.join(lacking)} with `novacron vm nic remove`, or restore the backup as a new VM with --name",
        )
    validate_devices(then)
    return then


def _check_may_replace(vm: Vm) -> None:
    check_unprotected(vm, f"replace the disks of {vm.name}")
    check_restored(vm, f"cannot replace the disks of {vm.name}")


def _check_replaceable(vm: Vm, saved: Vm) -> None:
    action = f"replace the disks of {vm.name}"
    check_unprotected(vm, action)
    remedy = "restore the backup as a new VM with --name"
    devices = sorted(one.title for one in {*optional_devices(vm)} ^ {*optional_devices(saved)})
    if not devices:
        remedy += f", or give the VM the backup's firmware with `novacron vm firmware {vm.name}`"
    if devices or vm.secure_boot != saved.secure_boot:
        why = f"only one of the VM and the backup has {devices[0] if devices else 'Secure Boot'}"
        raise VmConflictError(f"cannot {action}", why=why, remedy=remedy)
    if vm.firmware != saved.firmware:
        raise VmConflictError(
            f"cannot {action}",
            why=f"the VM has the firmware {vm.firmware}, and the backup {saved.firmware}",
            remedy=remedy,
        )
