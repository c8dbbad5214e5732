"""Restores a trash folder: as a new VM, or as files at their original paths."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, TypeVar

import trio

from novacron.database.host_records import Remove
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.failover_checks import notes_on_protection
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.relations import renamed
from novacron.orchestration.host.task_plans import as_notes, losses_to_restored
from novacron.orchestration.nodes.vm_history.returns import with_origin
from novacron.orchestration.storage.restores import VmRestores, vm_at_snapshot
from novacron.orchestration.storage.returning_vms import (
    ReturningVm,
    as_copy,
    with_new_macs,
    without_ports,
    without_taken,
)
from novacron.orchestration.vms.nic_warnings import notes_on_import, notes_on_macs
from novacron.orchestration.vms.trash.entries import Folder, TrashEntry, without_snapshot
from novacron.orchestration.vms.trash.salvage import PLACEHOLDER_MAC
from novacron.orchestration.vms.trash.store import FOLDER_RECORD, TrashStore
from novacron.parsing.project_names import project_of, with_suffix
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import UndoStep
from novacron.units import VmId
from novacron.vm.devices import registry, state_files
from novacron.vm.devices.firmware import firmware_of, with_firmware
from novacron.vm.errors import ProjectRuleError, VmConflictError
from novacron.vm.settings import UUID_PATTERN
from novacron.vm.spec import Hardware, Snapshot, Vm
from novacron.vm.storage import trash, volumes
from novacron.vm.storage.drivers import trash_of
from novacron.vm.versions import IDENTITY_SPEC_VERSION, required_version

if TYPE_CHECKING:
    from novacron import responses

AnyHardware = TypeVar("AnyHardware", bound=Hardware)


class UndoRevival(UndoStep):
    KIND = "return_to_trash"
    folder: str
    id: str


class FolderRecovery:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        restores: VmRestores,
        store: TrashStore,
        reservations: Reservations,
    ) -> None:
        self._hooks = context.hooks
        self._reservations = reservations
        self._inventory = host.inventory
        self._pools = host.pools
        self._admission = host.admission
        self.restores = restores
        self.store = store
        host.tasks.register_undo(UndoRevival, self._return_files_to_trash)

    async def preview(self, entry: TrashEntry, vm_id: VmId, name: str | None) -> ReturningVm:
        """Return the VM that *entry* would become, and change nothing. Raises VmError."""
        assert entry.vm is not None
        assert entry.snapshot is not None
        old, history = entry.vm, await self._hooks.vm_history.use()
        origin = await history.origin_of(old, is_leftover=_is_leftover(old))
        # After a fail-over the original runs elsewhere, under its name and with its addresses.
        chosen = name or with_suffix(old.name, f"restored-{entry.id[:8]}")
        parted_at = (entry.folder or entry).created_at
        vm = _as_new_vm(renamed(old.with_name(chosen), chosen), vm_id, parted_at)
        # A kept UUID bars the VM from older releases, which costs nothing if it is barred anyway.
        is_barred = required_version(vm) >= IDENTITY_SPEC_VERSION
        if is_barred or not await self._admission.releases.any_is_older(IDENTITY_SPEC_VERSION):
            vm = _with_uuid_kept(vm, old.id)
        snapshot = next(one for one in vm.snapshots if one.id == entry.id)
        vm = without_snapshot(vm_at_snapshot(vm, snapshot), entry.id).with_new_generation_id()
        vm = vm.with_provisioning(snapshot.provisioning or vm.provisioning())
        vm = with_origin(vm, old, origin)
        if origin.doubt:
            vm, notes = as_copy(vm, origin.doubt)
        else:
            others = self._inventory.vms.values()
            vm, notes = without_taken(vm, others, self._admission.networks.check_host_ports)
        vm = await self._admit(vm, old, notes)
        if name is None and not origin.doubt and not _is_salvaged(old):
            notes.append(await self._note_on_name(old.name, vm.name))
        notes += notes_on_protection(vm, self._inventory.images, self._pools.all())
        notes += history.notes_on_restore(old, origin, vm.name, keeps_identity=True)
        return ReturningVm(vm, origin, notes, await self._reservations.notes_on_taken(vm))

    async def _admit(self, vm: Vm, old: Vm, notes: list[str]) -> Vm:
        """Return *vm*, without its ports if its project no longer allows any. Raises VmError."""
        try:
            await self._admission.admit_stopped(vm, old)
        except ProjectRuleError:
            if (unpublished := without_ports(vm)) == vm:
                raise
            await self._admission.admit_stopped(unpublished, old)
            notes.append(f"project {project_of(vm.name)} allows no published ports")
            notes += notes_on_import(vm, unpublished)
            return unpublished
        return vm

    async def _note_on_name(self, former: str, name: str) -> str:
        try:
            await self._admission.names.check(former)
        except VmConflictError:
            return f"its former name {former} is taken"
        return f"to give it its former name: `novacron vm rename {name} {former}`"

    async def restore_as_vm(
        self, context: TaskContext, entry: TrashEntry, vm_id: VmId, name: str | None
    ) -> None:
        """Restore a folder as a new VM, with its snapshots and other entries; commit the task."""
        assert entry.vm is not None
        async with (await self._hooks.vm_history.use()).turn(entry.vm, vm_id):
            await self._restore_as_vm(context, entry, vm_id, name)

    async def _restore_as_vm(
        self, context: TaskContext, entry: TrashEntry, vm_id: VmId, name: str | None
    ) -> None:
        folder = entry.folder
        assert folder is not None
        assert entry.vm is not None
        assert entry.snapshot is not None
        pools = await self.store.require_pools(folder.directories)
        unreserved, _, notes, _ = await self.preview(entry, vm_id, name)
        vm = await self._reservations.adopt(unreserved)
        taken = *notes_on_macs(unreserved, vm), *notes_on_import(unreserved, vm)
        plan = await losses_to_restored(self._hooks, vm)
        warnings = [*taken, *notes, *(as_notes(plan) if plan else ())]
        history = await self._hooks.vm_history.use()
        await context.record_undo(UndoRevival(folder=folder.id, id=vm.id))
        home = volumes.directory_of(vm.id)
        needed = {volume.pool for volume in volumes.volumes_of(vm)}
        if registry.state_files(vm) or any(one.saved_files() for one in vm.snapshots):
            needed.add(vm.pool)
        for index, pool in enumerate(pools):
            moved = await trash_of(pool).move(folder.directories[pool.name], home)
            earlier = (one.name for one in pools[:index])
            # Not every pool keeps a directory whose last volume was deleted.
            if (
                not moved
                and pool.name in needed
                and not await self._pools.twins(pool.name, earlier)
            ):
                raise VmConflictError(
                    f"cannot restore the trash entry {entry.id[:8]}",
                    why=f"{folder.directories[pool.name]} is missing from pool {pool.name}",
                    remedy=f"purge the entry: novacron trash purge {entry.id[:8]}",
                )
            await trash_of(pool).relink(home)
        own = _snapshot_for_new_vm(entry.snapshot, vm.id)
        last = with_firmware(vm, **firmware_of(entry.vm))
        if own.state_files or last != vm:
            vm = await self._save_last_state_files(vm, last)
            await state_files.restore(self._pools, last, vm, own.state_files)
        unused = own.saved_files() + state_files.left_by_firmware(last, vm)
        await self.restores.clean_up_later(vm, files=unused)
        result: responses.TrashRestoreResult = {"id": vm.id, "name": vm.name, "trash": []}
        if warnings:
            result["warning"] = "; ".join(warnings)
        if plan:
            result["plan"] = plan
        async with self._admission.claiming(vm, Purpose.RESTORE, entry.vm):
            with trio.CancelScope(shield=True):
                async with context.committing(result) as commit:
                    await commit(self._inventory.to_record(vm), Remove(FOLDER_RECORD, folder.id))
                    self._inventory.cache(vm)
                    self.store.forget(folder.id)
                    await history.follow_to(vm)
                for pool in pools:
                    await trash_of(pool).remove(folder.directories[pool.name])

    async def _save_last_state_files(self, vm: Vm, last: Vm) -> Vm:
        """Copy the state files for the entry of the VM's *last* state, which has no copies."""
        snapshots = []
        for snapshot in vm.snapshots:
            fits = firmware_of(snapshot.hardware or last) == firmware_of(last)
            has_disks = snapshot.displaced is not None and not snapshot.holds_only_firmware()
            if fits and has_disks and not snapshot.state_files:
                copies = state_files.snapshot_copies(last, snapshot.id)
                home = self._pools.get(vm.pool)
                if not all([await trash_of(home).exists_in_pool(file) for file in copies.values()]):
                    await state_files.save(self._pools, last, copies)
                snapshot = snapshot.model_copy(update={"state_files": copies})
            snapshots.append(snapshot)
        return vm.model_copy(update={"snapshots": tuple(snapshots)})

    async def _return_files_to_trash(self, undo: UndoRevival) -> None:
        """Roll back a restore from the trash by moving the new VM's directories back."""
        folder = self.store.folders.get(undo.folder)
        if folder is None or undo.id in self._inventory.vms:
            return
        for pool in await self.store.require_pools(folder.directories):
            await trash_of(pool).move(volumes.directory_of(undo.id), folder.directories[pool.name])

    async def restore_files(self, context: TaskContext, folder: Folder) -> None:
        """Move orphaned files back to their original paths and commit the task."""
        [pool] = map(self._pools.get, folder.directories)
        await self._pools.check(pool)
        with trio.CancelScope(shield=True):
            for file in folder.files:
                await trash_of(pool).move(f"{folder.directories[pool.name]}/{file}", file)
            await trash_of(pool).remove(folder.directories[pool.name])
            result: responses.FileRestoreResult = {"pool": pool.name, "files": list(folder.files)}
            # One transaction: a task resumed without its entry would fail despite succeeding.
            await context.commit(Remove(FOLDER_RECORD, folder.id), result=result)
            self.store.forget(folder.id)


