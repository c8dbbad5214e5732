"""Takes backing files out of the chain of a qcow2 file that no QEMU has open.

``qemu-img rebase`` walks the whole virtual disk in steps of 2 MiB, and without a new backing file
it even reads the holes. Here qemu-nbd copies only the data, by copy-on-read.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import trio

from novacron.files.hung_mounts import run_or_abandon
from novacron.units import GIB, MIB
from novacron.vm.storage import disk_ranges, nbd, qcow2, qemu_img, whole_tables
from novacron.vm.storage.pool import sync
from novacron.vm.storage.qemu_img import Progress, Sandbox

REQUEST_BYTES = 16 * MIB
FLUSH_BYTES = GIB  # so that no flush, which has a deadline, grows with the data


async def drop_backing_files(
    path: Path,
    count: int,
    backing: str,
    *,
    format: str,
    what: str,
    progress: Progress | None = None,
    sandbox: Sandbox,
) -> None:
    """Copy the data of the *count* nearest backing files into *path*, and put it on *backing*.

    *backing* names the file that comes next in the chain, or is empty if none does. The disk's
    content is the same at every moment, so this may be interrupted.
    """
    header = await run_or_abandon(qcow2.read_header, path)
    files = [(header.backing, header.backing_format or "qcow2")]
    files += [(backing, format)] if backing else []

    async def name_of(file: Path, kind: str) -> str:
        return await whole_tables.name_of(file) if kind == "qcow2" else str(file)

    below = [(await name_of(path.parent / name, kind), kind) for name, kind in files]
    top = await name_of(path, "qcow2")
    await copy_backing_data(top, count, below, what=what, progress=progress, sandbox=sandbox)
    await qemu_img.rebase(path, backing, format=format, what=what, sandbox=sandbox)
    await run_or_abandon(sync, path)


async def copy_backing_data(
    overlay: str,
    count: int,
    below: Sequence[tuple[str, str]],
    *,
    what: str,
    progress: Progress | None,
    sandbox: Sandbox,
) -> None:
    """Copy the data of the *count* nearest backing files into *overlay*, and flush it.

    *below* has the name and format of its backing file, and then of the one that is to remain.
    """

    @contextlib.asynccontextmanager
    async def opened(
        name: str, kind: str, context: str, *options: str
    ) -> AsyncIterator[nbd.Export]:
        options = (f"--format={kind}", *options)
        async with nbd.serve_file(name, options, what, sandbox, closes_file=True) as server:
            stream = trio.SocketStream(trio.socket.from_stdlib_socket(server))
            yield await nbd.Export.open(stream, "", context)

    with disk_ranges.translate_nbd_errors(what):
        async with contextlib.AsyncExitStack() as stack:
            old_and_new = [
                await stack.enter_async_context(opened(name, kind, nbd.ALLOCATION, "--read-only"))
                for name, kind in below
            ]
            options = ("--cache=writeback", "--allocation-depth")
            top = await stack.enter_async_context(opened(overlay, "qcow2", nbd.DEPTH, *options))
            await _copy_up(top, count, old_and_new, progress)


async def _copy_up(
    top: nbd.Export, count: int, old_and_new: list[nbd.Export], progress: Progress | None
) -> None:
    """Copy what *top* reads from *count* backing files, unless both chains read zeros there."""
    unflushed_bytes = 0
    for window in range(0, top.size_bytes, disk_ranges.WINDOW_BYTES):
        ranges = await disk_ranges.marked_data(
            top, lambda depth: 1 < depth <= 1 + count, old_and_new, window
        )
        for offset, length in disk_ranges.pieces(ranges, REQUEST_BYTES):
            await top.copy_on_read(offset, length)
            if (unflushed_bytes := unflushed_bytes + length) >= FLUSH_BYTES:
                await top.flush()
                unflushed_bytes = 0
            if progress is not None:
                progress((offset + length) / top.size_bytes)
    await top.flush()
