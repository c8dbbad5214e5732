"""Exports: a VM sent to a client as an archive.

An export holds the VM only while it creates and deletes a temporary snapshot, so the VM can be used,
stopped and started in between. The pool needs room for a compressed copy of one disk at a time.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

import trio

from novacron.orchestration.containment import contained
from novacron.orchestration.vms.capture import Capture, capture
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.overlays import Overlays
from novacron.stored import new_id
from novacron.tasks.queue import ENDED, Task, TaskContext, Tasks
from novacron.tasks.record import TaskArguments, UndoStep, check_done
from novacron.vm import archive
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.spec import Snapshot, Vm
from novacron.vm.storage.pools import Pools

POLL_INTERVAL_SECONDS = 1.0
SWEEP_INTERVAL_SECONDS = 60.0


class CreateExportSnapshot(TaskArguments):
    KIND = "vm.export.prepare"
    id: str
    snapshot: str
    """The snapshot's name, which is random and identifies the export."""


class Export(TaskArguments):
    KIND = "vm.export"
    id: str
    snapshot: str


class DeleteExportSnapshot(TaskArguments):
    KIND = "vm.export.cleanup"
    id: str
    snapshot: str


class ReleaseSnapshot(UndoStep):
    KIND = "drop_snapshot"
    id: str
    name: str


class _ExportClient:
    """A client that is downloading a VM archive."""

    def __init__(self) -> None:
        self.sender, self.chunks = trio.open_memory_channel[bytes](0)
        self.capture: Capture | None = None