def _is_leftover(vm: Vm) -> bool:
    """Return whether the trashed *vm* may have lived on elsewhere, rather than been deleted here."""
    markers = [one.displaced for one in vm.snapshots if one.displaced]
    return markers[-1].reason in ("fail-over", "orphan")


def _is_salvaged(vm: Vm) -> bool:
    return any(nic.mac == PLACEHOLDER_MAC for nic in vm.nics)


def _as_new_vm(old: Vm, vm_id: VmId, parted_at: float) -> Vm:
    """Return *old* stopped and under a new id, without what it had on its node."""
    if _is_salvaged(old):
        old = with_new_macs(old)
    changes = {
        "id": vm_id,
        # The disks are already provisioned: cloud-init must not run again.
        "instance_id": old.instance_id or old.id,
        # The original may have lived on, and its later backups are not of these disks.
        "ancestors": old.ancestors_of_copy(parted_at),
        "inherits_rules": True,
        "snapshots": tuple(_snapshot_for_new_vm(one, vm_id) for one in old.snapshots),
        "wanted": "stopped",
        "restart_needed": False,
        "taken": old.taken if old.has_late_writes else None,  # They follow the files.
        "earlier_takeover": None,
        "move": None,
        "managed_by": {},
    }
    return _hardware_for_new_vm(old, vm_id).model_copy(update=changes)


