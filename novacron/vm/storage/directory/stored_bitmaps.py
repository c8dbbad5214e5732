"""The dirty bitmaps in qcow2 files that no QEMU writes to; see :mod:`novacron.vm.storage.bitmaps`."""

from __future__ import annotations

import json
import logging
from pathlib import Path

import trio

from novacron.vm.errors import VmError
from novacron.vm.storage import qcow2, qemu_img
from novacron.vm.storage.bitmaps import PREFIXES

log = logging.getLogger("novacron.vm")

ACTION = "update the dirty bitmaps of a disk"


async def _list(path: Path) -> dict[str, bool]:
    """Return whether each bitmap is usable. A QEMU that was killed leaves them marked in-use."""
    if not await trio.to_thread.run_sync(qcow2.has_bitmaps, path):
        return {}
    text = await qemu_img.run("info", "-U", "--output=json", "-f", "qcow2", path, what=ACTION)
    return {
        one["name"]: one["flags"] == ["auto"]
        for one in json.loads(text)["format-specific"]["data"].get("bitmaps", ())
        if one["name"].startswith(PREFIXES)
    }


async def usable(path: Path) -> set[str]:
    return {name for name, is_usable in (await _list(path)).items() if is_usable}


async def add(path: Path, name: str, *steps: str | Path) -> None:
    """Add a bitmap if the file can store one; otherwise its reader will read the whole disk."""
    try:
        await qemu_img.run("bitmap", "--add", *steps, "-f", "qcow2", path, name, what=ACTION)
    except VmError as exc:
        log.warning("changed blocks of %s are not tracked: %s", path.name, exc.why)


async def remove(path: Path, name: str) -> None:
    await qemu_img.run("bitmap", "--remove", "-f", "qcow2", path, name, what=ACTION)


async def remove_unusable(path: Path) -> None:
    """QEMU refuses to resize a file that has an inconsistent bitmap."""
    for name, is_usable in (await _list(path)).items():
        if not is_usable:
            await remove(path, name)


async def remove_all(path: Path) -> None:
    for name in await _list(path):
        await remove(path, name)


async def copy(source: Path, target: Path) -> None:
    """Copy the usable bitmaps to *target*, which has the same content and no bitmaps."""
    for name in sorted(await usable(source)):
        # If the merge fails, the bitmap stays disabled and so is never used.
        merge = ("--merge", name, "-b", source, "-F", "qcow2")
        await add(target, name, "--disable", *merge, "--enable")
