"""Disks of machines: qcow2 files that stand on images, and on each other where there are snapshots.

A file names the one below it relative to itself, always through the pool (``../../images/ID.qcow2``),
so a pool may be mounted anywhere; nothing stands on a file of another pool, which may not be there.
New files are made below ``incoming/`` and renamed when they are whole.

Machines whose disks are touched here are stopped; QEMU does the same for those that run.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import secrets
import shutil
from collections.abc import AsyncIterator, Iterable, Sequence
from pathlib import Path
from typing import Any

import trio

from novacron.durable import fsync_directory
from novacron.record import Record
from novacron.text import readable
from novacron.units import MIB
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage import qemu_img
from novacron.vm.storage.formats import LARGEST, has_data_file
from novacron.vm.storage.images import image_file
from novacron.vm.storage.pools import Pool, Pools, publish, sync
from novacron.vm.storage.qemu_img import Progress

THIN = MIB
"""Bytes that a new layer takes."""


# --- Names: what the caller notes before anything is made ------------------------------------------


def directory_of(machine: str) -> str:
    """The directory of the machine with this id, relative to its pool."""
    return f"machines/{machine}"


class Volume(Record):
    """A disk, an overlay or a state file. Records store its name in their field ``file``."""

    pool: str
    name: str


def new_name(vm_id: str, disk_name: str, occasion: str = "") -> str:
    """A name for a new volume of the VM. It is never reused, so whatever remembers it, such as an undo step,
    cannot mean another volume later. The same *occasion*, such as a migration's id, gives the same name."""
    suffix = hashlib.sha256(occasion.encode()).hexdigest() if occasion else secrets.token_hex(6)
    return f"{directory_of(vm_id)}/{disk_name}_{suffix[:12]}.qcow2"


def volumes_of(vm: Vm) -> set[Volume]:
    """The volumes that the VM's disks write to, and those of its snapshots."""
    found = {Volume(disk.pool, disk.file) for disk in vm.disks if disk.kind == "disk"}
    for snapshot in vm.snapshots:
        pools = {disk.id: disk.pool for disk in (snapshot.hardware or vm).disks}
        found |= {Volume(pools[id], name) for id, name in snapshot.disks.items() if id in pools}
    return found


def first_file(machine: str, disk: str) -> str:
    """The first file of a new *disk*, relative to its pool."""
    return f"{directory_of(machine)}/{disk}.qcow2"


def next_file(current: str, taken: Iterable[str] = ()) -> str:
    """The layer above *current*: ``root.qcow2``, ``root.1.qcow2``, ``root.2.qcow2``. *taken* are all
    files of the machine, since a restored snapshot has layers above it that are still needed."""
    match = re.fullmatch(r"(.+?)(?:\.(\d+))?\.qcow2", current)
    if match is None:
        raise ValueError(f"{current} is no disk of a machine")
    pattern = re.compile(re.escape(match[1]) + r"\.(\d+)\.qcow2")
    numbers = [int(found[1]) for file in (current, *taken) if (found := pattern.fullmatch(file))]
    return f"{match[1]}.{max(numbers, default=0) + 1}.qcow2"


def variables_file(machine: str) -> str:
    """Where a machine with UEFI keeps its firmware's variables."""
    return f"{directory_of(machine)}/uefi-variables.fd"


# --- Making ----------------------------------------------------------------------------------------


async def clone_image(
    pools: Pools,
    image: Image,
    pool: Pool,
    file: str,
    size: int | None = None,
    progress: Progress | None = None,
) -> int:
    """Make the disk *file* in *pool* from *image*, and return its size in bytes.

    In the image's own pool it takes no space yet; in another one it is a whole copy.

    Raises:
      VmInvalidError: *size* is less than the image holds, or too large.
      VmCapacityError: there is too little space.
    """
    what = f"make a disk from image {image.name}"
    size = image.size_bytes if size is None else rounded(size, what)
    if size < image.size_bytes:
        raise VmInvalidError(
            f"cannot {what}",
            why=f"it holds {readable(image.size_bytes)}, and {readable(size)} were asked for",
            remedy=f"ask for {readable(image.size_bytes)} or more",
        )
    if image.pool == pool.name:
        await _stand_on(pools, pool, image_file(image), image.format, file, size, what)
        return size
    source = pools.get(image.pool).place(image_file(image))
    await pools.require(pool, image.file_bytes, f"a copy of image {image.name}")
    async with making(pool, file) as path:
        await qemu_img.convert(source, path, format=image.format, what=what, progress=progress)
        if size > image.size_bytes:
            await qemu_img.resize(path, size, format="qcow2", what=what)
    return size


async def create_empty(pools: Pools, pool: Pool, file: str, size: int) -> int:
    """Make an empty disk, and return its size in bytes.

    Raises:
      VmInvalidError: nobody can make one of this *size*.
      VmCapacityError: there is too little space.
    """
    what = "make an empty disk"
    size = rounded(size, what)
    await pools.require(pool, THIN, "an empty disk")
    async with making(pool, file) as path:
        await qemu_img.create(path, size, what=what)
    return size


