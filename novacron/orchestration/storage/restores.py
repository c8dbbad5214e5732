"""Restoring a VM to a snapshot or trash entry. The replaced state goes to the trash, or is discarded."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, Literal

import trio

from novacron.files.stored import new_id
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.device_limits import remembering_removed, returning, with_limits_of
from novacron.orchestration.host.failover_checks import notes_on_protection
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.promises import Change, Loss
from novacron.orchestration.host.record_size import check_room_for_snapshot
from novacron.orchestration.storage.volume_reuse import FinishReuse, VolumeReuse
from novacron.orchestration.vms.nic_warnings import as_warning, notes_on_restore
from novacron.orchestration.vms.overlays import MergeOverlays, Overlays
from novacron.orchestration.vms.power_commands import StartTask
from novacron.orchestration.vms.protection import check_unprotected
from novacron.orchestration.vms.trash.entries import (
    displaced_state,
    trash_entries_of_vm,
    with_snapshot_added,
    without_snapshot,
)
from novacron.orchestration.vms.trash.store import TrashStore, log_new_trash_entry, pools_of_vm
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import LastingEffect, UndoStep
from novacron.tasks.rollback import Trashed
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.cloud_init.seed import refresh_seed, write_seed
from novacron.vm.devices import registry, state_files
from novacron.vm.devices.firmware import firmware_of, variables_file
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import (
    ProjectQuotaError,
    VmCapacityError,
    VmConflictError,
    VmError,
    VmNotFoundError,
)
from novacron.vm.live import saved_memory
from novacron.vm.spec import Disk, Hardware, Nic, Snapshot, Vm
from novacron.vm.storage import allocation, trash
from novacron.vm.storage.drivers import driver_for, trash_of

if TYPE_CHECKING:
    from novacron import responses
    from novacron.vm.storage.pools import Pools

MAX_TRASH_ENTRIES_PER_VM: Final = 500
"""Entries are part of the VM's record, which must fit in one message to a peer."""


class CleanUpTask(MergeOverlays):
    """Deletes the listed files that no record needs any more, and merges overlays."""

    KIND = "vm.clean_up"
    TRAITS = Traits(
        title="Removing unused files of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="none",
            pools="not given up",
            needs_whole_disks=False,
            displaces_view=True,
            failover="yields",
            is_brief=False,
            despite_rollback=True,
        ),
    )
    files: tuple[str, ...] = ()
    """Saved memory and copies of state files, in the VM's pool."""


class UndoRestore(UndoStep):
    KIND = "return_to"
    id: VmId
    hardware: Hardware
    current: str | None
    wanted: str
    made: tuple[tuple[str, str], ...]
    """The overlays that the restore creates."""
    entry: str = ""
    """Id of the trash entry for the state that the restore replaces."""


