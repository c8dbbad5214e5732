"""Moves a disk's dirty bitmaps between two QEMUs, inside a qcow2 file without data.

QEMU's own ``dirty-bitmaps`` capability would add to the downtime, and its section in the migration
stream would end the parsing of pages.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import trio

from novacron.pacing import stalls
from novacron.vm.errors import VmError
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS
from novacron.vm.qemu.guest import Guest
from novacron.vm.storage import bitmaps, qemu_img

RECENT_WRITES = "arriving"
CLEANUP_SECONDS = 5.0


async def save(guest: Guest, node: str, size_bytes: int) -> bytes:
    """Return a file with the usable bitmaps of the block node *node*."""
    async with _temporary_path(guest) as path:
        await qemu_img.create(path, size_bytes, what="copy the dirty bitmaps of a disk")
        async with _opened(guest, path) as file:
            actions = bitmaps.copy_actions(guest, node, file, await bitmaps.usable(guest, node))
            await guest.execute("transaction", {"actions": actions}, within=IO_TIMEOUT_SECONDS)
        return await trio.Path(path).read_bytes()


async def load(guest: Guest, node: str, fetch: Callable[[], Awaitable[bytes]]) -> None:
    """Give *node*, a mirror's target that is in sync, the bitmaps that *fetch* saves at its source.

    A write is either in the file, or comes later and is recorded here.
    """
    recent = {"node": node, "name": RECENT_WRITES}
    await guest.execute("block-dirty-bitmap-add", recent)
    try:
        async with _temporary_path(guest) as path:
            await trio.Path(path).write_bytes(await fetch())
            async with _opened(guest, path) as file:
                names = await bitmaps.usable(guest, file)
                actions = bitmaps.copy_actions(guest, file, node, names)
                actions += [bitmaps.merge_action(node, RECENT_WRITES, node, one) for one in names]
                await guest.execute("transaction", {"actions": actions}, within=IO_TIMEOUT_SECONDS)
    finally:
        # Disks in shared pools load their bitmaps only at the switchover.
        bitmaps.clear_cache(guest)
        with stalls.move_on_after(CLEANUP_SECONDS, shield=True), contextlib.suppress(VmError):
            await guest.execute("block-dirty-bitmap-remove", recent)


@contextlib.asynccontextmanager
async def _temporary_path(guest: Guest) -> AsyncIterator[Path]:
    path = guest.directory / f"bitmaps-{secrets.token_hex(8)}"
    try:
        yield path
    finally:
        with trio.CancelScope(shield=True):
            await trio.Path(path).unlink(missing_ok=True)


@contextlib.asynccontextmanager
async def _opened(guest: Guest, path: Path) -> AsyncIterator[str]:
    """Yield the file's block node. QEMU stores the bitmaps when it closes the file."""
    # Only QEMU's user and this node can enter the directory.
    await trio.Path(path).chmod(0o666)
    node = {"node-name": path.name}
    file = {"driver": "file", "filename": path.name, "locking": "off"}
    options = {"driver": "qcow2", "file": file, "backing": None, "cache": {"no-flush": True}}
    try:
        await guest.execute("blockdev-add", node | options, within=IO_TIMEOUT_SECONDS)
        # A QEMU that awaits a migration opens files inactive, without their bitmaps, until
        # something such as an export uses them.
        if (await guest.execute("query-status"))["status"] == "inmigrate":
            await guest.execute("block-export-add", node | {"type": "nbd", "id": path.name})
            await guest.execute("block-export-del", {"id": path.name})
        yield path.name
    finally:
        with stalls.move_on_after(CLEANUP_SECONDS, shield=True), contextlib.suppress(VmError):
            await guest.execute("blockdev-del", node, within=IO_TIMEOUT_SECONDS)