async def new_layer(pools: Pools, pool: Pool, below: str, file: str, size: int = 0) -> None:
    """Make *file*, which takes what is written from now on, so that *below* stays as it is. *size*: of the
    disk, where it is another by now."""
    what = "make a snapshot's layer"
    if not size:
        size = (await qemu_img.information(pool.place(below), "qcow2", what=what))["virtual-size"]
    await _stand_on(pools, pool, below, "qcow2", file, size, what)


async def restack(pools: Pools, pool: Pool, path: Path, below: str, image: Image | None) -> None:
    """Let the layer at *path*, which another node made and which is as deep in *pool* as its place, stand
    on *below* or on *image*, whatever it names itself.

    Raises VmInvalidError: its data lie in yet another file.
    """
    what = "take over a snapshot's layer"
    if await trio.to_thread.run_sync(has_data_file, path):
        raise VmInvalidError(f"cannot {what}", why="its data lie in another file")
    if below or image is None:
        backing = _above(below) if below else ""
        await qemu_img.rebase(path, backing, format="qcow2", checked=False, what=what)
        return
    own = image.pool == pool.name
    backing = (
        _above(image_file(image)) if own else str(pools.get(image.pool).place(image_file(image)))
    )
    await qemu_img.rebase(path, backing, format=image.format, checked=False, what=what)
    if not own:
        # Nothing stands on a file of another pool.
        await pools.require(pool, image.file_bytes, f"a copy of image {image.name}")
        await qemu_img.rebase(path, "", format="", what=what)


async def copy(
    pools: Pools,
    source: Pool,
    layer: str,
    target: Pool,
    file: str,
    image: Image | None = None,
    progress: Progress | None = None,
) -> None:
    """Make *file* in *target* with what *layer* in *source* shows, independent of that machine.

    Where both and the *image* that it was made from are in one pool, it holds the differences alone.
    """
    what = "copy a disk"
    if image is None or not source.name == target.name == image.pool:
        await flatten(pools, source, layer, target, file, progress=progress)
        return
    links = await chain(source, layer, what)
    size = links[0]["virtual-size"]
    needed = sum(link["actual-size"] for link in links if Path(link["filename"]).name != image.file)
    await pools.require(target, needed, "a copy of a disk")
    async with making(target, file) as path:
        await qemu_img.create(path, size, backing=_above(layer), format="qcow2", what=what)
        below = _above(image_file(image))
        await qemu_img.rebase(path, below, format=image.format, what=what, progress=progress)


async def flatten(
    pools: Pools,
    source: Pool,
    layer: str,
    target: Pool,
    file: str,
    *,
    compressed: bool = False,
    progress: Progress | None = None,
) -> None:
    """Make *file* in *target*: one qcow2 that stands on nothing, with all that *layer* shows."""
    links = await chain(source, layer, "copy a disk")
    await pools.require(target, sum(link["actual-size"] for link in links), "a copy of a disk")
    async with making(target, file) as path:
        await qemu_img.convert(
            source.place(layer),
            path,
            format="qcow2",
            compressed=compressed,
            what="copy a disk",
            progress=progress,
        )


# --- Changing --------------------------------------------------------------------------------------


async def grow(pool: Pool, file: str, size: int) -> int:
    """Make a disk larger, and return its new size in bytes. Cannot be undone.

    Raises:
      VmInvalidError: it is that large already: a smaller one would lose what lies at its end.
      VmConflictError: a running machine uses it.
    """
    what = "resize the disk"
    size = rounded(size, what)
    found = await qemu_img.information(pool.place(file), "qcow2", what=what)
    check_growth(found["virtual-size"], size)
    await qemu_img.resize(pool.place(file), size, format="qcow2", what=what)
    await trio.to_thread.run_sync(sync, pool.place(file))
    return size


def check_growth(now: int, size: int) -> None:
    """Raises VmInvalidError: *size* is less than the disk has *now*. Pure."""
    if size < now:
        raise VmInvalidError(
            "cannot make a disk smaller",
            why=f"it has {readable(now)}, and what lies behind {readable(size)} would be lost",
            remedy="add a smaller disk and copy the files in the guest",
        )


async def drop_layer(
    pools: Pools,
    pool: Pool,
    file: str,
    above: Sequence[str],
    progress: Progress | None = None,
) -> None:
    """Remove the layer *file*, which no snapshot needs any more, from below all those *above* it.

    Each of these is made anew with what it still shows of it, and then replaced in one step: qemu-img
    can do it in place, but loses data when it is cut off. So all layers show what they showed at any
    point, and the same call goes on.

    Raises:
      VmCapacityError: there is too little space for the copies.
      VmConflictError: a running machine uses one of them.
    """
    what = "remove a snapshot's layer"
    path = pool.place(file)
    if await trio.Path(path).exists():
        below = (await chain(pool, file, what))[0]
        backing = below.get("backing-filename", "")
        format = below.get("backing-filename-format", "qcow2") if backing else ""
        for number, layer in enumerate(above):
            upper = await qemu_img.information(pool.place(layer), "qcow2", what=what)
            if Path(upper.get("backing-filename", "")).name != path.name:
                continue  # done before it was cut off
            needed = below["actual-size"] + upper["actual-size"]
            await pools.require(pool, needed, "removing a snapshot")

            def tell(part: float, number: int = number) -> None:
                if progress is not None:
                    progress((number + part) / len(above))

            async with making(pool, layer, replace=True) as new:
                size = upper["virtual-size"]
                await qemu_img.create(new, size, backing=_above(layer), format="qcow2", what=what)
                await qemu_img.rebase(new, backing, format=format, what=what, progress=tell)
    await remove(pool, file)


