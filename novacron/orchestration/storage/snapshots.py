"""Creating, restoring and deleting VM snapshots, also while the VM runs."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Annotated

import trio

from novacron.files.stored import OMITTED_IF_EMPTY, new_id
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import reader_of
from novacron.orchestration.host.costs import (
    CostlyTask,
    cost_of_disks,
    disks_of,
)
from novacron.orchestration.host.fence import shares_volumes
from novacron.orchestration.host.promises import Change
from novacron.orchestration.host.record_size import check_room_for_snapshot
from novacron.orchestration.host.unfinished_disks import with_task_check
from novacron.orchestration.storage.requests import DeleteSnapshot, RestoreSnapshot, TakeSnapshot
from novacron.orchestration.storage.restores import VmRestores, vm_at_snapshot
from novacron.orchestration.vms.nic_warnings import as_warning
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.shared_volumes import with_leftovers, without_leftovers
from novacron.orchestration.vms.trash.entries import with_snapshot_added, without_snapshot
from novacron.orchestration.vms.trash.store import pools_of_vm
from novacron.tasks import conditions
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.references import find
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices import state_files
from novacron.vm.devices.registry import check_state_can_be_saved, writable_disks
from novacron.vm.errors import VmCapacityError, VmConflictError, VmError, VmNotFoundError
from novacron.vm.live import attached_backup, ejections, saved_memory
from novacron.vm.live import overlays as live_layers
from novacron.vm.live.memory_rounds import MemoryRounds
from novacron.vm.qemu import ram_padding
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Snapshot, Vm
from novacron.vm.storage import allocation, volumes
from novacron.vm.storage.drivers import driver_for

if TYPE_CHECKING:
    from novacron import responses

__all__ = ["Snapshots", "vm_at_snapshot"]

log = logging.getLogger("novacron.vm")


class SnapshotTask(CostlyTask):
    KIND = "vm.snapshot"
    TRAITS = Traits(
        title="Taking a snapshot of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes="snapshot"),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("link", "pool"),
        reads=None,
        holds=Holding(
            effect="pause",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="yields",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    snapshot: str
    name: str
    memory: bool = True

    def cost(self, host: Host) -> str:
        text = "the snapshot takes {}, the full size of its disks, until it is deleted"
        return cost_of_disks(host.pools, disks_of(host, self.id), text)


class RestoreTask(CostlyTask):
    KIND = "vm.restore"
    TRAITS = Traits(
        title="Rolling {} back to a snapshot",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="pause",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    snapshot: str
    discard: Annotated[bool, OMITTED_IF_EMPTY] = False

    def cost(self, host: Host) -> str:
        if (vm := host.inventory.vms.get(self.id)) is None:
            return ""
        earlier = (snapshot for snapshot in vm.snapshots if snapshot.id == self.snapshot)
        disks = [disk for snapshot in earlier for disk in (snapshot.hardware or vm).disks]
        text = "the restore takes {} more, until the present disks are purged from the trash"
        if self.discard:
            text = (
                "the restore takes {} until the present disks are wiped; "
                "without room for that, it reuses their space"
            )
        return cost_of_disks(host.pools, disks, text)


class DeleteSnapshotTask(TaskArguments):
    KIND = "vm.snapshot.delete"
    TRAITS = Traits(
        title="Deleting a snapshot of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="none",
            pools="not scrapped",
            needs_whole_disks=True,
            displaces_view=True,
            failover="yields",
            is_brief=False,
            despite_rollback=True,
        ),
    )
    id: VmId
    snapshot: str
    gone: tuple[tuple[str, str], ...] = ()
    """The snapshot's volumes; a resumed task can no longer find them in the VM's record."""


class RemoveFile(UndoStep):
    KIND = "remove_file"
    pool: str
    file: str
    """Named after a snapshot's id, which is never reused."""


class ForgetSnapshot(UndoStep):
    """Takes a snapshot out of the record, which has had to be published before the task could end."""

    KIND = "forget_snapshot"
    id: VmId
    generation: int
    snapshot: str


def find_snapshot(vm: Vm, reference: str) -> Snapshot:
    return find(
        reference,
        {snapshot.id: snapshot for snapshot in vm.visible_snapshots()},
        lambda one: one.name,
        f"snapshot of {vm.name} called",
        f"novacron vm snapshots {vm.name}",
    )


