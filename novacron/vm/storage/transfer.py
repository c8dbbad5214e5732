"""Transfers a VM's files from one node's pools to another's."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

import trio

from novacron.durable import fsync_directory
from novacron.files.hung_mounts import run_or_abandon
from novacron.files.stored import Stored
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Disk, Image, Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.driver import PoolDriver, StagedVolume
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images import page_index as image_index
from novacron.vm.storage.images.file_streams import FileSource
from novacron.vm.storage.images.store import image_file, index_file
from novacron.vm.storage.pool import DIRECTORY_MODE, Pool, sync
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import Volume, volumes_of
from novacron.vm.storage.volumes import owned_pools as owned_pools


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


async def snapshot_files(
    pools: Pools, vm: Vm, images: Iterable[Image]
) -> tuple[list[SnapshotFile], dict[str, str]]:
    """Return the VM's snapshot files, backing files first, and each disk's backing file by id."""
    if not vm.snapshots:
        return [], {}
    active = {Volume(disk.pool, disk.file): disk.id for disk in vm.disks if disk.kind == "disk"}
    backing: dict[Volume, Volume] = {}
    for pool in owned_pools(vm):
        tree = await driver_for(pools, pool).list_vm_volumes(vm.id)
        backing |= {Volume(pool, name): Volume(pool, low) for name, low in tree.items() if low}
    image_ids = {image_file(image): image.id for image in images}

    async def describe_snapshot_file(volume: Volume) -> SnapshotFile:
        info = await driver_for(pools, volume.pool).info(volume.name)
        return SnapshotFile(
            pool=volume.pool,
            file=volume.name,
            size_bytes=info.stored_bytes,
            below=info.backing if volume in backing else "",
            image=image_ids.get(info.backing, ""),
        )

    found: dict[Volume, None] = {}
    # A disk's backing file may be an overlay that no snapshot names, and that is not merged yet.
    tops = (volumes_of(vm) - active.keys()) | {backing[one] for one in active if one in backing}
    for top in sorted(tops):
        chain: list[Volume] = []
        volume: Volume | None = top
        while volume is not None and volume not in found and volume not in chain:
            chain.append(volume)
            volume = backing.get(volume)
        found |= dict.fromkeys(reversed(chain))
    plain = sorted({Volume(vm.pool, file) for one in vm.snapshots for file in one.saved_files()})
    above = {id: backing[volume].name for volume, id in active.items() if volume in backing}
    return [await describe_snapshot_file(one) for one in (*found, *plain)], above


async def is_backed_by(pools: Pools, disk: Disk, image: Image) -> bool:
    """Return whether *image* is the direct backing file of *disk*."""
    return (await driver_for(pools, disk.pool).info(disk.file)).backing == image_file(image)


async def disk_usage(
    pools: Pools, vm: Vm, images: Mapping[str, Image], above: Collection[str]
) -> tuple[dict[str, int], dict[str, str]]:
    """Return by disk id the space that it takes, and the image that backs it directly.

    The space leaves out images, and the backing files of the disks in *above*.
    """
    used_bytes, stands_on = {}, {}
    for disk in (disk for disk in vm.disks if disk.kind == "disk"):
        driver, image = driver_for(pools, disk.pool), images.get(disk.image or "")
        names = [disk.file]
        if image is not None and await is_backed_by(pools, disk, image):
            stands_on[disk.id] = image.id
        elif disk.id not in above and driver.capabilities.qcow2_volumes:
            # Overlays that are not merged yet travel as part of the disk.
            tree = await driver.list_vm_volumes(vm.id)
            while (below := tree.get(names[-1])) and below not in names:
                names.append(below)
        if driver.capabilities.thin_overlays:
            used_bytes[disk.id] = await driver.used_bytes(names)
        else:  # Only the data travels.
            used_bytes[disk.id] = sum([(await driver.info(name)).used_bytes for name in names])
    return used_bytes, stands_on


def allocated_bytes(pools: Pools, vm: Vm, pool: str, *, with_snapshots: bool) -> int:
    """Return what the VM's disk volumes take in *pool* as soon as they are created."""
    sizes = {disk.file: disk for disk in vm.disks if disk.kind == "disk"}
    for snapshot in vm.snapshots if with_snapshots else ():
        disks = {disk.id: disk for disk in (snapshot.hardware or vm).disks}
        sizes |= {name: disks[id] for id, name in snapshot.disks.items() if id in disks}
    driver = driver_for(pools, pool)
    return sum(driver.allocated_bytes(one.size_bytes) for one in sizes.values() if one.pool == pool)


async def page_index(pools: Pools, image: Image) -> Path | None:
    """Return the path of the image's page index, if it has one."""
    pool = pools.get(image.pool)
    exists = await run_or_abandon(image_index.exists, pool, image)
    return pool.path_of(index_file(image.id)) if exists else None


async def data_bytes(
    pools: Pools, images: Iterable[Image], files: Iterable[SnapshotFile]
) -> dict[str, int]:
    """Return the size without holes of each image, by id, and of each file, by name."""
    stored = {image.id: Volume(image.pool, image_file(image)) for image in images}
    stored |= {file.file: Volume(file.pool, file.file) for file in files}
    return {
        key: await driver_for(pools, one.pool).data_bytes(one.name) for key, one in stored.items()
    }


async def is_staged(pools: Pools, pool: Pool, file: str) -> bool:
    """Return whether any node has received *file* into *pool* but not yet published it."""
    pattern = f"*/{os.path.basename(file)}"
    return await pools.in_thread(pool, lambda pool: any(pool.incoming.glob(pattern)))