def _with_uuid_kept(vm: Vm, former_id: str) -> Vm:
    """Return *vm*, whose guest keeps the UUID that it had, also in its snapshots."""
    if not re.fullmatch(UUID_PATTERN, former_id):  # Files without a record have any name.
        return vm

    def kept(hardware: AnyHardware) -> AnyHardware:
        return hardware.model_copy(update={"uuid": hardware.uuid or former_id})

    snapshots = tuple(
        one.model_copy(update={"hardware": one.hardware and kept(one.hardware)})
        for one in vm.snapshots
    )
    return kept(vm).model_copy(update={"snapshots": snapshots})


def _snapshot_for_new_vm(snapshot: Snapshot, vm_id: VmId) -> Snapshot:
    """Return *snapshot* with the file paths of the VM restored from the trash."""
    return snapshot.model_copy(
        update={
            "disks": {id: trash.path_in_vm(file, vm_id) for id, file in snapshot.disks.items()},
            "memory": snapshot.memory and trash.path_in_vm(snapshot.memory, vm_id),
            "state_files": {
                name: trash.path_in_vm(file, vm_id) for name, file in snapshot.state_files.items()
            },
            "hardware": snapshot.hardware and _hardware_for_new_vm(snapshot.hardware, vm_id),
        }
    )


def _hardware_for_new_vm(hardware: AnyHardware, vm_id: VmId) -> AnyHardware:
    own = {disk.id for disk in registry.writable_disks(hardware)}
    own |= {disk.id for disk in hardware.disks if disk.kind == "seed"}
    disks = [
        disk.model_copy(update={"file": trash.path_in_vm(disk.file, vm_id)})
        if disk.id in own
        else disk
        for disk in hardware.disks
    ]
    return hardware.model_copy(update={"disks": tuple(disks)})
