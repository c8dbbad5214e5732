"""Changing the firmware and Secure Boot keys of a stopped VM. What they replace goes to the trash."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from novacron.files.stored import new_id
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.promises import Change, Loss
from novacron.orchestration.host.unfinished_disks import with_task_check
from novacron.orchestration.storage.requests import ChangeFirmware
from novacron.orchestration.storage.restores import VmRestores, check_room_in_trash
from novacron.orchestration.vms.device_models import check_boot_disk
from novacron.orchestration.vms.nic_warnings import as_warning
from novacron.orchestration.vms.secure_boot import notes_on_own_keys, notes_on_secure_boot
from novacron.orchestration.vms.trash.entries import (
    TrashEntry,
    displaced_firmware,
    trash_entries_of_vm,
    with_snapshot_added,
    without_snapshot,
)
from novacron.orchestration.vms.trash.store import TrashStore, log_new_trash_entry
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import (
    VARIABLES_NAME,
    Uefi,
    firmware_of,
    new_variables,
    variables_file,
    with_firmware,
)
from novacron.vm.devices.nic_names import notes_on_renames
from novacron.vm.devices.registry import devices_of, validate_devices
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.spec import Snapshot, Vm
from novacron.vm.storage.drivers import driver_for

if TYPE_CHECKING:
    from novacron import responses


class ChangeFirmwareTask(TaskArguments):
    KIND = "vm.firmware.change"
    TRAITS = Traits(
        title="Changing the firmware of {}",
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
    change: dict[str, str | bool]
    """The fields of the request: an earlier task may still change what they apply to."""


class UndoFirmware(UndoStep):
    KIND = "return_to_firmware"
    id: VmId
    entry: str
    """Id of the trash entry that would have held the earlier variables."""


class FirmwareChanges:
    def __init__(self, host: Host, restores: VmRestores, trash_store: TrashStore) -> None:
        self._host = host
        self._restores = restores
        self._trash = trash_store
        host.tasks.register(ChangeFirmwareTask, self._run_change_task)
        host.tasks.register_undo(UndoFirmware, self._roll_back)

    async def change(self, request: ChangeFirmware, caller: str) -> Task:
        """Queue a task that changes the firmware or renews its keys. Raises VmError."""
        vm = self._host.inventory.get(request.vm)
        # A stop may be queued ahead of this task.
        if not self._host.tasks.busy(vm.id):
            await self._checked(vm, request)
        change = request.model_dump(exclude={"vm"}, exclude_none=True)
        return await self._host.tasks.enqueue(
            ChangeFirmwareTask(id=vm.id, change=change), vm.name, caller=caller, holds=[vm.id]
        )

    def plan_change(self, request: ChangeFirmware) -> Change:
        vm = self._host.inventory.get(request.vm)
        changed = _as_requested(vm, request)
        change = Change(
            edited=[changed],
            losses=_losses(vm) if changed != vm or request.renew_keys else (),
            check=partial(self._checked, vm, request),
        )
        return with_task_check(change, ChangeFirmwareTask, vm)

    async def _checked(self, vm: Vm, request: ChangeFirmware) -> Vm:
        """Return *vm* as the request would leave it. Raises VmError."""
        changed = _as_requested(vm, request)
        if changed != vm or request.renew_keys:
            await self._check(vm, changed)
            check_room_in_trash(f"cannot change the firmware of {vm.name}", vm)
            if changed.firmware == "uefi":
                Uefi(secure_boot=changed.secure_boot).check_host_support(())
        return changed

    async def _check(self, vm: Vm, changed: Vm) -> None:
        if self._host.power.state(vm.id).has_qemu:
            raise VmConflictError(
                f"cannot change the firmware of {vm.name}",
                why="the VM is running",
                remedy=f"novacron vm stop {vm.name}",
            )
        validate_devices(changed)
        if changed.firmware != vm.firmware:
            check_boot_disk(changed)
        await self._host.admission.admit(changed, Purpose.EDIT, before=vm)

    async def _run_change_task(self, context: TaskContext, arguments: ChangeFirmwareTask) -> None:
        vm = self._host.inventory.get(arguments.id)
        request = ChangeFirmware.model_validate({"vm": vm.id, **arguments.change})
        changed = await self._checked(vm, request)
        old = new = await self._read_variables(vm)
        notes = []
        if changed.firmware == "bios":
            new = None
        elif request.renew_keys or old is None or changed.secure_boot != vm.secure_boot:
            new, kept = await new_variables(changed, old, renew=vm.secure_boot)
            if vm.firmware == "uefi" and not kept:
                notes.append("the UEFI variables could not be read, so the boot entries are gone")
        if vm.secure_boot and old and new != old:
            notes += await notes_on_own_keys(old, are_kept=changed.secure_boot)
        if changed == vm and new == old:
            warning = as_warning(await notes_on_secure_boot(self._host.pools, vm))
            await context.commit(result=_result(vm, [], warning))
        else:
            await self._replace(context, vm, changed, old, new, notes)

    async def check_restore(self, entry: TrashEntry) -> Vm:
        """Return the VM with the firmware that *entry* holds. Raises VmError."""
        assert entry.vm is not None
        earlier = _as_in(entry)
        await self._check(entry.vm, earlier)
        return earlier

    def plan_restore(self, entry: TrashEntry) -> Change:
        assert entry.vm is not None
        check = partial(self.check_restore, entry)
        return Change(edited=[_as_in(entry)], losses=_losses(entry.vm), check=check)

    async def restore(self, context: TaskContext, entry: TrashEntry) -> None:
        """Bring back the firmware in *entry*, which is consumed, and commit the task."""
        earlier, vm, saved = await self.check_restore(entry), entry.vm, entry.snapshot
        assert vm is not None
        assert saved is not None
        content = None
        if copy := saved.state_files.get(VARIABLES_NAME):
            content = await state_files.read(
                self._host.pools, variables_file(vm)._replace(file=copy)
            )
        elif earlier.firmware == "uefi":
            content, _ = await new_variables(earlier, None)
        old = await self._read_variables(vm)
        await self._replace(context, vm, earlier, old, content, [], consumed=saved)

    async def _read_variables(self, vm: Vm) -> bytes | None:
        if vm.firmware == "bios":
            return None
        try:
            return await state_files.read(self._host.pools, variables_file(vm))
        except VmNotFoundError:
            return None  # New ones let the VM start again.

    async def _replace(
        self,
        context: TaskContext,
        vm: Vm,
        changed: Vm,
        old: bytes | None,
        new: bytes | None,
        notes: list[str],
        consumed: Snapshot | None = None,
    ) -> None:
        """Replace the variables, and then change the record and commit in one transaction."""
        pools = self._host.pools
        home, file = driver_for(pools, vm.pool), variables_file(vm).file
        entry = displaced_firmware(vm, new_id(), self._trash.new_marker("restore"))
        await context.record_undo(UndoFirmware(id=vm.id, entry=entry.id))
        if old is not None:
            copy = state_files.snapshot_copies(vm, entry.id)[VARIABLES_NAME]
            entry = entry.model_copy(update={"state_files": {VARIABLES_NAME: copy}})
            await home.write_file(copy, old)
        if new is not None:
            await home.write_file(file, new)
        if unused := state_files.left_by_firmware(vm, changed) + (
            consumed.saved_files() if consumed else []
        ):
            await self._restores.clean_up_later(vm, files=unused)

        def with_new_firmware(now: Vm) -> Vm:
            now = with_snapshot_added(with_firmware(now, **firmware_of(changed)), entry)
            return without_snapshot(now, consumed.id) if consumed else now

        trashed = trash_entries_of_vm(with_new_firmware(vm))[-1]
        if consumed is None:
            notes = notes + _consequences(vm, changed)
        else:
            notes = notes + notes_on_renames(vm, changed)
        warning = as_warning(notes + await notes_on_secure_boot(pools, changed))
        async with context.committing(_result(changed, [trashed], warning)) as commit:
            await self._host.inventory.modify(vm.id, with_new_firmware, commit)
        log_new_trash_entry(trashed)

    async def _roll_back(self, undo: UndoFirmware) -> None:
        """Make the variables fit the record again, which only a committed task changes."""
        if (vm := self._host.inventory.vms.get(undo.id)) is None:
            return
        await self._trash.require_pools([vm.pool])
        home, file = driver_for(self._host.pools, vm.pool), variables_file(vm).file
        if copy := state_files.snapshot_copies(vm, undo.entry).get(VARIABLES_NAME):
            await home.rename_file(copy, file)
        else:
            await home.delete(file)


def _as_requested(vm: Vm, request: ChangeFirmware) -> Vm:
    """Return *vm* with the requested firmware. Raises VmInvalidError. Pure."""
    what = f"cannot change the firmware of {vm.name}"
    firmware = request.firmware or ("uefi" if request.secure_boot else vm.firmware)
    secure_boot = request.secure_boot
    if secure_boot is None:
        secure_boot = vm.secure_boot and firmware == "uefi"
    chipset = request.chipset or vm.chipset
    # Unlike in a new VM it is not implied: an installed guest may not cope with another chipset.
    if secure_boot and firmware == "uefi" and chipset != "q35":
        raise VmInvalidError(
            what,
            why=f"Secure Boot requires the chipset q35, not {chipset}",
            remedy="add --chipset q35, with which the guest finds its devices at other PCI addresses",
        )
    if request.renew_keys and not secure_boot:
        raise VmInvalidError(
            what,
            why="a VM without Secure Boot has no keys to renew",
            remedy="turn Secure Boot on with --secure-boot, which enrols the host's current keys",
        )
    return with_firmware(vm, firmware=firmware, secure_boot=secure_boot, chipset=chipset)


def _as_in(entry: TrashEntry) -> Vm:
    assert entry.vm is not None
    assert entry.snapshot is not None
    assert entry.snapshot.hardware is not None
    return with_firmware(entry.vm, **firmware_of(entry.snapshot.hardware))


def _losses(vm: Vm) -> list[Loss]:
    loss = Loss(vm.name, vm.id, "firmware", "", "its present UEFI variables", to_trash=True)
    return [loss] if vm.firmware == "uefi" else []


def _consequences(before: Vm, after: Vm) -> list[str]:
    notes = []
    if before.firmware != after.firmware:
        notes.append(f"the guest boots only if it has a boot loader for {after.firmware.upper()}")
    if before.chipset != after.chipset and before.nics:
        notes += notes_on_renames(before, after) or ["the guest's NICs get other PCI addresses"]
    return notes + [note for one in devices_of(before) if (note := one.note_on_firmware_change)]


def _result(
    vm: Vm, trashed: list[TrashEntry], warning: responses.TaskNotes
) -> responses.FirmwareResult:
    return {
        "id": vm.id,
        "name": vm.name,
        "firmware": vm.firmware,
        "secure_boot": vm.secure_boot,
        "chipset": vm.chipset,
        "trash": [entry.summary() for entry in trashed],
        **warning,
    }
