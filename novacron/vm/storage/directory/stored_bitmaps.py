"""The dirty bitmaps in qcow2 files that no QEMU writes to; see :mod:`novacron.vm.storage.bitmaps`."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from novacron.files.hung_mounts import run_or_abandon
from novacron.vm.errors import VmError
from novacron.vm.storage import device_chains, qcow2, qemu_img
from novacron.vm.storage.bitmaps import PREFIXES
from novacron.vm.storage.pool import Pool

log = logging.getLogger("novacron.vm")

ACTION = "update the dirty bitmaps of a disk"


Run = Callable[[Path, Sequence[str | Path]], Awaitable[str]]
"""Runs qemu-img with these arguments, so that it may change the volume at that path."""


async def run_on_files(pool: Pool, path: Path, arguments: Sequence[str | Path]) -> str:
    return await qemu_img.run(*arguments, what=ACTION, sandbox=qemu_img.Sandbox.around(pool, path))


async def run_on_devices(path: Path, arguments: Sequence[str | Path]) -> str:
    sandbox = qemu_img.Sandbox([one for one in arguments if isinstance(one, Path)], [path])
    named = (device_chains.name_of([one]) if isinstance(one, Path) else one for one in arguments)
    return await qemu_img.run(*named, what=ACTION, sandbox=sandbox)


async def _list(path: Path) -> dict[str, bool]:
    """Return whether each bitmap is usable. A QEMU that was killed leaves them marked in-use."""
    found = await run_or_abandon(qcow2.stored_bitmaps, path)
    return {name: is_usable for name, is_usable in found.items() if name.startswith(PREFIXES)}


async def usable(path: Path) -> set[str]:
    return {name for name, is_usable in (await _list(path)).items() if is_usable}


async def add(run: Run, path: Path, name: str, *steps: str | Path) -> None:
    """Add a bitmap if the file can store one; otherwise its reader will read the whole disk."""
    try:
        await run(path, ["bitmap", "--add", *steps, "-f", "qcow2", path, name])
    except VmError as exc:
        log.warning("changed blocks of %s are not tracked: %s", path.name, exc.why)


async def remove(run: Run, path: Path, name: str) -> None:
    await run(path, ["bitmap", "--remove", "-f", "qcow2", path, name])


async def remove_unusable(run: Run, path: Path) -> None:
    """QEMU refuses to resize a file that has an inconsistent bitmap."""
    for name, is_usable in (await _list(path)).items():
        if not is_usable:
            await remove(run, path, name)


async def prepare_commit(run: Run, upper: Path, lower: Path) -> None:
    """Remove the bitmaps of *lower* that a commit of *upper* does not turn into those of *upper*.

    One that both have began before *upper* did, and goes on to record what the commit writes. To
    remove it and copy it back would load all bitmaps of both files once more for each.
    """
    sizes = {(await run_or_abandon(qcow2.read_header, one)).size_bytes for one in (upper, lower)}
    kept = await usable(upper) if len(sizes) == 1 else set()
    for name, is_usable in (await _list(lower)).items():
        if not (is_usable and name in kept):
            await remove(run, lower, name)


async def copy(run: Run, source: Path, target: Path) -> None:
    """Copy the usable bitmaps that it lacks to *target* beside it, which has the same content."""
    await remove_unusable(run, target)
    for name in sorted(await usable(source) - await usable(target)):
        # If the merge fails, the bitmap stays disabled and so is never used.
        merge = ("--merge", name, "-b", source, "-F", "qcow2")
        await add(run, target, name, "--disable", *merge, "--enable")
