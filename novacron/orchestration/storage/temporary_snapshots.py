"""Snapshots that exist while an export, a backup or a round to another site reads them.

The VM is held only while one is created and deleted, so it can be used, stopped, started and
replicated in between, and its guest never waits for the reader.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field

import trio

from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import Use, reader_of
from novacron.orchestration.storage.capture import Capture, capture
from novacron.orchestration.vms.nic_warnings import as_warning
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.shared_volumes import with_leftovers
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import TaskArguments, UndoStep, check_done
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmError
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Snapshot, Vm

SWEEP_INTERVAL_SECONDS = 60.0

Preparation = Callable[[Vm, Guest | None], Awaitable[None]]


class CreateExportSnapshot(TaskArguments):
    KIND = "vm.export.prepare"
    TRAITS = Traits(
        title="Preparing the export of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks="export {}",
            displaces_view=True,
            failover="yields",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    snapshot: str
    """The snapshot's name, which is random and identifies its reader."""


class DeleteExportSnapshot(TaskArguments):
    KIND = "vm.export.cleanup"
    TRAITS = Traits(
        title="Ending the export of {}",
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
            needs_whole_disks=True,
            displaces_view=True,
            failover="yields",
            is_brief=False,
            despite_rollback=True,
        ),
    )
    id: VmId
    snapshot: str


class CreateBackupSnapshot(CreateExportSnapshot):
    KIND = "backup.prepare"
    TRAITS = Traits(
        title="Preparing the backup of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks="back up {}",
            displaces_view=True,
            failover="yields",
            is_brief=True,
            despite_rollback=False,
        ),
    )


class DeleteBackupSnapshot(DeleteExportSnapshot):
    KIND = "backup.cleanup"
    TRAITS = Traits(
        title="Ending the backup of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="none",
            pools="not given up",
            needs_whole_disks=True,
            displaces_view=True,
            failover="yields",
            is_brief=True,
            despite_rollback=True,
        ),
    )


class CreateSiteSnapshot(CreateExportSnapshot):
    KIND = "site.prepare"
    TRAITS = Traits(
        title="Beginning a copy round of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks="copy {} to another site",
            displaces_view=True,
            failover="yields",
            is_brief=True,
            despite_rollback=False,
        ),
    )


class DeleteSiteSnapshot(DeleteExportSnapshot):
    KIND = "site.cleanup"
    TRAITS = Traits(
        title="Ending a copy round of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="none",
            pools="not given up",
            needs_whole_disks=True,
            displaces_view=True,
            failover="yields",
            is_brief=True,
            despite_rollback=True,
        ),
    )


_TASK_KINDS: dict[Use, tuple[type[CreateExportSnapshot], type[DeleteExportSnapshot]]] = {
    Use.EXPORT: (CreateExportSnapshot, DeleteExportSnapshot),
    Use.BACKUP: (CreateBackupSnapshot, DeleteBackupSnapshot),
    Use.ROUND: (CreateSiteSnapshot, DeleteSiteSnapshot),
}


class ReleaseSnapshot(UndoStep):
    KIND = "drop_snapshot"
    id: VmId
    name: str


@dataclass
class _Request:
    bitmap: str
    prepare: Preparation | None
    capture: Capture | None = None


@dataclass
class _Step:
    run: Callable[[TaskContext], Awaitable[Capture]]
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    running: trio.Lock = field(default_factory=trio.Lock)