class VmRestores:
    def __init__(
        self, host: Host, overlays: Overlays, trash_store: TrashStore, reservations: Reservations
    ) -> None:
        self._reservations = reservations
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._admission = host.admission
        self._tasks = host.tasks
        self._overlays = overlays
        self._trash = trash_store
        self._reuse = VolumeReuse(host, overlays)
        host.tasks.register(CleanUpTask, overlays.shared.leased(self._run_clean_up_task))
        host.tasks.register_undo(UndoRestore, self._roll_back)
        host.tasks.register_undo(FinishReuse, self._roll_forward, safe_later=True)

    async def check(self, vm: Vm, target: Snapshot, *, discard: bool = False) -> None:
        """Raise VmError if *vm* cannot be restored to *target* now."""
        if discard and (added := [one for one in writable_disks(vm) if one.id not in target.disks]):
            # Even a disk that an earlier one of the same name would replace.
            check_unprotected(vm, f"discard disk {added[0].name}, which {target.name} lacks")
        memory = target.memory is not None
        try:
            await self._admission.admit(
                vm_at_snapshot(vm, target),
                Purpose.RESTORE,
                runs=memory or vm.wanted == "running",
                saved_memory=memory,
            )
        except VmError as exc:
            if not memory:
                raise
            clone = f"novacron vm clone {vm.name} NEW --snapshot {target.name}"
            remedy = "; ".join(filter(None, (exc.remedy, f"or copy the snapshot's disks: {clone}")))
            raise type(exc)(exc.what, why=exc.why, remedy=remedy, key=exc.key) from exc
        try:
            await self._check_room(vm, target, discard=discard)
        except (VmCapacityError, ProjectQuotaError) as exc:
            if discard or target.displaced is not None:
                raise
            remedy = await self._remedy_for_room(vm, target, exc)
            raise type(exc)(exc.what, why=exc.why, remedy=remedy, key=exc.key) from exc
        if memory or vm.wanted == "running":
            await self._power.check_may_launch(vm_at_snapshot(vm, target))
        home = driver_for(self._pools, vm.pool)
        for file in target.saved_files():
            if not await home.exists(file):
                raise VmNotFoundError(
                    f"cannot restore {vm.name} to {target.name}",
                    why=f"{file} is missing from pool {vm.pool}",
                    remedy="run `novacron pool check`",
                    missing="volume",
                )

    def describe(self, vm: Vm, target: Snapshot, *, discard: bool = False) -> Change:
        """Return what :meth:`run` would change, without its check."""
        wanted = "running" if target.memory is not None else vm.wanted
        after = vm_at_snapshot(vm, target).model_copy(
            update={"wanted": wanted, "restart_needed": False}
        )
        return self.replacing_content(vm, after, discard=discard)._replace(
            check=partial(self._check_with_nics, vm, target, discard=discard)
        )

    def replacing_content(self, vm: Vm, after: Vm, *, discard: bool = False) -> Change:
        """Return the change of a VM whose disks all get another content."""
        title = "the present content of its disks"
        loss = Loss(vm.name, vm.id, "disk_content", "", title, to_trash=not discard)
        power: Literal["stops", "restarts"] = "restarts" if after.wanted == "running" else "stops"
        return Change(
            edited=[after],
            removal="destroys" if discard else "trashes",
            losses=[loss] if writable_disks(vm) else [],
            power={vm.id: power} if self._power.state(vm.id).has_qemu else {},
        )

    async def _check_with_nics(self, vm: Vm, target: Snapshot, *, discard: bool) -> None:
        await self.check(vm, target, discard=discard)
        if target.displaced is None:
            disks = vm_at_snapshot(vm, target).disks
            await allocation.require_thin_room(self._pools, disks, f"a restore of {vm.name}")
        if target.memory is not None:  # Otherwise a NIC gets other addresses if it must.
            then, now = vm_at_snapshot(vm, target), {nic.id for nic in vm.nics}
            removed = tuple(nic for nic in then.nics if nic.id not in now)
            with _advising_a_clone(vm, target):
                await self._reservations.check_free(
                    then.model_copy(update={"nics": removed}),
                    [nic.network or nic.kind for nic in removed],
                )

    async def _check_room(self, vm: Vm, target: Snapshot, *, discard: bool) -> None:
        if target.displaced is None and not discard:
            check_room_in_trash(f"cannot restore {vm.name}", vm)
        if disks := allocation.thick_disks(self._pools, vm_at_snapshot(vm, target).disks):
            await self._admission.projects.check(
                self._claimed(vm, target, discard=discard), f"cannot restore {vm.name}"
            )
            if discard:
                await self._reuse.plan(vm, disks, f"a restore of {vm.name}")
            else:
                await allocation.require_room(self._pools, disks, f"a restore of {vm.name}")

    async def _remedy_for_room(self, vm: Vm, target: Snapshot, refusal: VmError) -> str:
        """Return the remedy of *refusal*, and last the option to discard if that would fit."""
        try:
            await self._check_room(vm, target, discard=True)
        except VmError:
            return refusal.remedy
        command = f"novacron vm restore {vm.name} {target.name} --discard"
        option = f"discard the VM's present state instead of keeping it in the trash: {command}"
        return "; or ".join(filter(None, (refusal.remedy, option)))

    async def notes_on_room(self, vm: Vm, snapshot: Snapshot) -> list[str]:
        """Return a warning if a restore of *vm* to its new *snapshot* would not fit now."""
        try:
            await self._check_room(vm, snapshot, discard=False)
        except (VmCapacityError, ProjectQuotaError) as exc:
            remedy = await self._remedy_for_room(vm, snapshot, exc)
            cause = f"{exc.what}: {exc.why}"
            return [f"the snapshot cannot be restored for now ({cause}); to restore it, {remedy}"]
        except VmError as exc:
            return [f"it is not known whether a restore of this snapshot would fit: {exc.what}"]
        return []

    async def run(
        self, context: TaskContext, vm: Vm, target: Snapshot, *, discard: bool = False
    ) -> None:
        """Restore *vm* to *target* and commit the task. A restored trash entry is consumed.

        With *discard*, the present state is deleted, and the task must not resume: that would also
        delete what the restored guest has written since.
        """
        await self.check(vm, target, discard=discard)
        claimed = self._claimed(vm, target, discard=discard)
        async with self._admission.claiming(claimed, Purpose.RESTORE):
            await self._restore(context, vm, target, discard=discard)

    def _claimed(self, vm: Vm, target: Snapshot, *, discard: bool) -> Vm:
        """Return *vm* as it counts against its quota once it is restored to *target*."""
        if discard:
            return vm_at_snapshot(vm, target)
        replaced = self._displaced(vm, target, new_id())
        if target.displaced is not None:  # That entry goes, so the VM has no more volumes.
            replaced = replaced.model_copy(update={"thick_bytes": 0})
        return with_snapshot_added(vm_at_snapshot(vm, target), replaced)

    def _displaced(self, vm: Vm, target: Snapshot, id: str) -> Snapshot:
        """Return the trash entry of the present state. A disk that goes counts by itself."""
        entry = displaced_state(vm, id, self._trash.new_marker("restore"))
        staying = (disk for disk in vm.disks if disk.id in target.disks)
        sizes = (disk.size_bytes for disk in allocation.thick_disks(self._pools, staying))
        return entry.model_copy(update={"thick_bytes": sum(sizes)})

    async def _restore(
        self, context: TaskContext, vm: Vm, target: Snapshot, *, discard: bool
    ) -> None:
        earlier = await self._reserve_earlier_nics(vm, target)
        lower = earlier.disks
        context.progress("preparing disks")
        planned = await self._reuse.plan(vm, lower, f"a restore of {vm.name}") if discard else {}
        upper = await self._overlays.name_overlays(vm, lower)
        restored = earlier.model_copy(update={"disks": tuple(upper)})
        undo = UndoRestore(
            id=vm.id,
            hardware=vm.hardware(),
            current=vm.current,
            wanted=vm.wanted,
            made=tuple(_writable_volumes(restored)),
            entry=new_id(),
        )
        await context.record_undo(undo)
        reuses = await self._reuse.create_overlays(lower, upper, planned)
        await self._power.stop(vm, force=True, timeout_seconds=0)

        copies = state_files.snapshot_copies(vm, undo.entry)
        await state_files.save(self._pools, vm, copies)
        entry = None
        if not discard and await self._has_changes(vm, target):
            entry = self._displaced(vm, target, undo.entry)
            entry = entry.model_copy(update={"state_files": copies})
        wanted = "running" if target.memory is not None else vm.wanted
        hardware = restored.hardware()
        changes = {"current": target.id, "wanted": wanted, "restart_needed": False}
        changes |= self._image_name_after(vm, restored)
        restored = await self._inventory.modify(
            vm.id,
            lambda now: with_snapshot_added(
                now.with_hardware(hardware).with_new_generation_id(), entry
            ).model_copy(update=changes),
        )
        await state_files.restore(self._pools, vm, restored, target.state_files)
        if not vm.provisioning().has_seed:
            # The snapshot of a rebuilt VM may have one, whose file has not followed a migration.
            await renew_seed(self._pools, restored)

        unused = [] if entry else list(copies.values())
        unused += state_files.left_by_firmware(vm, restored)
        if target.displaced is not None:
            unused += target.saved_files()
        gone = [] if entry else _writable_volumes(vm)
        gone += [(one.pool, one.backing) for one in reuses if one.backing]
        notes = notes_on_restore(vm, target.hardware or vm, restored)
        notes += notes_on_protection(restored, self._inventory.images, self._pools.all())
        trashed = [one for one in trash_entries_of_vm(restored) if one.id == undo.entry]
        remaining_ids = {disk.id for disk in hardware.disks}
        result: responses.SnapshotRestoreResult = {
            "id": vm.id,
            "name": vm.name,
            "snapshot": None if target.displaced else target.name,
            "removed_disks": [
                one.name for one in writable_disks(vm) if one.id not in remaining_ids
            ],
            "trash": [one.summary() for one in trashed],
            **as_warning(notes),
        }
        if reuses:
            await self._reuse.check(restored, reuses)
            step = FinishReuse(id=vm.id, reuses=reuses, gone=tuple(gone), files=tuple(unused))
            await context.record_undo(step, lasting=_state_discarded(restored, target))
            await self._reuse.move(reuses)
        await self._start_restored_vm(context, restored, target)
        if unused or not entry or target.displaced is not None:
            await self.clean_up_later(vm, gone, unused)
        async with context.committing(result) as commit:
            await self._inventory.modify(
                vm.id,
                lambda now: without_snapshot(now, target.id) if target.displaced else now,
                commit,
            )
        for one in trashed:
            log_new_trash_entry(one)

    def _image_name_after(self, vm: Vm, restored: Vm) -> dict[str, str]:
        """Return the field ``image`` if the restore crosses a rebuild, and that image is known."""
        now, then = vm.root_disk(), restored.root_disk()
        if now is None or then is None or now.id == then.id:
            return {}
        image = self._inventory.images.get(then.image or "")
        return {"image": image.name} if image else {}

    async def _roll_forward(self, step: FinishReuse) -> None:
        """Leave the VM on the snapshot's disks. ``_roll_back`` then finds nothing to return to."""
        if (vm := self._inventory.vms.get(step.id)) is None:
            return
        await self._trash.require_pools(pools_of_vm(vm))
        written = _writable_volumes(vm)
        if reuses := [one for one in step.reuses if (one.pool, one.overlay) in written]:
            await self._overlays.fence.check_volumes_ours(vm)
            await self._power.stop(vm, force=True, timeout_seconds=0)
            await self._reuse.move(reuses)
        retired = [(one.pool, one.retired) for one in step.reuses]
        await self.clean_up_later(vm, [*step.gone, *retired], step.files)
        if vm.wanted == "running" and not self._power.state(vm.id).has_qemu:
            await self._tasks.enqueue(StartTask(id=vm.id), vm.name, holds=[vm.id], resumes=True)

    async def _reserve_earlier_nics(self, vm: Vm, target: Snapshot) -> Vm:
        """Return *vm* as at *target*, with the NICs that were removed since reserved again."""
        # A guest that resumes from memory would keep using its old addresses.
        exactly = target.memory is not None
        with _advising_a_clone(vm, target):
            return await self._reservations.adopt(vm_at_snapshot(vm, target), exactly=exactly)

    async def _start_restored_vm(self, context: TaskContext, vm: Vm, target: Snapshot) -> None:
        if target.memory is not None:
            context.progress("loading saved memory")
            # The snapshot may be from before a rebuild, and the guest may reboot by itself.
            await refresh_seed(self._pools.get(vm.pool), vm)
            guest = await self._power.start(_as_saved(vm, target), incoming=True)
            failure = partial(self._hypervisor.last_error, vm.id)
            await saved_memory.load(guest, driver_for(self._pools, vm.pool), target.memory, failure)
        elif vm.wanted == "running":
            context.progress("starting the VM")
            await self._power.start(vm)

    async def _has_changes(self, vm: Vm, target: Snapshot) -> bool:
        """Return whether restoring *target* would discard changes since the current snapshot."""
        base = next((one for one in vm.visible_snapshots() if one.id == vm.current), None)
        for disk in writable_disks(vm):
            overlay = await trash_of(self._pools.get(disk.pool)).read_overlay(disk.file)
            if base is None or overlay is None or overlay.written or disk.id not in base.disks:
                return True
            if overlay.backing_overlay != trash.base_name(base.disks[disk.id]):
                return True
        if any(
            firmware_of(one.hardware or vm) != firmware_of(vm) for one in (target, base or target)
        ):
            return True
        if not target.state_files:
            return False
        if base is None or not base.state_files:
            return True
        saved = state_files.as_saved(vm, base.state_files)
        for file, copy in zip(registry.state_files(vm), saved, strict=True):
            if await state_files.read(self._pools, file) != await state_files.read(
                self._pools, copy
            ):
                return True
        return False

    async def _roll_back(self, undo: UndoRestore) -> Trashed:
        """Roll back a restore, booting the VM afresh if the restore stopped it."""
        vm = self._inventory.vms.get(undo.id)
        if vm is None:
            return None
        await self._trash.require_pools(pools_of_vm(vm))
        known = {snapshot.id for snapshot in vm.snapshots}
        earlier = _writable_volumes(undo.hardware)
        # A purge can run while this rollback is pending, and may have deleted the earlier state.
        intact = all([await driver_for(self._pools, pool).exists(name) for pool, name in earlier])
        if intact and set(_writable_volumes(vm)) == set(undo.made):
            vm = await self._revert_vm_record(vm, undo)
        if set(_writable_volumes(vm)) != set(earlier):
            # The VM has changed since, so nothing of it belongs to this task any more.
            return None
        if not self._power.state(vm.id).has_qemu and undo.entry:
            copies = state_files.snapshot_copies(vm, undo.entry)
            await state_files.restore_by_rename(self._pools, vm, copies)
        # The snapshot may have brought UEFI variables to a VM with a BIOS.
        stray = [variables_file(vm).file] if vm.firmware == "bios" else []
        await self.clean_up_later(vm, undo.made, stray)
        if vm.wanted == "running" and not self._power.state(vm.id).has_qemu:
            await self._tasks.enqueue(StartTask(id=vm.id), vm.name, holds=[vm.id], resumes=True)
        return [entry.summary() for entry in trash_entries_of_vm(vm) if entry.id not in known]

    async def _revert_vm_record(self, vm: Vm, undo: UndoRestore) -> Vm:
        """Undo a snapshot restore: stop the VM, trash any new writes, and revert its record."""
        await self._power.stop(vm, force=True, timeout_seconds=0)
        entry = None
        # The restored guest may have run for a long time if the node was killed mid-task.
        if await self._trash.any_written(writable_disks(vm)):
            entry = displaced_state(vm, new_id(), self._trash.new_marker("rollback"))
            copies = state_files.snapshot_copies(vm, entry.id)
            with contextlib.suppress(VmError):  # a rollback must also work in a full pool
                await state_files.save(self._pools, vm, copies)
                entry = entry.model_copy(update={"state_files": copies})

        def with_pre_restore_state(now: Vm) -> Vm:
            """Return the VM's record as it was before the snapshot restore."""
            before = without_snapshot(now, undo.entry).with_hardware(undo.hardware)
            changes = {"current": undo.current, "wanted": undo.wanted}
            changes |= self._image_name_after(now, before)
            return with_snapshot_added(before.with_new_generation_id(), entry).model_copy(
                update=changes
            )

        vm = await self._inventory.modify(vm.id, with_pre_restore_state, is_rollback=True)
        if entry is not None:
            log_new_trash_entry(trash_entries_of_vm(vm)[-1])
        return vm

    async def clean_up_later(
        self, vm: Vm, discarded: Iterable[tuple[str, str]] = (), files: Iterable[str] = ()
    ) -> None:
        """Queue a :class:`CleanUpTask` behind the task that holds *vm*."""
        arguments = CleanUpTask(id=vm.id, gone=tuple(discarded), files=tuple(files))
        with trio.CancelScope(shield=True):
            await self._tasks.enqueue(arguments, vm.name, holds=[vm.id], resumes=True)

    async def clean_up_now(self, context: TaskContext, vm_id: VmId) -> None:
        """Run the VM's queued clean-ups now, before the calling task moves the VM off this node."""
        for task in self._tasks.active(vm_id):
            if task.kind in MergeOverlays.kinds():
                # Leftovers must not block the move; `pool check` reports them.
                with contextlib.suppress(VmError):
                    await self._delete_unused_files(
                        context, CleanUpTask.model_validate(task.arguments)
                    )

    async def delete_queued_files(self, vm: Vm) -> None:
        """Delete the *files* of the queued clean-ups, which would miss them once *vm* has another pool."""
        for task in self._tasks.active(vm.id):
            if task.kind == CleanUpTask.KIND and self._tasks.pending_rollback(vm.id) is None:
                # Leftovers must not block the move; `pool check` reports them.
                with contextlib.suppress(VmError):
                    await self._delete_files(vm, CleanUpTask.model_validate(task.arguments).files)

    async def _run_clean_up_task(self, context: TaskContext, arguments: CleanUpTask) -> None:
        await self._delete_unused_files(context, arguments)
        await context.commit()

    async def _delete_unused_files(self, context: TaskContext, arguments: CleanUpTask) -> None:
        vm = self._inventory.vms.get(arguments.id)
        # A pending rollback needs the copies of the state files.
        if vm is not None and self._tasks.pending_rollback(vm.id) is None:
            await self._delete_files(vm, arguments.files)
            await self._overlays.consolidate(vm.id, arguments.gone, context)

    async def _delete_files(self, vm: Vm, files: Iterable[str]) -> None:
        await self._trash.require_pools([vm.pool])
        needed = {file for snapshot in vm.snapshots for file in snapshot.saved_files()}
        needed |= {file.file for file in registry.state_files(vm)}
        hardware = (vm, *(snapshot.hardware or vm for snapshot in vm.snapshots))
        needed |= {disk.file for one in hardware for disk in one.disks if disk.kind == "seed"}
        for file in set(files) - needed:
            await self._overlays.shared.publish(vm)
            await driver_for(self._pools, vm.pool).delete(file)