class Snapshots:
    def __init__(self, host: Host, overlays: Overlays, restores: VmRestores) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._tasks = host.tasks
        self._projects = host.admission.projects
        self._overlays = overlays
        self._shared = overlays.shared
        self._restores = restores
        host.tasks.register(SnapshotTask, self._shared.leased(self._run_snapshot_task))
        host.tasks.register(RestoreTask, self._run_restore_task)
        host.tasks.register(DeleteSnapshotTask, self._shared.leased(self._run_delete_task))
        host.tasks.register_undo(RemoveFile, self._remove_saved_file, safe_later=True)
        host.tasks.register_undo(ForgetSnapshot, self._forget_snapshot)

    def find(self, vm: Vm, reference: str) -> Snapshot:
        """Look up a snapshot of *vm* by name or id. Raises VmNotFoundError, VmInvalidError."""
        return find_snapshot(vm, reference)

    async def create(self, request: TakeSnapshot, caller: str) -> Task:
        """Queue a task that creates a snapshot, with memory if requested. Raises VmError."""
        vm = self._inventory.get(request.vm)
        arguments = SnapshotTask(
            id=vm.id, snapshot=new_id(), name=request.name, memory=request.memory
        )
        await self._check_can_create(vm, arguments)
        return await self._tasks.enqueue(arguments, vm.name, caller=caller, holds=[vm.id])

    def plan_create(self, request: TakeSnapshot) -> Change:
        vm = self._inventory.get(request.vm)
        snapshot = Snapshot(
            name=request.name, disks={disk.id: disk.file for disk in writable_disks(vm)}
        )
        arguments = SnapshotTask(
            id=vm.id, snapshot=snapshot.id, name=request.name, memory=request.memory
        )

        async def check() -> None:
            await self._check_can_create(vm, arguments)
            await allocation.require_thin_room(self._pools, vm.disks, f"a snapshot of {vm.name}")

        change = Change(edited=[with_snapshot_added(vm, snapshot)], check=check)
        return with_task_check(change, SnapshotTask, vm)

    async def _check_can_create(self, vm: Vm, arguments: SnapshotTask) -> None:
        for snapshot in vm.visible_snapshots():
            if snapshot.name.lower() == arguments.name.lower():
                conditions.check_absent("snapshot", exists=True)
                raise VmConflictError(
                    f"{vm.name} already has a snapshot named {snapshot.name}",
                    remedy=f"choose another name, or delete the snapshot: novacron vm snapshots {vm.name} --delete {snapshot.name}",
                )
        self._overlays.check_snapshot_limit(vm)
        check_room_for_snapshot(f"cannot create another snapshot of {vm.name}", vm)
        memory = arguments.memory and self._power.state(vm.id).has_qemu
        if memory:
            check_state_can_be_saved(
                await self._hypervisor.hardware(vm),
                f"cannot save the memory of {vm.name}",
                "snapshot only the disks with --no-memory",
            )
        if not memory and not writable_disks(vm):
            raise VmConflictError(
                f"cannot create a snapshot of {vm.name}",
                why=f"{vm.name} has no disk, and only a running VM has memory to save",
            )
        if (charged := self._with_charge(vm, Snapshot(name=arguments.name, disks={}))).thick_bytes:
            what = f"cannot create a snapshot of {vm.name}"
            await self._projects.check(with_snapshot_added(vm, charged), what)
            await allocation.require_room(self._pools, vm.disks, f"a snapshot of {vm.name}")
        if memory and (guest := self._power.state(vm.id).guest) is not None:
            rounds = MemoryRounds((await self._hypervisor.hardware(vm)).memory_bytes)
            size = rounds.required_bytes(running=guest.state != "paused")
            overlay_bytes = allocation.by_pool(self._pools, vm.disks)[vm.pool]
            await self._require_space_for_memory(vm, size + overlay_bytes)
        else:
            await self._pools.require_space(self._pools.get(vm.pool), 0, "a snapshot")

    def _with_charge(self, vm: Vm, snapshot: Snapshot) -> Snapshot:
        sizes = (disk.size_bytes for disk in allocation.thick_disks(self._pools, vm.disks))
        return snapshot.model_copy(update={"thick_bytes": sum(sizes)})

    async def _require_space_for_memory(self, vm: Vm, size: int) -> None:
        what = f"a snapshot with the memory of {vm.name}"
        try:
            await self._pools.require_space(self._pools.get(vm.pool), size, what, staged=False)
        except VmCapacityError as exc:
            raise type(exc)(
                exc.what,
                why=exc.why,
                remedy=f"{exc.remedy}; a paused VM's memory needs half as much space as a running "
                "one's, and --no-memory needs none",
                key=exc.key,
            ) from exc

    async def _run_snapshot_task(self, context: TaskContext, arguments: SnapshotTask) -> None:
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm = self._inventory.get(arguments.id)
        await self._check_can_create(vm, arguments)
        with_memory = guest is not None and arguments.memory
        hardware = vm.hardware()
        if guest is not None and with_memory:
            what = f"cannot save the memory of {vm.name}"
            await attached_backup.check_detached(guest, what)
            running = await ejections.follow_in_task(self._hypervisor, guest, vm)
            await ejections.check_undamaged(
                guest, running, what, "restart the VM, or use --no-memory"
            )
            hardware = running.trimmed()  # so that the VM still fits earlier releases
        snapshot = Snapshot(
            id=arguments.snapshot,
            name=arguments.name,
            parent=vm.current,
            disks={disk.id: disk.file for disk in writable_disks(vm)},
            hardware=hardware,
            memory=_saved_memory_path(vm, arguments.snapshot) if with_memory else None,
            state_files=state_files.snapshot_copies(vm, arguments.snapshot),
        )
        snapshot = self._with_charge(vm, snapshot)
        what = f"cannot create a snapshot of {vm.name}"
        async with (
            self._projects.reserving(with_snapshot_added(vm, snapshot), what)
            if snapshot.thick_bytes
            else contextlib.nullcontext()
        ):
            await self._take(context, vm, guest, snapshot)

    async def _take(
        self, context: TaskContext, vm: Vm, guest: Guest | None, snapshot: Snapshot
    ) -> None:
        for file in snapshot.saved_files():
            await context.record_undo(RemoveFile(pool=vm.pool, file=file))
        await self._shared.list_leftovers(vm, _saved_files(vm, snapshot))
        context.progress("preparing disks")
        overlays = await self._overlays.prepare(context, vm)

        async def snapshot_disks_and_state() -> None:
            if guest is not None:
                await live_layers.switch_overlays(guest, overlays)
            await state_files.save(self._pools, vm, snapshot.state_files)

        async def snapshot_paused(check_devices: Callable[[], Awaitable[None]]) -> None:
            await check_devices()
            await snapshot_disks_and_state()

        notes: list[str] = []
        if guest is None:
            await snapshot_disks_and_state()
        elif snapshot.memory is None:
            async with guest.frozen(is_wanted=vm.freeze_backups) as freeze:
                await snapshot_disks_and_state()
            notes += freeze.notes()
        else:
            size = (snapshot.hardware or vm).memory_bytes
            padded = ram_padding.is_padded(await ram_padding.running_bytes(guest))
            what = f"cannot save the memory of {vm.name}"
            async with ejections.watching(guest, snapshot.hardware or vm, what) as check_devices:
                saved = await saved_memory.save(
                    guest,
                    driver_for(self._pools, vm.pool),
                    snapshot.memory,
                    partial(snapshot_paused, check_devices),
                    lambda part: context.progress("saving memory", int(part * size), size, "bytes"),
                    rounds=MemoryRounds(size),
                    require_space=partial(self._require_space_for_memory, vm),
                )
            snapshot = snapshot.model_copy(
                update={
                    "memory_bytes": saved.bytes,
                    "paused_seconds": saved.paused_seconds,
                    "padded_ram": padded,
                }
            )
        if snapshot.thick_bytes:
            taken = with_snapshot_added(self._inventory.get(vm.id), snapshot)
            notes += await self._restores.notes_on_room(taken, snapshot)
        result = {
            "id": vm.id,
            "name": vm.name,
            "snapshot": snapshot.name,
            "memory_bytes": snapshot.memory_bytes,
            "paused_seconds": round(snapshot.paused_seconds, 3),
            **as_warning(notes),
        }
        await self._record(context, vm, snapshot, result)

    async def _record(
        self, context: TaskContext, vm: Vm, snapshot: Snapshot, result: Mapping[str, object]
    ) -> None:
        """Add *snapshot* to the VM's record, and commit the task once no other node would lack it."""

        def add(now: Vm) -> Vm:
            now = without_leftovers(now, _saved_files(vm, snapshot))
            return with_snapshot_added(now, snapshot).model_copy(update={"current": snapshot.id})

        if not shares_volumes(vm) and not self._pools.get(vm.pool).shared:
            await self._inventory.modify(vm.id, add, partial(context.commit, result=result))
            return
        undo = ForgetSnapshot(id=vm.id, generation=vm.generation, snapshot=snapshot.id)
        store = partial(context.record_undo, undo)
        await self._inventory.modify(vm.id, add, store, must_be_shared=not shares_volumes(vm))
        await self._shared.publish(vm)
        await context.commit(result=result)

    async def _forget_snapshot(self, step: ForgetSnapshot) -> None:
        vm = self._inventory.vms.get(step.id)
        if vm is not None and vm.generation == step.generation:
            await self._inventory.modify(vm.id, partial(_discarding, step.snapshot))

    async def _remove_saved_file(self, step: RemoveFile) -> None:
        """Delete a failed snapshot's saved memory or state file, unless its VM has left this node."""
        if vm := self._inventory.vms.get(VmId(PurePosixPath(step.file).parent.name)):
            await self._shared.as_owner(
                vm.id, partial(self._delete_files, vm, step.pool, [step.file])
            )

    async def _delete_files(self, vm: Vm, pool: str, files: Iterable[str]) -> None:
        await self._shared.publish(vm)
        for file in set(files) - volumes.other_files(self._inventory.get(vm.id), pool):
            await driver_for(self._pools, pool).delete(file)

    async def restore(
        self, request: RestoreSnapshot, caller: str, *, discard: bool = False
    ) -> Task:
        """Queue a task that restores a snapshot. Raises VmError.

        Later writes go to the trash, or with *discard* are deleted.
        """
        vm, snapshot = self._find_lasting(request, "restore")
        await self._restores.check(vm, snapshot, discard=discard)
        arguments = RestoreTask(id=vm.id, snapshot=snapshot.id, discard=discard)
        return await self._tasks.enqueue(
            arguments, vm.name, caller=caller, holds=[vm.id], resumes=not discard
        )

    def plan_restore(self, request: RestoreSnapshot, *, discard: bool) -> Change:
        vm, snapshot = self._find_lasting(request, "restore")
        return with_task_check(
            self._restores.describe(vm, snapshot, discard=discard), RestoreTask, vm
        )

    def _find_lasting(
        self, request: RestoreSnapshot | DeleteSnapshot, verb: str
    ) -> tuple[Vm, Snapshot]:
        vm = self._inventory.get(request.vm)
        snapshot = self.find(vm, request.snapshot)
        _check_not_export_snapshot(vm, snapshot, verb)
        return vm, snapshot

    async def _run_restore_task(self, context: TaskContext, arguments: RestoreTask) -> None:
        vm = self._inventory.get(arguments.id)
        snapshot = next((one for one in vm.snapshots if one.id == arguments.snapshot), None)
        if snapshot is None:
            raise _snapshot_deleted_error(vm, "restore")
        await self._restores.run(context, vm, snapshot, discard=arguments.discard)

    async def delete(self, request: DeleteSnapshot, caller: str) -> Task:
        """Queue a task that deletes a snapshot and merges its overlays while the VM runs."""
        vm, snapshot = self._find_lasting(request, "delete")
        arguments = DeleteSnapshotTask(
            id=vm.id, snapshot=snapshot.id, gone=_volumes_of(vm, snapshot)
        )
        return await self._tasks.enqueue(
            arguments, vm.name, caller=caller, holds=[vm.id], resumes=True
        )

    def plan_delete(self, request: DeleteSnapshot) -> Change:
        vm, snapshot = self._find_lasting(request, "delete")
        change = Change(edited=[without_snapshot(vm, snapshot.id)])
        return with_task_check(change, DeleteSnapshotTask, vm)

    async def _run_delete_task(self, context: TaskContext, arguments: DeleteSnapshotTask) -> None:
        vm = self._inventory.get(arguments.id)
        resumed = context.task.attempts > 1
        if not resumed and all(one.id != arguments.snapshot for one in vm.snapshots):
            raise _snapshot_deleted_error(vm, "delete")
        await self.remove(context, vm, arguments.snapshot, arguments.gone)

    async def remove(
        self, context: TaskContext, vm: Vm, snapshot_id: str, discarded: Iterable[tuple[str, str]]
    ) -> None:
        """Delete a snapshot or trash entry of *vm* with its volumes, and commit the task.

        Once the record is gone the task succeeds even if the merge fails: the snapshot is gone too.
        """
        for name in pools_of_vm(vm) - self._pools.given_up:
            await self._pools.check(self._pools.get(name))
        result: responses.VmResult = {"id": vm.id, "name": vm.name}
        files = [_saved_memory_path(vm, snapshot_id)]
        files += state_files.possible_copies(vm, snapshot_id)
        # A merge may have renamed its volumes since the task was submitted.
        current = [_volumes_of(vm, one) for one in vm.snapshots if one.id == snapshot_id]
        discarded = list(current[0] if current else discarded)
        await self._inventory.modify(vm.id, partial(_discarding, snapshot_id))
        is_published = False
        try:
            await self._shared.publish(vm)  # Or a fail-over would bring the snapshot back.
            is_published = True
            await self._delete_files(vm, vm.pool, files)
            if postponed := await self._overlays.consolidate(vm.id, discarded, context):
                result["warning"] = f"the snapshot's space will be freed later: {postponed}"
        except VmError as exc:
            if not is_published:
                raise
            log.warning("cannot merge disk overlays now: %s", exc, extra={"vm": vm.name})
            result["warning"] = f"the snapshot's space is not freed yet: {exc}"
            await self._restores.clean_up_later(vm, discarded, files)
        except trio.Cancelled:
            # A takeover cancels with an error, and its node may still have the snapshot.
            if context.cancelled and (is_published or not context.cancel_error):
                with trio.CancelScope(shield=True):
                    await self._restores.clean_up_later(vm, discarded, files)
                    late = "the snapshot was deleted before the cancellation; a new task frees its space"
                    await context.commit(result=result | {"warning": late})
            raise
        await context.commit(result=result)