async def fold(pool: Pool, file: str, progress: Progress | None = None) -> None:
    """Write what the layer *file* holds into the one below, on which nothing else stands. Both show
    the same then; cut off, *file* does all the same.

    Raises VmConflictError: a running machine uses one of them.
    """
    what = "merge a snapshot's layer"
    links = await chain(pool, file, what)
    await qemu_img.commit(pool.place(file), what=what, progress=progress)
    await trio.to_thread.run_sync(sync, Path(links[1]["filename"]))


# --- Looking and removing --------------------------------------------------------------------------


async def used_bytes(pool: Pool, files: Iterable[str]) -> int:
    """The space that *files* take on the host's disk. Those that are missing take none."""
    paths = [pool.place(file) for file in files]

    def look() -> int:
        total = 0
        for path in paths:
            with contextlib.suppress(OSError):
                total += os.stat(path).st_blocks * 512
        return total

    return await trio.to_thread.run_sync(look)


async def remove(pool: Pool, file: str) -> None:
    """Remove a file of a machine, if it is there."""

    def run() -> None:
        path = pool.place(file)
        path.unlink(missing_ok=True)
        if path.parent.is_dir():
            fsync_directory(path.parent)

    await trio.to_thread.run_sync(run)


async def remove_machine(pool: Pool, machine: str) -> None:
    """Remove the directory of the machine with this id and all in it, if it is there."""

    def run() -> None:
        directory = pool.place(directory_of(machine))
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(directory)
        fsync_directory(directory.parent)

    if not re.fullmatch(r"[0-9A-Za-z-]+", machine):
        raise ValueError(f"{machine!r} is no id")
    await trio.to_thread.run_sync(run)


# --- What all of them do ---------------------------------------------------------------------------


@contextlib.asynccontextmanager
async def making(pool: Pool, file: str, *, replace: bool = False) -> AsyncIterator[Path]:
    """Where to make what becomes *file* when the block ends well; as deep in the pool as *file*, so
    that relative names in it are right from the start.

    Raises:
      VmConflictError: *file* exists, and it may not *replace* it.
    """
    place = pool.new_place()
    await trio.to_thread.run_sync(place.mkdir, 0o700)
    try:
        path = place / os.path.basename(file)
        yield path
        await trio.to_thread.run_sync(
            lambda: publish(pool, path, file, written=True, replace=replace)
        )
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(lambda: shutil.rmtree(place, ignore_errors=True))


async def chain(pool: Pool, file: str, what: str) -> list[dict[str, Any]]:
    """Information about the disk *file* and all its backing files.

    Raises:
      VmInvalidError: it stands on a file outside of the pool. QEMU may write to its own disk, and
        whoever took it over could have the node read other files of this host for them.
    """
    links = await qemu_img.chain(pool.place(file), what=what)
    outside = await trio.to_thread.run_sync(
        _outside, pool.path, [link["filename"] for link in links]
    )
    if outside:
        raise VmInvalidError(
            f"cannot {what}",
            why=f"{file} stands on {outside}, which is not in the pool {pool.name}",
            remedy="find out who changed it before you use it again",
        )
    return links


def _outside(directory: Path, files: Iterable[str]) -> str:
    """The first of *files* that does not lie in *directory*, if any."""
    root = os.path.realpath(directory)
    for path in map(os.path.realpath, files):
        if os.path.commonpath((root, path)) != root:
            return path
    return ""


async def _stand_on(
    pools: Pools, pool: Pool, below: str, format: str, file: str, size: int, what: str
) -> None:
    await pools.require(pool, THIN, "a new disk")
    async with making(pool, file) as path:
        await qemu_img.create(path, size, backing=_above(below), format=format, what=what)


def _above(file: str) -> str:
    """*file* as those two directories below the pool name it."""
    return f"../../{file}"


def rounded(size: int, what: str) -> int:
    """The size of a disk for which *size* bytes were asked. Raises VmInvalidError: nobody can make it."""
    if not 0 < size <= LARGEST:
        raise VmInvalidError(
            f"cannot {what}",
            why=f"{readable(size)} are too many" if size > 0 else "it has no size",
            remedy=f"ask for {readable(MIB)} to {readable(LARGEST)}",
        )
    return -(-size // MIB) * MIB