async def renew_seed(pools: Pools, vm: Vm) -> None:
    """Write the cloud-init seed of the stopped *vm*, if it has one."""
    if vm.provisioning().has_seed:
        home = driver_for(pools, vm.pool)
        write = partial(write_seed, home.pool, vm)
        await home.prepare_home(vm, write)
        await write()


@contextlib.contextmanager
def _advising_a_clone(vm: Vm, target: Snapshot) -> Iterator[None]:
    """Reword the refusal of a MAC or an address that *target* needs."""
    try:
        yield
    except VmConflictError as exc:
        raise VmConflictError(
            f"cannot restore {vm.name} to {target.name}",
            why=f"{exc.what}: {exc.why}",
            remedy=f"free it, or copy the snapshot's disks: novacron vm clone {vm.name} NEW --snapshot {target.name}",
        ) from exc


def _state_discarded(vm: Vm, target: Snapshot) -> LastingEffect:
    rest = "boots the VM from those disks" if vm.wanted == "running" else "leaves the VM stopped"
    return LastingEffect(
        what=f"{vm.name} has returned to the disks of snapshot {target.name} and lost its former "
        "state, but the restore has not finished",
        remedy=f"the node finishes it and {rest}; see `novacron vm show {vm.name}`",
    )


def check_room_in_trash(what: str, vm: Vm) -> None:
    """Raise VmCapacityError (*what*) if the record of *vm* can take no further trash entry."""
    check_room_for_snapshot(what, vm)
    if len(trash_entries_of_vm(vm)) >= MAX_TRASH_ENTRIES_PER_VM:
        raise VmCapacityError(
            what,
            why=f"the trash has reached its limit of {MAX_TRASH_ENTRIES_PER_VM} earlier states of this VM",
            remedy=f"purge them: novacron trash purge --vm {vm.name}; or shorten the retention period",
            key="orchestration.trash_retention",
        )


