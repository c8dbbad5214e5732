"""A VM's files on their way from one node's pools to another's."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path

import trio

from novacron.durable import fsync_directory
from novacron.units import MIB
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Disk, Image, Stored, Vm
from novacron.vm.storage import image_index, volumes
from novacron.vm.storage.images import image_file, index_file
from novacron.vm.storage.incoming import receive
from novacron.vm.storage.layers import Layer, backing_name, needed, read_layers
from novacron.vm.storage.pools import MODE, Pool, Pools, publish, sync


class SnapshotFile(Stored):
    """A file that a snapshot needs. Nothing writes to it, so it is copied as it is."""

    pool: str
    file: str
    """Relative to its pool."""
    size_bytes: int
    below: str = ""
    """Its backing file, relative to the same pool."""
    image: str = ""
    """Id of the image that is its backing file instead."""


def owned_pools(vm: Vm) -> set[str]:
    """The pools in which *vm* has files of its own, as opposed to images."""
    return {layer.pool for layer in needed(vm)} | {vm.pool}


# --- The source ------------------------------------------------------------------------------------


async def snapshot_files(
    pools: Pools, vm: Vm, images: Iterable[Image]
) -> tuple[list[SnapshotFile], dict[str, str]]:
    """The files of the snapshots of *vm*, each after its backing file, and each disk's backing file by the
    disk's id."""
    if not vm.snapshots:
        return [], {}
    active = {Layer(disk.pool, disk.file): disk.id for disk in vm.disks if disk.kind == "disk"}
    backing: dict[Layer, Layer | None] = {}
    for pool in owned_pools(vm):
        backing |= await read_layers(pools.get(pool), vm.id)
    image_ids = {image_file(image): image.id for image in images}

    def describe(layer: Layer, *, overlay: bool) -> SnapshotFile:
        path, lower = pools.get(layer.pool).place(layer.file), backing.get(layer)
        base = backing_name(path).removeprefix("../../") if overlay and not lower else ""
        return SnapshotFile(
            pool=layer.pool,
            file=layer.file,
            size_bytes=path.stat().st_size,
            below=lower.file if lower else "",
            image=image_ids.get(base, ""),
        )

    def collect() -> list[SnapshotFile]:
        found: dict[Layer, SnapshotFile] = {}
        # A disk's backing file may be an overlay that no snapshot names, and that is not merged yet.
        tops = (needed(vm) - active.keys()) | {low for one in active if (low := backing.get(one))}
        for top in sorted(tops):
            chain: list[Layer] = []
            layer: Layer | None = top
            while layer is not None and layer not in found and layer not in chain:
                chain.append(layer)
                layer = backing.get(layer)
            found |= {one: describe(one, overlay=True) for one in reversed(chain)}
        plain = sorted({file for one in vm.snapshots for file in one.saved_files()})
        return [*found.values(), *(describe(Layer(vm.pool, one), overlay=False) for one in plain)]

    above = {id: lower.file for layer, id in active.items() if (lower := backing.get(layer))}
    return await trio.to_thread.run_sync(collect), above


async def is_directly_on(pools: Pools, disk: Disk, image: Image) -> bool:
    """Whether *image* is the backing file of *disk*, without an overlay in between."""
    name = await trio.to_thread.run_sync(backing_name, pools.get(disk.pool).place(disk.file))
    return Path(name).name == image.file


async def page_index(pools: Pools, image: Image) -> Path | None:
    """The index by which a guest's pages are found in *image*, if it has one."""
    pool = pools.get(image.pool)
    exists = await trio.to_thread.run_sync(image_index.exists, pool, image)
    return pool.place(index_file(image.id)) if exists else None


async def read(pool: Pool, file: str, consume: Callable[[bytes], Awaitable[None]]) -> None:
    async with await trio.open_file(pool.place(file), "rb") as opened:
        while data := await opened.read(MIB):
            await consume(data)


async def is_staged(pools: Pools, pool: Pool, file: str) -> bool:
    """Whether some node has received *file* into *pool*, and not yet published it."""
    pattern = f"*/{os.path.basename(file)}"
    return await pools.in_thread(pool, lambda pool: any(pool.incoming.glob(pattern)))


# --- The destination -------------------------------------------------------------------------------


async def has_files(pools: Pools, pool: Pool, vm_id: str) -> bool:
    """Whether *pool* holds anything of this VM."""
    directory = pool.place(volumes.directory_of(vm_id))
    return await pools.in_thread(pool, lambda _: directory.is_dir() and any(directory.iterdir()))


