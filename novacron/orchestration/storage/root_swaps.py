"""Gives a VM another root disk, and puts the present one into the trash.

A rebuild does that with a new disk, and the way back with the disk of a trash entry. One write of
the VM's record changes both places, so the VM always has one of the two.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING, Annotated, Final

import trio

from novacron.files.stored import OMITTED_IF_EMPTY, Stored, new_id
from novacron.orchestration.host import Host, device_limits
from novacron.orchestration.host.admission import Purpose, validate_spec
from novacron.orchestration.host.failover_checks import notes_on_protection
from novacron.orchestration.host.power import LATE_SHUTDOWN_SECONDS
from novacron.orchestration.host.promises import Change, Loss
from novacron.orchestration.storage.restores import CleanUpTask, check_room_in_trash, renew_seed
from novacron.orchestration.vms.nic_warnings import as_warning
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.power_commands import StartTask
from novacron.orchestration.vms.protection import check_unprotected
from novacron.orchestration.vms.trash.entries import (
    TrashEntry,
    displaced_disk,
    trash_entries_of_vm,
    with_snapshot_added,
    without_snapshot,
)
from novacron.orchestration.vms.trash.store import TrashStore, log_new_trash_entry, pools_of_vm
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import UndoStep
from novacron.tasks.rollback import Trashed
from novacron.units import VmId
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import VARIABLES_NAME, firmware_of, new_variables, variables_file
from novacron.vm.devices.seed import cloud_init_seed_disk
from novacron.vm.errors import VmConflictError, VmError, VmUnresponsiveError
from novacron.vm.spec import Disk, Image, Provisioning, SeedPassword, Snapshot, Vm
from novacron.vm.storage.drivers import driver_for

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from novacron import responses

SHUTDOWN_SECONDS: Final = 60.0


class System(Stored):
    """A root disk, and what the VM boots and provisions it with."""

    root: Disk
    kernel: str | None
    initrd: str | None
    append: str
    provisioning: Provisioning
    password: SeedPassword | None = None
    """For its first boot. The trash keeps none."""


class UndoRootSwap(UndoStep):
    KIND = "return_to_root"
    id: VmId
    entry: str
    """The id of the trash entry that the present root disk gets."""
    former_id: str
    """The id of the present root disk."""
    root: Disk
    """The disk that takes its place."""
    consumed: Snapshot | None
    """The trash entry that *root* comes from; None if it is new."""
    password: Annotated[SeedPassword | None, OMITTED_IF_EMPTY] = None
    """What the present root disk has yet to read from the seed."""


class RootSwaps:
    """Has no state. The callers of :meth:`run` hold the VM in a task."""

    def __init__(self, host: Host, overlays: Overlays, trash_store: TrashStore) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._admission = host.admission
        self._tasks = host.tasks
        self._overlays = overlays
        self._trash = trash_store

    def describe(self, vm: Vm, system: System, consumed: Snapshot | None = None) -> Change:
        """Return what :meth:`run` would change, without its check."""
        loss = Loss(vm.name, vm.id, "firmware", "", "its present UEFI variables", to_trash=True)
        return Change(
            edited=[_swapped(vm, system, self._entry(vm, new_id()), consumed)],
            removal="trashes",
            losses=[loss] if _swaps_variables(vm, consumed) else [],
            power={vm.id: "restarts"} if self._power.state(vm.id).has_qemu else {},
        )

    async def check(
        self,
        vm: Vm,
        system: System,
        consumed: Snapshot | None = None,
        *,
        images: Sequence[Image] = (),
    ) -> None:
        """Raise VmError unless *vm* can get *system* now, and start with it if it is to run.

        *images* are those that the inventory will have by then.
        """
        action = f"replace the root disk of {vm.name}"
        check_unprotected(vm, action)
        if consumed is None:
            check_room_in_trash(f"cannot {action}", vm)
        after = _swapped(vm, system, self._entry(vm, new_id()), consumed)
        validate_spec(after)
        await self._trash.require_pools({vm.pool, root_of(vm).pool, system.root.pool})
        await self._admission.admit(after, Purpose.EDIT, before=vm, shared_images=images)
        if self._is_to_run(vm):
            await self._power.check_may_launch(after)
            await self._admission.admit(after, Purpose.START, shared_images=images)

    async def check_restore(self, entry: TrashEntry) -> None:
        assert entry.vm is not None
        await self.check(entry.vm, _returning_system(entry), entry.snapshot)

    def plan_restore(self, entry: TrashEntry) -> Change:
        assert entry.vm is not None
        change = self.describe(entry.vm, _returning_system(entry), entry.snapshot)
        return change._replace(check=partial(self.check_restore, entry))

    async def restore(self, context: TaskContext, entry: TrashEntry) -> None:
        """Make the disk of *entry* the root disk again, and commit the task."""
        assert entry.vm is not None
        await self._overlays.reconciled_guest(entry.vm.id)
        entry = self._trash.find(entry.id)
        assert entry.vm is not None
        await self.run(context, entry.vm, _returning_system(entry), consumed=entry.snapshot)

    async def run(
        self,
        context: TaskContext,
        vm: Vm,
        system: System,
        *,
        consumed: Snapshot | None = None,
        create_disk: Callable[[], Awaitable[object]] | None = None,
        shutdown_seconds: float = SHUTDOWN_SECONDS,
        notes: Sequence[str] = (),
        variables: bytes | None = None,
    ) -> None:
        """Give *vm* the *system*, start it if it is to run, and commit the task.

        *variables* are the UEFI variables of a new system that brings its own.
        """
        await self.check(vm, system, consumed)
        entry, is_to_run = self._entry(vm, new_id()), self._is_to_run(vm)
        undo = UndoRootSwap(
            id=vm.id,
            entry=entry.id,
            former_id=root_of(vm).id,
            root=system.root,
            consumed=consumed,
            password=vm.password,
        )
        async with self._admission.claiming(_swapped(vm, system, entry, consumed), Purpose.EDIT):
            await context.record_undo(undo)
            if create_disk is not None:
                await create_disk()
                # That can take hours, during which the guest has run.
                vm = self._inventory.get(vm.id)
                await self.check(vm, system, consumed)
            variables = variables or await self._next_variables(vm, consumed)
            with self._keeping_room(vm):
                notes = [*notes, *await self._shut_down(context, vm, shutdown_seconds)]
                after = await self._switch(vm, system, entry, consumed, variables)
                if is_to_run:
                    context.progress("starting the VM")
                    await self._power.start(after)
        unused = [*(consumed.saved_files() if consumed else ()), *_seeds(vm)]
        if consumed is not None:
            await self._clean_up_later(vm, files=unused)
        trashed = next(one for one in trash_entries_of_vm(after) if one.id == entry.id)
        result: responses.VmResult = {"id": vm.id, "name": vm.name, "trash": [trashed.summary()]}
        notes += notes_on_protection(after, self._inventory.images, self._pools.all())
        returned = {"disk": system.root.name} if consumed else {}
        await context.commit(result={**result, **returned, **as_warning(notes)})
        log_new_trash_entry(trashed)

    def _is_to_run(self, vm: Vm) -> bool:
        return vm.wanted == "running" or self._power.state(vm.id).running_guest is not None

    def _keeping_room(self, vm: Vm) -> contextlib.AbstractContextManager[None]:
        """Or another VM could take its memory between the stop and the start."""
        if not self._power.state(vm.id).has_qemu:
            return contextlib.nullcontext()
        return self._admission.reserving(self._power.at_committed_size(vm))

    def _entry(self, vm: Vm, id: str) -> Snapshot:
        """Return the trash entry of the root disk. To an older node it is a removed disk."""
        entry = displaced_disk(vm, root_of(vm), id, self._trash.new_marker("disk-remove"))
        return entry.model_copy(update={"provisioning": vm.provisioning()})

    async def _next_variables(self, vm: Vm, consumed: Snapshot | None) -> bytes | None:
        """Return the UEFI variables of the next system, or None if the present ones stay."""
        if not _swaps_variables(vm, consumed):
            return None
        if consumed is None:
            return (await new_variables(vm, None))[0]
        saved = variables_file(vm)._replace(file=consumed.state_files[VARIABLES_NAME])
        return await state_files.read(self._pools, saved)

    async def _shut_down(self, context: TaskContext, vm: Vm, seconds: float) -> list[str]:
        """Stop *vm*, gracefully because its further disks stay. A broken guest is powered off."""
        notes = []
        if seconds and self._power.state(vm.id).has_qemu:
            context.progress("shutting the guest down")
            try:
                await self._power.stop(vm, force=False, timeout_seconds=seconds)
            except VmUnresponsiveError:
                notes.append(
                    f"the guest did not shut down within {seconds:g} s, and was powered off"
                )
            except BaseException:  # A cancellation arrives in a group.
                # The rollback finds the guest running, but it may be shutting down.
                if guest := self._power.state(vm.id).guest:
                    guest.restart_until = trio.current_time() + LATE_SHUTDOWN_SECONDS
                raise
        await self._power.stop(vm, force=True, timeout_seconds=0)
        return notes

    async def _switch(
        self,
        vm: Vm,
        system: System,
        entry: Snapshot,
        consumed: Snapshot | None,
        variables: bytes | None,
    ) -> Vm:
        """Change the files and the record of the stopped *vm*."""
        home = driver_for(self._pools, vm.pool)
        if variables is not None:
            copy = state_files.snapshot_copies(vm, entry.id)[VARIABLES_NAME]
            await home.write_file(copy, await state_files.read(self._pools, variables_file(vm)))
            entry = entry.model_copy(update={"state_files": {VARIABLES_NAME: copy}})
        await renew_seed(self._pools, with_system(vm, system))

        def swap(now: Vm) -> Vm:
            check_unprotected(now, f"replace the root disk of {now.name}")
            return _swapped(now, system, entry, consumed).with_new_generation_id()

        after = await self._inventory.modify(vm.id, swap)
        # Only now: a node that recovers the VM finds the former variables through the record.
        if variables is not None:
            await home.write_file(variables_file(vm).file, variables)
        return after

    async def roll_back(self, undo: UndoRootSwap) -> Trashed:
        """Return to the former root disk, and boot the VM if the task has stopped it."""
        if (vm := self._inventory.vms.get(undo.id)) is None:
            return None
        await self._trash.require_pools(pools_of_vm(vm))
        known = {snapshot.id for snapshot in vm.snapshots}
        entry = next((one for one in trash_entries_of_vm(vm) if one.id == undo.entry), None)
        # A purge can run while this rollback is pending, and may have deleted the former disk.
        if entry is not None and any(disk.id == undo.root.id for disk in vm.disks):
            vm = await self._revert_record(vm, entry, undo)
        is_former = any(disk.id == undo.former_id for disk in vm.disks)
        copy = state_files.snapshot_copies(vm, undo.entry).get(VARIABLES_NAME)
        if is_former and not self._power.state(vm.id).has_qemu:
            if copy:
                await driver_for(self._pools, vm.pool).rename_file(copy, variables_file(vm).file)
            with contextlib.suppress(VmError):  # a rollback must also work in a full pool
                await renew_seed(self._pools, vm)
        # Whatever the record still names is spared.
        seed = cloud_init_seed_disk(vm.id, vm.pool).file
        await self._clean_up_later(vm, [(undo.root.pool, undo.root.file)], [seed])
        if vm.wanted == "running" and not self._power.state(vm.id).has_qemu:
            await self._tasks.enqueue(StartTask(id=vm.id), vm.name, holds=[vm.id], resumes=True)
        return [one.summary() for one in trash_entries_of_vm(vm) if one.id not in known]

    async def _revert_record(self, vm: Vm, entry: TrashEntry, undo: UndoRootSwap) -> Vm:
        await self._power.stop(vm, force=True, timeout_seconds=0)
        kept = undo.consumed
        # The new guest may have run for a long time if the node was killed during the task.
        if kept is None and await self._trash.any_written([root_of(vm)]):
            kept = displaced_disk(vm, root_of(vm), new_id(), self._trash.new_marker("rollback"))
            kept = kept.model_copy(update={"provisioning": vm.provisioning()})

        def revert(now: Vm) -> Vm:
            former = _swapped(now, _system_of(entry), kept, entry.snapshot)
            return former.model_copy(update={"password": undo.password}).with_new_generation_id()

        return await self._inventory.modify(vm.id, revert, is_rollback=True)

    async def _clean_up_later(
        self, vm: Vm, volumes: Sequence[tuple[str, str]] = (), files: Sequence[str] = ()
    ) -> None:
        arguments = CleanUpTask(id=vm.id, gone=tuple(volumes), files=tuple(files))
        with trio.CancelScope(shield=True):
            await self._tasks.enqueue(arguments, vm.name, holds=[vm.id], resumes=True)


def root_of(vm: Vm) -> Disk:
    """Return the root disk of *vm*. Raises VmConflictError if it has none."""
    if (root := vm.root_disk()) is None:
        raise VmConflictError(
            f"cannot replace the root disk of {vm.name}",
            why="the VM has no disk named root",
            remedy="create a new VM from the image: novacron vm create",
        )
    return root


def _seeds(vm: Vm) -> list[str]:
    return [disk.file for disk in vm.disks if disk.kind == "seed"]


def _swaps_variables(vm: Vm, consumed: Snapshot | None) -> bool:
    """The variables of an entry fit only the firmware that the VM had then."""
    if consumed is None:
        return vm.firmware == "uefi"
    fits = firmware_of(consumed.hardware or vm) == firmware_of(vm)
    return fits and VARIABLES_NAME in consumed.state_files


def _system_of(entry: TrashEntry) -> System:
    snapshot = entry.snapshot
    assert snapshot is not None
    assert snapshot.hardware is not None
    assert snapshot.provisioning is not None
    return System(
        root=entry.disks[0],
        kernel=snapshot.hardware.kernel,
        initrd=snapshot.hardware.initrd,
        append=snapshot.hardware.append,
        provisioning=snapshot.provisioning,
    )


def _returning_system(entry: TrashEntry) -> System:
    assert entry.vm is not None
    system = _system_of(entry)
    # A restore may have brought back an earlier state of the disk under its old id.
    root = system.root.model_copy(update={"id": entry.id})
    root = device_limits.with_limits_of(root_of(entry.vm), root)
    return system.model_copy(update={"root": root})


def with_system(vm: Vm, system: System) -> Vm:
    old, provisioning = root_of(vm), system.provisioning
    disks = [system.root if disk.id == old.id else disk for disk in vm.disks]
    if not provisioning.has_seed or provisioning.config_drive != vm.provisioning().config_drive:
        disks = [disk for disk in disks if disk.kind != "seed"]
    if provisioning.has_seed and all(disk.kind != "seed" for disk in disks):
        disks.append(cloud_init_seed_disk(vm.id, vm.pool, config_drive=provisioning.config_drive))
    boot = {"kernel": system.kernel, "initrd": system.initrd, "append": system.append}
    changes = {**boot, "disks": tuple(disks), "restart_needed": False, "password": system.password}
    return vm.with_provisioning(provisioning).model_copy(update=changes)


def _swapped(vm: Vm, system: System, entry: Snapshot | None, consumed: Snapshot | None) -> Vm:
    vm = without_snapshot(vm, consumed.id) if consumed else vm
    return with_snapshot_added(with_system(vm, system), entry)