def vm_at_snapshot(vm: Vm, snapshot: Snapshot) -> Vm:
    """Return *vm* with the hardware and read-only disks of *snapshot*, and its NIC and disk limits."""
    hardware = (snapshot.hardware or vm.hardware()).without_plugged()
    then = remembering_removed(vm, vm.with_hardware(hardware))
    current = {nic.id: nic for nic in vm.nics}
    writable = {disk.id for disk in writable_disks(hardware)}
    # A disk from a backup has a new id.
    present = {key: one for one in writable_disks(vm) for key in (one.id, one.name)}

    def with_current_limits(disk: Disk) -> Disk:
        now = present.get(disk.id) or present.get(disk.name)
        return with_limits_of(now, disk) if now else returning(disk, then)

    disks = [
        with_current_limits(disk).model_copy(update={"file": snapshot.disks[disk.id]})
        if disk.id in writable
        else disk
        for disk in hardware.disks
        if disk.id not in writable or disk.id in snapshot.disks
    ]
    nics = [_with_current_settings(nic, current.get(nic.id), then) for nic in hardware.nics]
    changes = {"disks": tuple(disks), "nics": tuple(nics), "current": snapshot.id}
    return then.model_copy(update=changes)


def _as_saved(vm: Vm, snapshot: Snapshot) -> Vm:
    """Return *vm* with the hot-plugged vCPUs and DIMMs that the memory of *snapshot* expects."""
    saved = snapshot.hardware
    if saved is None or not (saved.has_plugged or saved.has_ejected):
        return vm
    return vm.with_layout_of(saved)


def _with_current_settings(nic: Nic, current: Nic | None, vm: Vm) -> Nic:
    """Return a snapshot's NIC with the host-side settings that the NIC has now."""
    if current is None:
        # Its ports were released with it, and may be published on another NIC by now.
        return returning(nic, vm).model_copy(update={"publish": ()})
    kept = ("publish", "anti_spoofing", "host_loopback", "trunk")
    nic = with_limits_of(current, nic)
    return nic.model_copy(update={name: getattr(current, name) for name in kept})


def _writable_volumes(hardware: Hardware) -> list[tuple[str, str]]:
    return [(disk.pool, disk.file) for disk in writable_disks(hardware)]
