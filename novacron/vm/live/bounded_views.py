"""Views of a running VM's disks at one instant, which need neither an overlay nor much space.

Between each device and its disk goes a copy-before-write filter, which saves in a ``scratch`` file
what the guest overwrites. If that fails, QEMU lets the guest's write pass and fails every later
read of the view. The block job behind ``point_in_time`` fails the write instead, up to QEMU 10.0.

Nothing may change a disk's block nodes until :func:`release`.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Final

import trio

from novacron.component import JsonObject
from novacron.pacing import stalls
from novacron.record import Record
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.live import mirroring, overlays, scratch
from novacron.vm.live.disk_setup import block_backend
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS
from novacron.vm.live.saved_clusters import CORRECT_QEMU_VERSION, CorrectedView
from novacron.vm.live.scratch import Reader
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Disk
from novacron.vm.storage import bitmaps, block_nodes, nbd
from novacron.vm.storage.nbd import DiskReader
from novacron.vm.storage.pools import Pools

MIN_QEMU_VERSION: Final = (7, 1, 0)  # for on-cbw-error
_VIEW, _FILTER, _SCRATCH = "view", "filter", "scratch"  # A node is named READER-ROLE-SLOT.
_CHANGED: Final = "changed"
_WITH_DEPTHS: Final = {"allocation-depth": True}
_HOLE: Final = 1  # an extent flag in the context ALLOCATION


class BoundedView(Record):
    """One disk as it was at :func:`begin`."""

    guest: Guest
    reader: Reader
    disk: Disk
    device: str
    node: str
    backing_node: str
    size_bytes: int
    limit_bytes: int

    def name(self, role: str) -> str:
        return f"{self.reader}-{role}-{self.disk.slot}"

    async def bitmaps(self) -> set[str]:
        return await bitmaps.usable(self.guest, self.node)

    @contextlib.asynccontextmanager
    async def open_export(self, bitmap: str = "") -> AsyncIterator[DiskReader]:
        """Read the view, once with a *bitmap* and once without, as ``PoolDriver.open_export``."""
        async with self.connected(bitmap) as content, contextlib.AsyncExitStack() as stack:
            if bitmap or not self.backing_node:
                yield content
            else:
                name = self.name("backing")
                await _export(self.guest, name, self.backing_node)
                yield _Overlay(content, await _connect(stack, self.guest, name))

    @contextlib.asynccontextmanager
    async def connected(self, bitmap: str = "") -> AsyncIterator[DiskReader]:
        """Like :meth:`open_export`, but the holes of backing files count as data."""
        guest, view = self.guest, self.name(_VIEW)
        name = f"{view}-changes" if bitmap else view
        async with contextlib.AsyncExitStack() as stack:
            if bitmap:
                # A copy, since the bitmap keeps recording. Later writes only cost their reading.
                copy = {"node": view, "name": _CHANGED, "disabled": True}
                merge = bitmaps.merge_action(self.node, bitmap, view, _CHANGED)
                actions = [{"type": "block-dirty-bitmap-add", "data": copy}, merge]
                await guest.execute("transaction", {"actions": actions}, within=IO_TIMEOUT_SECONDS)
            await _export(guest, name, view, {"bitmaps": [_CHANGED]} if bitmap else None)
            context = nbd.BITMAP + _CHANGED if bitmap else nbd.ALLOCATION
            export = await _connect(stack, guest, name, context)
            if await block_nodes.query_version(guest) >= CORRECT_QEMU_VERSION:
                yield export
                return
            await _export(guest, saved := f"{name}-saved", self.name(_SCRATCH), _WITH_DEPTHS)
            depths = await _connect(stack, guest, saved, nbd.DEPTH)
            old = await _connect(stack, guest, saved)
            yield CorrectedView(export, depths, old, has_bitmap=bool(bitmap))

    async def check_scratch(self, pools: Pools) -> None:
        """Raise VmCapacityError if the view has ended because its scratch space is full."""
        node, limit_bytes = self.name(_SCRATCH), self.limit_bytes
        await scratch.check_not_full(pools, self.guest, self.reader, node, self.disk, limit_bytes)


async def _export(guest: Guest, name: str, node: str, more: JsonObject | None = None) -> None:
    export = {"type": "nbd", "id": name, "name": name, "node-name": node}
    await guest.execute("block-export-add", {**export, **(more or {})}, within=IO_TIMEOUT_SECONDS)


async def _connect(
    stack: contextlib.AsyncExitStack, guest: Guest, name: str, context: str = nbd.ALLOCATION
) -> nbd.Export:
    connection = trio.socket.from_stdlib_socket(await mirroring.connect_to_exports(guest))
    stream = await stack.enter_async_context(trio.SocketStream(connection))
    return await nbd.Export.open(stream, name, context)


class _Overlay:
    """The view of a disk that has a backing file. QEMU knows only the holes of its top volume."""

    def __init__(self, view: DiskReader, backing: nbd.Export) -> None:
        self._backing = backing
        self._view = view

    async def read(self, offset: int, length: int) -> memoryview:
        return await self._view.read(offset, length)

    async def extents(self, offset: int, length: int) -> list[nbd.Extent]:
        top = await self._view.extents(offset, length)
        backed = min(length, self._backing.size_bytes - offset)
        if backed <= 0 or all(one.flags != _HOLE for one in top):
            return top
        return list(through_holes(top, await self._backing.extents(offset, backed)))


def through_holes(top: Sequence[nbd.Extent], below: Sequence[nbd.Extent]) -> Iterator[nbd.Extent]:
    """Replace the unallocated extents of *top* with those *below*, which may end earlier."""
    index = 0
    for extent in top:
        start, end = extent.offset, extent.offset + extent.length
        while extent.flags == _HOLE and start < end and index < len(below):
            lower = below[index]
            if (stop := min(end, lower.offset + lower.length)) > start:
                yield nbd.Extent(start, stop - start, lower.flags)
                start = stop
            else:
                index += 1
        if start < end:
            yield nbd.Extent(start, end - start, extent.flags)


async def is_supported(guest: Guest) -> bool:
    return await block_nodes.query_version(guest) >= MIN_QEMU_VERSION


async def prepare(
    pools: Pools, guest: Guest, reader: Reader, disks: Sequence[Disk]
) -> list[BoundedView]:
    """Do all that may take long. Call :func:`release` afterwards, also if this fails."""
    if not await is_supported(guest):
        raise VmConflictError(
            scratch.failure(guest, reader),
            why="its QEMU is older than 7.1, and a full scratch file would stop the guest",
            remedy=f"install a newer QEMU, and run `novacron vm restart {guest.name}`",
        )
    limits = await scratch.reserve(pools, guest, reader, disks)
    backing, views = await block_nodes.backing_nodes(guest), []
    sizes = {
        one["node-name"]: one["image"]["virtual-size"]
        for one in await guest.execute("query-named-block-nodes", {"flat": True})
    }
    for disk, limit_bytes in zip(disks, limits, strict=True):
        device = await block_backend(guest, disk)
        if (node := device.get("node-name", "")) not in sizes:
            raise VmConflictError(
                scratch.failure(guest, reader),
                why=f"its QEMU does not have disk {disk.name} open",
                remedy=f"novacron vm restart {guest.name}",
            )
        below = backing.get(node, "")
        view = BoundedView(
            guest, reader, disk, device["qdev"], node, below, sizes[node], limit_bytes
        )
        await scratch.add(pools, guest, view.name(_SCRATCH), view.size_bytes, limit_bytes)
        # It ignores the guest's discards, each of which would otherwise take scratch space.
        saving = {
            "driver": "copy-before-write",
            "node-name": view.name(_FILTER),
            "file": node,
            "target": view.name(_SCRATCH),
            "on-cbw-error": "break-snapshot",
        }
        await guest.execute("blockdev-add", saving, within=IO_TIMEOUT_SECONDS)
        views.append(view)
    await mirroring.export(guest, {})
    return views


@contextlib.asynccontextmanager
async def one_instant(guest: Guest, views: Sequence[BoundedView]) -> AsyncIterator[None]:
    """Enclose the :func:`begin` of all *views*. If there are several, the guest is paused."""
    if len(views) < 2:
        yield
        return
    try:
        async with overlays.paused(guest):
            yield
    except BaseException:
        # At once: the thaw that follows would wait for the agent of a paused guest.
        with stalls.move_on_after(IO_TIMEOUT_SECONDS, shield=True), contextlib.suppress(VmError):
            await overlays.recover_guest(guest)
        raise


async def begin(view: BoundedView) -> None:
    """Make this the view's instant, inside :func:`one_instant`."""
    await _attach(view.guest, view.device, view.name(_FILTER))
    # Not earlier: a filter that has a reader lets nobody write past it.
    node = {"driver": "snapshot-access", "node-name": view.name(_VIEW), "file": view.name(_FILTER)}
    await view.guest.execute("blockdev-add", node, within=IO_TIMEOUT_SECONDS)


async def _attach(guest: Guest, device: str, node: str) -> None:
    drive = {"path": device, "property": "drive", "value": node}
    await guest.execute("qom-set", drive, within=IO_TIMEOUT_SECONDS)


async def release(guest: Guest, reader: Reader) -> None:
    """Undo :func:`prepare` and :func:`begin` from any point, also after a crash of the node."""
    below = await block_nodes.children(guest)
    views, filters, files = (
        [node for node in below if node.startswith(f"{reader}-{role}-")]
        for role in (_VIEW, _FILTER, _SCRATCH)
    )
    if files:  # They are the first to come and the last to go.
        await mirroring.close_exports(guest)
        for node in views:
            await guest.execute("blockdev-del", {"node-name": node}, within=IO_TIMEOUT_SECONDS)
        for device in await guest.execute("query-blockstats"):
            if device.get("qdev") and device.get("node-name") in filters:
                await _attach(guest, device["qdev"], below[device["node-name"]])
        await guest.refresh_disks()
        await overlays.recover_guest(guest)
        for node in (*filters, *files):
            await guest.execute("blockdev-del", {"node-name": node}, within=IO_TIMEOUT_SECONDS)
    if scratch.forget(guest, reader) or files:
        await block_nodes.close_unused_files(guest)