async def missing_volume(pools: Pools, vm: Vm, names: Iterable[str]) -> Layer | None:
    """A disk or snapshot of *vm* that should be in one of these pools, and is not."""

    def first_missing(pool: Pool) -> Layer | None:
        here = sorted(layer for layer in needed(vm) if layer.pool == pool.name)
        return next((layer for layer in here if not pool.place(layer.file).exists()), None)

    for name in sorted(names):
        if missing := await pools.in_thread(pools.get(name), first_missing):
            return missing
    return None


def _claim_file(vm_id: str, migration: str) -> str:
    return f"{volumes.directory_of(vm_id)}/.arrival-{migration}"


async def claim(pools: Pools, pool: Pool, vm: Vm, migration: str) -> None:
    """Create the directory of *vm*, marked as this migration's. Both happen in one rename, which fails if
    the directory holds anything, as the source's own does.

    Raises VmConflictError: the pool holds files of the VM.
    """
    mark = pool.place(_claim_file(vm.id, migration))

    def create() -> None:
        place = pool.new_place()
        place.mkdir(0o770 if pool.name == vm.pool else MODE)
        try:
            (place / mark.name).touch(0o600)
            fsync_directory(place)
            place.rename(mark.parent)
        except OSError as exc:
            shutil.rmtree(place, ignore_errors=True)
            if exc.errno in (errno.ENOTEMPTY, errno.EEXIST):
                raise occupied(pool, vm) from exc
            raise
        fsync_directory(pool.machines)

    async with pools.changing(pool):
        await trio.to_thread.run_sync(create)


def occupied(pool: Pool, vm: Vm) -> VmConflictError:
    return VmConflictError(
        f"the pool {pool.name} on the destination already holds files of {vm.name}",
        why=f"{pool.place(volumes.directory_of(vm.id))} exists, and is not known to be shared",
        remedy="if both nodes mount this directory, upgrade both, or give the pool the same name and "
        "add it to vm.shared_pools on both; otherwise run `novacron pool check --repair` there",
        key="vm.shared_pools",
    )


async def remove_claimed(pools: Pools, pool: Pool, vm_id: str, migration: str) -> None:
    """Remove the VM's directory if this migration created it. The mark goes last, so that an interrupted
    call can be repeated."""
    mark = pool.place(_claim_file(vm_id, migration))

    def remove() -> None:
        if mark.exists():
            for path in set(mark.parent.iterdir()) - {mark}:
                path.unlink()
            mark.unlink()
        with contextlib.suppress(OSError):  # It is another's, or gone.
            mark.parent.rmdir()
        fsync_directory(pool.machines)

    async with pools.changing(pool):
        await trio.to_thread.run_sync(remove)


async def release_claim(pools: Pools, pool: Pool, vm_id: str, migration: str) -> None:
    """The VM has arrived: its directory is no longer the migration's."""
    async with pools.changing(pool):
        await volumes.remove(pool, _claim_file(vm_id, migration))


async def make_durable(pools: Pools, pool: Pool, vm_id: str) -> None:
    """Flush the VM's directory and every file in it."""
    directory = pool.place(volumes.directory_of(vm_id))

    def flush() -> None:
        for path in directory.iterdir():
            sync(path)
        fsync_directory(directory)

    async with pools.changing(pool):
        await trio.to_thread.run_sync(flush)


class Staging:
    """Received snapshot files. They wait in ``incoming/`` until :meth:`publish` or :meth:`discard`."""

    def __init__(self, pools: Pools) -> None:
        self._pools = pools
        self._files: dict[SnapshotFile, tuple[Pool, Path]] = {}

    def __contains__(self, file: SnapshotFile) -> bool:
        return file in self._files

    async def receive(
        self,
        file: SnapshotFile,
        pool: Pool,
        image: Image | None,
        chunks: AsyncIterable[bytes],
        what: str,
    ) -> None:
        """*image*: this node's copy of the file's backing image."""
        received = await receive(self._pools, pool, chunks, what, size=file.size_bytes)
        path = pool.new_place() / os.path.basename(file.file)

        def move() -> None:
            path.parent.mkdir(0o700)
            received.path.rename(path)

        self._files[file] = pool, path
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(move)
        if path.suffix == ".qcow2":
            await volumes.restack(self._pools, pool, path, file.below, image)

    async def publish(self) -> None:
        for file, (pool, path) in self._files.items():
            written = path.suffix == ".qcow2"
            await trio.to_thread.run_sync(partial(publish, pool, path, file.file, written=written))

    async def discard(self) -> None:
        for _, path in self._files.values():
            await trio.to_thread.run_sync(partial(shutil.rmtree, path.parent, ignore_errors=True))
