"""The files of replicas in a pool, and those that a replica has superseded.

A disk of a replica is one qcow2 file that stands on nothing. A round is written to a layer above it, which is
folded in once the round is on record, and thrown away otherwise.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import time
from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import trio

from novacron.durable import fsync_directory, make_directory
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import qemu_img, volumes
from novacron.vm.storage.layers import backing_name, needed
from novacron.vm.storage.pools import Pool, Pools

REPLICAS: Final = "replicas"
SUPERSEDED: Final = "superseded"
KEPT_DAYS: Final = 7
WHAT: Final = "write a replica"


def whole_file(id: str, disk: Disk) -> str:
    """The replica's file for the machine with that id, relative to the pool. A new disk may have the
    name of an old one."""
    return f"{REPLICAS}/{id}/{disk.name}.{disk.id}.qcow2"


def _layer(id: str, disk: Disk) -> str:
    return f"{whole_file(id, disk)}.{disk.size_bytes}.new"


async def begin(pools: Pools, id: str, disk: Disk, *, anew: bool) -> Path:
    """Where a round is written. *anew*: the replica has nothing of this disk that it could build on."""
    pool, file = pools.get(disk.pool), _layer(id, disk)
    path = pool.place(file)
    await trio.to_thread.run_sync(make_directory, path.parent)
    with contextlib.suppress(FileNotFoundError):
        if anew and not await trio.to_thread.run_sync(backing_name, path):
            # A first copy that was cut off goes on with what has come.
            return path
    below = "" if anew else os.path.basename(whole_file(id, disk))
    async with volumes.making(pool, file, replace=True) as new:
        await qemu_img.create(new, disk.size_bytes, backing=below, format="qcow2", what=WHAT)
    return path


async def fold(pools: Pools, id: str, disks: Sequence[Disk]) -> None:
    """Make a round the replica. Cut off at any point, the same call goes on."""
    for disk in disks:
        pool, file = pools.get(disk.pool), _layer(id, disk)
        path = pool.place(file)
        if not await trio.Path(path).exists():
            continue
        if await trio.to_thread.run_sync(backing_name, path):
            await volumes.fold(pool, file)
        else:
            await trio.Path(path).rename(pool.place(whole_file(id, disk)))
        await volumes.remove(pool, file)
    await remove(pools, id, but=disks)


async def remove(pools: Pools, id: str, but: Collection[Disk] = ()) -> None:
    kept = {pools.get(disk.pool).place(whole_file(id, disk)) for disk in but}

    def run() -> None:
        for pool in _own(pools):
            directory = pool.path / REPLICAS / id
            for path in set(directory.glob("*")) - kept:
                path.unlink()
            with contextlib.suppress(OSError):
                directory.rmdir()

    await trio.to_thread.run_sync(run)


async def set_aside(pools: Pools, machine: Vm) -> list[Path]:
    """Move the files of a machine that went on from its replica to where nothing starts from them. They alone
    have its snapshots, and what it wrote after the last round."""
    home, found = volumes.directory_of(machine.id), []
    for name in sorted({layer.pool for layer in needed(machine)} | {machine.pool}):
        pool = pools.get(name)
        place = pool.path / SUPERSEDED / f"{machine.name}.{time.strftime('%Y%m%d-%H%M%S')}"
        with contextlib.suppress(FileNotFoundError):
            await trio.to_thread.run_sync(_move, pool.place(home), place)
            found.append(place)
    return found


def _move(directory: Path, place: Path) -> None:
    # Layers name each other and their images through the pool: the place is laid out like one.
    os.stat(directory)
    make_directory(place / directory.parent.name)
    (place / "images").symlink_to("../../images")
    directory.rename(place / directory.parent.name / directory.name)
    fsync_directory(directory.parent)


async def remove_superseded(pools: Pools) -> None:
    """Those that were set aside long enough."""
    for pool in _own(pools):
        for place in await trio.Path(pool.path / SUPERSEDED).glob("*"):
            if time.time() - (await place.stat()).st_mtime > KEPT_DAYS * 86400:
                await trio.to_thread.run_sync(partial(shutil.rmtree, place, ignore_errors=True))


def _own(pools: Pools) -> list[Pool]:
    return [pool for pool in pools.all() if not pool.shared]