async def has_files(pools: Pools, pool: Pool, vm_id: str) -> bool:
    """Return whether *pool* holds any file of this VM."""
    if not pool.capabilities.on_file_system:
        return await driver_for(pools, pool.name).has_vm_directory(vm_id)
    directory = pool.path_of(volumes.directory_of(vm_id))
    return await pools.in_thread(pool, lambda _: directory.is_dir() and any(directory.iterdir()))


async def missing_volume(pools: Pools, vm: Vm, names: Iterable[str]) -> Volume | None:
    """Return a disk or snapshot volume of *vm* that is missing from these pools, if any."""
    wanted = set(names)
    for volume in sorted(one for one in volumes_of(vm) if one.pool in wanted):
        if not await driver_for(pools, volume.pool).exists(volume.name):
            return volume
    return None


def _migration_marker_path(vm_id: str, migration: str) -> str:
    """Return the path of the file that marks a VM directory as created by a migration."""
    return f"{volumes.directory_of(vm_id)}/.arrival-{migration}"


async def claim(pools: Pools, pool: Pool, vm: Vm, migration: str) -> None:
    """Atomically create the VM's directory, marked as belonging to this migration.

    Raises VmConflictError: the directory already holds files, as the source's own does.
    """
    if not pool.capabilities.on_file_system:
        # In the pool and not on this host: the mark must bar other nodes, and go with the volumes.
        name = _migration_marker_path(vm.id, migration)
        if not await driver_for(pools, pool.name).claim_vm(vm.id, name):
            raise vm_files_already_exist_error(pool, vm)
        return
    mark = pool.path_of(_migration_marker_path(vm.id, migration))

    def create_marked_vm_directory() -> None:
        """Atomically create the VM's directory with this migration's marker file in it."""
        place = pool.new_temp_path()
        place.mkdir(0o770 if pool.name == vm.pool else DIRECTORY_MODE)
        try:
            (place / mark.name).touch(0o600)
            fsync_directory(place)
            place.rename(mark.parent)
        except OSError as exc:
            shutil.rmtree(place, ignore_errors=True)
            if exc.errno in (errno.ENOTEMPTY, errno.EEXIST):
                raise vm_files_already_exist_error(pool, vm) from exc
            raise
        fsync_directory(pool.vms)

    async with pools.changing(pool):
        await trio.to_thread.run_sync(create_marked_vm_directory)


def vm_files_already_exist_error(pool: Pool, vm: Vm) -> VmConflictError:
    if not pool.capabilities.on_file_system:
        return VmConflictError(
            f"pool {pool.name} on the destination already holds files of {vm.name}",
            why="it has volumes of the VM, and is not known to be shared with the VM's node",
            remedy="run `novacron pool check --repair` there",
        )
    return VmConflictError(
        f"pool {pool.name} on the destination already holds files of {vm.name}",
        why=f"{pool.path_of(volumes.directory_of(vm.id))} exists, and is not known to be shared",
        remedy="if both nodes mount this directory, upgrade both, or give the pool the same name and "
        "add it to vm.shared_pools on both; otherwise run `novacron pool check --repair` there",
        key="vm.shared_pools",
    )


async def remove_claimed(pools: Pools, pool: Pool, vm_id: str, migration: str) -> None:
    """Remove the VM's directory if this migration created it. Idempotent: the mark goes last."""
    if not pool.capabilities.on_file_system:
        name = _migration_marker_path(vm_id, migration)
        await driver_for(pools, pool.name).delete_claimed_vm(vm_id, name)
        return
    mark = pool.path_of(_migration_marker_path(vm_id, migration))

    def remove_marked_vm_directory() -> None:
        """Delete the VM's directory if it holds this migration's marker file."""
        if mark.exists():
            for path in set(mark.parent.iterdir()) - {mark}:
                path.unlink()
            mark.unlink()
        with contextlib.suppress(OSError):  # Not ours, or already removed.
            mark.parent.rmdir()
        fsync_directory(pool.vms)

    async with pools.changing(pool):
        await trio.to_thread.run_sync(remove_marked_vm_directory)


async def release_claim(pools: Pools, pool: Pool, vm_id: str, migration: str) -> None:
    """Remove the migration's mark from the directory of a VM that has arrived."""
    await driver_for(pools, pool.name).delete(_migration_marker_path(vm_id, migration))


async def make_durable(pools: Pools, pool: Pool, vm_id: str) -> None:
    """Flush the VM's directory and every file in it."""
    if not pool.capabilities.on_file_system:
        return  # Its driver creates each volume durably.
    directory = pool.path_of(volumes.directory_of(vm_id))

    def fsync_vm_files() -> None:
        for path in directory.iterdir():
            sync(path)
        fsync_directory(directory)

    async with pools.changing(pool):
        await trio.to_thread.run_sync(fsync_vm_files)


class StagedSnapshotFiles:
    """Received snapshot files, until :meth:`publish` or :meth:`discard`."""

    def __init__(self) -> None:
        self._files: dict[SnapshotFile, StagedVolume] = {}
        self._discarded = False

    def __contains__(self, file: SnapshotFile) -> bool:
        return file in self._files

    async def receive(
        self,
        file: SnapshotFile,
        driver: PoolDriver,
        image: Image | None,
        source: FileSource,
    ) -> None:
        """Stage a snapshot file; *image* is this node's copy of its backing image."""
        self._files[file] = await driver.stage(
            file.file, source, file.size_bytes, backing=file.below, image=image
        )
        if self._discarded:
            # The migration ended while this file was in transit.
            await self.discard()

    async def publish(self) -> None:
        """Move the received snapshot files to their final names."""
        for staged in self._files.values():
            await staged.publish()

    async def discard(self) -> None:
        """Delete the received files that were not published."""
        self._discarded = True
        while self._files:
            await self._files.popitem()[1].discard()