def _saved_files(vm: Vm, snapshot: Snapshot) -> list[tuple[str, str]]:
    return [(vm.pool, file) for file in snapshot.saved_files()]


def _discarding(snapshot_id: str, vm: Vm) -> Vm:
    """Return *vm* without a snapshot, whose files become leftovers."""
    remaining = without_snapshot(vm, snapshot_id)
    files = [x for one in vm.snapshots if one.id == snapshot_id for x in _saved_files(vm, one)]
    return with_leftovers(
        remaining, [*files, *volumes.volumes_of(vm) - volumes.volumes_of(remaining)]
    )


def _volumes_of(vm: Vm, snapshot: Snapshot) -> tuple[tuple[str, str], ...]:
    """Return the (pool, name) of each volume that holds a disk of *snapshot*."""
    return tuple((disk.pool, disk.file) for disk in writable_disks(vm_at_snapshot(vm, snapshot)))


def _check_not_export_snapshot(vm: Vm, snapshot: Snapshot, verb: str) -> None:
    if snapshot.temporary:
        raise VmConflictError(
            f"cannot {verb} the snapshot {snapshot.name} of {vm.name}",
            why=f"the running {reader_of(snapshot.name).value} reads the snapshot and will delete it afterwards",
            remedy="wait for its task, or cancel it: novacron task list",
        )


def _snapshot_deleted_error(vm: Vm, verb: str) -> VmNotFoundError:
    return VmNotFoundError(
        f"cannot {verb} the snapshot of {vm.name}",
        why="an earlier task deleted the snapshot",
        remedy=f"list the remaining snapshots: novacron vm snapshots {vm.name}",
        missing="snapshot",
    )


def _saved_memory_path(vm: Vm, snapshot_id: str) -> str:
    return f"{volumes.directory_of(vm.id)}/{snapshot_id}.memory"
