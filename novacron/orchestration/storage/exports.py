"""Exports: a VM sent to a client as an archive.

The pool needs room for a compressed copy of one disk at a time.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator
from functools import partial

import trio

from novacron.files.stored import new_id
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import Use, snapshot_name
from novacron.orchestration.storage.capture import Capture
from novacron.orchestration.storage.temporary_snapshots import (
    ReleaseSnapshot,
    TemporarySnapshots,
    interrupted_error,
)
from novacron.orchestration.vms.nic_warnings import as_warning
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import ENDED, TaskArguments, check_done
from novacron.tasks.traits import Reading, Resource, Traits
from novacron.units import VmId
from novacron.vm.archive import packing

POLL_INTERVAL_SECONDS = 1.0


class Export(TaskArguments):
    KIND = "vm.export"
    TRAITS = Traits(
        title="Exporting {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("link",),
        reads=Reading(id_at="id", reader="export"),
        holds=None,
    )
    id: str
    snapshot: str


class _ExportClient:
    """A client that is downloading a VM archive."""

    def __init__(self) -> None:
        self.sender, self.chunks = trio.open_memory_channel[bytes](0)
        self.capture: Capture | None = None


class VmExports:
    def __init__(self, host: Host, snapshots: TemporarySnapshots) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._snapshots = snapshots
        self._clients: dict[str, _ExportClient] = {}
        """By the name of the temporary snapshot."""
        host.tasks.register(Export, self._stream_vm_archive)

    async def send(self, id: VmId, caller: str) -> AsyncGenerator[bytes, None]:
        """Stream an archive of the VM's current state. Raises VmError, possibly midway."""
        vm = self._inventory.get(id)
        name = snapshot_name(Use.EXPORT, new_id())
        client = self._clients[name] = _ExportClient()
        async with self._snapshots.reading(vm, name):
            try:
                client.capture = await self._snapshots.create(vm, name, caller)
                export = Export(id=vm.id, snapshot=name)
                task = await self._tasks.enqueue(export, vm.name, caller=caller)
                while chunk := await self._next_chunk(client, task):
                    yield chunk
            finally:
                client.chunks.close()
                del self._clients[name]
        check_done(await self._tasks.wait_ended(task.id))

    async def _next_chunk(self, client: _ExportClient, task: Task) -> bytes:
        """Return the next chunk of the archive, or empty bytes once *task* has ended."""
        while True:
            with trio.move_on_after(POLL_INTERVAL_SECONDS), contextlib.suppress(trio.EndOfChannel):
                return await client.chunks.receive()
            if client.sender.statistics().open_send_channels == 0:
                await self._tasks.wait_ended(task.id)
            if (await self._tasks.watch(task.id))["state"] in ENDED:
                return b""

    async def _stream_vm_archive(self, task: TaskContext, arguments: Export) -> None:
        name = arguments.snapshot
        await task.record_undo(ReleaseSnapshot(id=arguments.id, name=name))
        client = self._clients.get(name)
        if client is None or client.capture is None:
            raise interrupted_error(task.task.subject, name)
        try:
            async with self._snapshots.reading(client.capture.vm, name), client.sender:
                await packing.export(
                    self._pools,
                    client.capture.vm,
                    client.sender.send,
                    images=self._inventory.images,
                    state=client.capture.state,
                    confirm=partial(self._snapshots.confirm_read, client.capture.vm, name),
                    progress=lambda done, total: task.progress("sending", done, total, "bytes"),
                )
        except trio.BrokenResourceError:
            raise interrupted_error(task.task.subject, name) from None
        await task.commit(
            result={
                "id": arguments.id,
                "name": client.capture.vm.name,
                **as_warning(client.capture.notes),
            }
        )
