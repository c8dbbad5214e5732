"""The throw-away overlays into which a reader replays journals. They are in no pool."""

from __future__ import annotations

from pathlib import Path

import trio

from novacron.vm.storage import qemu_img


async def create_overlay(path: Path, disk_bytes: int, file_bytes: int) -> None:
    """Create an empty qcow2 file, as long as it may ever become. Raises VmError or OSError."""
    await qemu_img.create(path, disk_bytes, what="create an overlay for the file reader")
    async with await trio.open_file(path, "r+b") as file:
        await file.truncate(file_bytes)  # It stays sparse.
    await trio.Path(path).chmod(0o660)  # QEMU is another user, in the node's group.
