"""Transfers a VM's files from one node's pools to another's."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

from novacron.files.hung_mounts import run_or_abandon
from novacron.files.stored import Stored
from novacron.vm.spec import Disk, Image, Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.driver import PoolDriver, StagedVolume
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images import page_index as image_index
from novacron.vm.storage.images.file_streams import FileSource
from novacron.vm.storage.images.store import image_file, index_file
from novacron.vm.storage.pool import Pool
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
        elif disk.id not in above:
            # Overlays that are not merged yet travel as part of the disk.
            names = await driver.overlay_chain(vm.id, disk.file)
        used_bytes[disk.id] = await driver.content_bytes(names)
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
    driver = driver_for(pools, pool.name)
    if not await driver.claim_vm(vm, _migration_marker_path(vm.id, migration)):
        raise driver.occupied_error(vm)


async def remove_claimed(pools: Pools, pool: Pool, vm_id: str, migration: str) -> None:
    """Remove the VM's directory if this migration created it. Idempotent: the mark goes last."""
    mark = _migration_marker_path(vm_id, migration)
    await driver_for(pools, pool.name).delete_claimed_vm(vm_id, mark)


async def release_claim(pools: Pools, pool: Pool, vm_id: str, migration: str) -> None:
    """Remove the migration's mark from the directory of a VM that has arrived."""
    await driver_for(pools, pool.name).delete(_migration_marker_path(vm_id, migration))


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