class VmExports:
    def __init__(
        self, inventory: Inventory, pools: Pools, tasks: Tasks, overlays: Overlays
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._tasks = tasks
        self._overlays = overlays
        self._clients: dict[str, _ExportClient] = {}
        """By the name of the temporary snapshot."""
        self._being_read: set[str] = set()
        tasks.register(CreateExportSnapshot, self._create_export_snapshot)
        tasks.register(Export, self._stream_vm_archive)
        tasks.register(DeleteExportSnapshot, self._delete_export_snapshot, despite_rollback=True)
        tasks.register_undo(
            ReleaseSnapshot, lambda step: self._release(step.id, step.name), safe_later=True
        )

    async def send(self, reference: str, caller: str) -> AsyncIterator[bytes]:
        """Stream an archive of the VM's current state. Raises VmError, possibly midway."""
        vm = self._inventory.find_vm(reference)
        name = f"export-{new_id()[:8]}"
        client = self._clients[name] = _ExportClient()
        try:
            prepare = CreateExportSnapshot(id=vm.id, snapshot=name)
            task = await self._tasks.enqueue(prepare, vm.name, caller=caller, holds=[vm.id])
            check_done(await self._tasks.wait_ended(task.id))
            export = Export(id=vm.id, snapshot=name)
            task = await self._tasks.enqueue(export, vm.name, caller=caller)
            while chunk := await self._next_chunk(client, task):
                yield chunk
        finally:
            client.chunks.close()
            del self._clients[name]
            if name not in self._being_read:
                with trio.CancelScope(shield=True), contained("clean up after an export", vm.name):
                    await self._release(vm.id, name)
        check_done(await self._tasks.wait_ended(task.id))

    async def sweep(self) -> None:
        """Periodically delete temporary snapshots left by exports on a node that stopped."""
        while True:
            for vm in list(self._inventory.vms.values()):
                for name in (one.name for one in vm.snapshots if one.temporary):
                    unused = name not in self._clients and name not in self._being_read
                    if unused and not self._pools.absence_error({vm.pool}):
                        with contained("clean up after an export", vm.name):
                            await self._release(vm.id, name)
            await trio.sleep(SWEEP_INTERVAL_SECONDS)

    async def _next_chunk(self, client: _ExportClient, task: Task) -> bytes:
        """Return the next chunk of the archive, or empty bytes once *task* has ended."""
        while True:
            with trio.move_on_after(POLL_INTERVAL_SECONDS), contextlib.suppress(trio.EndOfChannel):
                return await client.chunks.receive()
            if client.sender.statistics().open_send_channels == 0:
                await self._tasks.wait_ended(task.id)
            if (await self._tasks.watch(task.id))["state"] in ENDED:
                return b""

    async def _create_export_snapshot(
        self, task: TaskContext, arguments: CreateExportSnapshot
    ) -> None:
        client = self._clients.get(arguments.snapshot)
        if client is None:
            raise _client_disconnected_error(task)
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm = self._inventory.find_vm(arguments.id)
        client.capture = await capture(task, self._pools, self._overlays, vm, guest)
        # It never becomes `current`, so no other snapshot gets it as its parent.
        snapshot = Snapshot(
            name=arguments.snapshot,
            disks={disk.id: disk.file for disk in writable_disks(vm)},
            hardware=vm.hardware(),
            temporary=True,
        )
        result = {"id": vm.id, "name": vm.name, "frozen": client.capture.frozen}
        await self._inventory.modify(
            vm.id,
            lambda now: now.model_copy(update={"snapshots": (*now.snapshots, snapshot)}),
            lambda *changes: task.commit(*changes, result=result),
        )

    async def _stream_vm_archive(self, task: TaskContext, arguments: Export) -> None:
        name = arguments.snapshot
        await task.record_undo(ReleaseSnapshot(id=arguments.id, name=name))
        client = self._clients.get(name)
        if client is None or client.capture is None:
            raise _client_disconnected_error(task)
        self._being_read.add(name)
        try:
            with client.sender:
                await archive.export(
                    self._pools,
                    client.capture.vm,
                    client.sender.send,
                    images=self._inventory.images,
                    state=client.capture.state,
                    progress=lambda done, total: task.progress("sending", done, total, "bytes"),
                )
        except trio.BrokenResourceError:
            raise _client_disconnected_error(task) from None
        finally:
            self._being_read.discard(name)
        await self._release(arguments.id, name)
        await task.commit(result={"id": arguments.id, "name": client.capture.vm.name})

    async def _release(self, id: str, name: str) -> None:
        """Queue the deletion of a temporary snapshot that exists, or that a task may yet create."""
        vm = self._inventory.vms.get(id)
        queued = {
            task.kind for task in self._tasks.active(id) if task.arguments.get("snapshot") == name
        }
        if vm is None or DeleteExportSnapshot.KIND in queued:
            return
        if CreateExportSnapshot.KIND in queued or any(one.name == name for one in vm.snapshots):
            arguments = DeleteExportSnapshot(id=id, snapshot=name)
            await self._tasks.enqueue(arguments, vm.name, holds=[id], resumes=True)

    async def _delete_export_snapshot(
        self, task: TaskContext, arguments: DeleteExportSnapshot
    ) -> None:
        vm = self._inventory.vms.get(arguments.id)
        if vm is not None:
            discarded = [
                (disk.pool, snapshot.disks[disk.id])
                for snapshot in vm.snapshots
                if snapshot.name == arguments.snapshot
                for disk in writable_disks(snapshot.hardware or vm)
            ]
            await self._inventory.modify(
                vm.id, lambda now: _without_snapshot(now, arguments.snapshot)
            )
            await self._overlays.consolidate(vm.id, discarded, task)
        await task.commit()


def check_not_exporting(vm: Vm, what: str) -> None:
    """Raise VmConflictError, with *what* as its summary, if *vm* is being exported."""
    if any(snapshot.temporary for snapshot in vm.snapshots):
        raise VmConflictError(
            what,
            why=f"{vm.name} is being exported",
            remedy="wait for the export, or cancel it: novacron task list",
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


def _client_disconnected_error(task: TaskContext) -> VmError:
    return VmError(
        f"the export of {task.task.subject} was interrupted",
        why="the client disconnected",
        remedy="run the export again",
    )