class TemporarySnapshots:
    def __init__(self, host: Host, overlays: Overlays) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._claims = host.power.claims
        self.overlays = self._overlays = overlays
        self._shared = overlays.shared
        self._steps: dict[str, _Step] = {}
        self._requests: dict[str, _Request] = {}
        self._readers: Counter[str] = Counter()
        """All by the snapshot's name."""
        self.controller = Controller(
            "delete leftover temporary snapshots", self._sweep, resync=SWEEP_INTERVAL_SECONDS
        )
        for create, delete in _TASK_KINDS.values():
            host.tasks.register(create, self._shared.leased(self._create_snapshot))
            host.tasks.register(delete, self._shared.leased(self._delete_snapshot))
        host.tasks.register_undo(
            ReleaseSnapshot, lambda step: self._release(step.id, step.name), safe_later=True
        )

    @contextlib.asynccontextmanager
    async def reading(self, vm: Vm, name: str) -> AsyncIterator[None]:
        """Keep the snapshot *name* during the block. Its last reader has it deleted."""
        self._readers[name] += 1
        try:
            yield
        finally:
            self._readers -= Counter([name])
            if name not in self._readers:
                with trio.CancelScope(shield=True), contained("delete a snapshot", vm.name):
                    await self._release(vm.id, name)

    async def create(
        self, vm: Vm, name: str, caller: str, bitmap: str = "", prepare: Preparation | None = None
    ) -> Capture:
        """Create a snapshot, inside :meth:`reading`. Raises VmError.

        *prepare* runs first, with the VM held. The dirty bitmap *bitmap* records all later writes.
        """
        request = self._requests[name] = _Request(bitmap, prepare)
        try:
            arguments = _TASK_KINDS[reader_of(name)][0](id=vm.id, snapshot=name)
            task = await self._tasks.enqueue(arguments, vm.name, caller=caller, holds=[vm.id])
            check_done(await self._tasks.wait_ended(task.id))
        finally:
            del self._requests[name]
        assert request.capture is not None
        return request.capture

    async def hold(
        self, vm: Vm, name: str, caller: str, run: Callable[[TaskContext], Awaitable[Capture]]
    ) -> None:
        """Have the task of :meth:`create` call *run* instead, which never outlasts this call."""
        step = self._steps[name] = _Step(run)
        try:
            arguments = _TASK_KINDS[reader_of(name)][0](id=vm.id, snapshot=name)
            task = await self._tasks.enqueue(arguments, vm.name, caller=caller, holds=[vm.id])
            check_done(await self._tasks.wait_ended(task.id))
        finally:
            del self._steps[name]
            step.scope.cancel()
            with trio.CancelScope(shield=True):
                async with step.running:
                    pass

    async def confirm_read(self, vm: Vm, name: str) -> None:
        """Raise VmError unless the snapshot *name* of *vm* has been intact until now."""
        await self._shared.confirm_read(vm)
        if all(one.name != name for one in self._inventory.get(vm.id).snapshots):
            raise interrupted_error(vm.name, name)

    async def wait_deleted(self, vm: Vm, name: str) -> None:
        """Wait for the deletion that the last reader has queued."""
        for task in self._tasks.active(vm.id):
            if task.arguments.get("snapshot") == name:
                await self._tasks.wait_ended(task.id)

    async def _sweep(self, key: str) -> None:
        """Delete the temporary snapshots left by a node that stopped."""
        for vm in list(self._inventory.vms.values()):
            for name in (one.name for one in vm.snapshots if one.temporary):
                if name not in self._readers and not self._pools.absence_error(
                    {vm.pool} - self._pools.given_up
                ):
                    with contained("delete a snapshot", vm.name):
                        await self._release(vm.id, name)

    async def _create_snapshot(self, task: TaskContext, arguments: CreateExportSnapshot) -> None:
        if (step := self._steps.get(arguments.snapshot)) is not None:
            async with step.running:
                with step.scope:
                    await trio.lowlevel.checkpoint_if_cancelled()
                    await task.commit(result=_result(await step.run(task)))
                    return
        request = self._requests.get(arguments.snapshot)
        if request is None:
            raise interrupted_error(task.task.subject, arguments.snapshot)
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm = self._inventory.get(arguments.id)
        if request.prepare is not None:
            await request.prepare(vm, guest)
        freezes = (
            vm.freeze_sites if reader_of(arguments.snapshot) is Use.ROUND else vm.freeze_backups
        )
        request.capture = await capture(
            task, self._pools, self._overlays, vm, guest, request.bitmap, freezes=freezes
        )
        # It never becomes `current`, so no other snapshot gets it as its parent.
        snapshot = Snapshot(
            name=arguments.snapshot,
            disks={disk.id: disk.file for disk in writable_disks(vm)},
            hardware=vm.hardware(),
            temporary=True,
        )
        result = _result(request.capture)
        await self._inventory.modify(
            vm.id,
            lambda now: now.model_copy(update={"snapshots": (*now.snapshots, snapshot)}),
            lambda *changes: task.commit(*changes, result=result),
        )

    async def _release(self, id: VmId, name: str) -> None:
        """Queue the deletion of a temporary snapshot that exists, or that a task may yet create."""
        vm = self._inventory.vms.get(id)
        queued = {
            task.kind for task in self._tasks.active(id) if task.arguments.get("snapshot") == name
        }
        create, delete = _TASK_KINDS[reader_of(name)]
        if vm is None or delete.KIND in queued:
            return
        exists = create.KIND in queued or any(one.name == name for one in vm.snapshots)
        # Any task removes what a killed node has left of a view.
        if exists or await self._claims.has_leftover_view(id):
            arguments = delete(id=id, snapshot=name)
            await self._tasks.enqueue(arguments, vm.name, holds=[id], resumes=True)

    async def _delete_snapshot(self, task: TaskContext, arguments: DeleteExportSnapshot) -> None:
        await self.remove(task, arguments.id, arguments.snapshot)
        await task.commit()

    async def remove(self, task: TaskContext, id: VmId, name: str) -> None:
        vm = self._inventory.vms.get(id)
        if vm is not None:
            discarded = [
                (disk.pool, snapshot.disks[disk.id])
                for snapshot in vm.snapshots
                if snapshot.name == name
                for disk in writable_disks(snapshot.hardware or vm)
            ]
            await self._inventory.modify(
                vm.id, lambda now: with_leftovers(_without_snapshot(now, name), discarded)
            )
            await self._claims.revoke(name)
            # Each round adds an overlay, so their merges cannot wait for the end of a long backup.
            use = Use.BRIEF_TASK if reader_of(name) is Use.ROUND else Use.MERGE
            await self._overlays.consolidate(vm.id, discarded, task, use=use)


def _result(captured: Capture) -> dict[str, object]:
    vm = captured.vm
    return {"id": vm.id, "name": vm.name, "frozen": captured.frozen, **as_warning(captured.notes)}


def interrupted_error(vm_name: str, name: str) -> VmError:
    reader = reader_of(name).value
    return VmError(
        f"the {reader} of {vm_name} was interrupted",
        why="the client disconnected" if reader == "export" else "its task has ended",
        remedy=f"run the {reader} again",
    )


def _without_snapshot(vm: Vm, name: str) -> Vm:
    """Return *vm* without the snapshot *name*, reparenting children (earlier releases had some)."""
    parents = {one.id: one.parent for one in vm.snapshots if one.name == name}
    rest = tuple(
        one.model_copy(update={"parent": parents.get(one.parent or "", one.parent)})
        for one in vm.snapshots
        if one.id not in parents
    )
    current = parents.get(vm.current or "", vm.current)
    return vm.model_copy(update={"snapshots": rest, "current": current})
