"""Turns the staged files of a package into the volumes of a VM."""

from __future__ import annotations

import posixpath
import shutil
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import trio

from novacron.parsing.text import format_size
from novacron.units import MIB
from novacron.vm.devices.registry import create_files
from novacron.vm.foreign import manifest
from novacron.vm.foreign.model import ForeignDisk, import_error
from novacron.vm.foreign.package import (
    FORMATS_BY_SUFFIX,
    find_by_suffix,
    find_descriptor,
    find_disk_file,
)
from novacron.vm.foreign.staging import (
    SUBJECT,
    SpaceGuard,
    StagedFiles,
    UnpackedFiles,
    reporting_write_errors,
)
from novacron.vm.spec import Vm
from novacron.vm.storage import qemu_img
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images import archives, conversion, extents
from novacron.vm.storage.images.formats import SECTOR_BYTES
from novacron.vm.storage.images.incoming import StepProgress
from novacron.vm.storage.images.preparation import Preparer, packing_of_file, siblings_of
from novacron.vm.storage.images.unpacking import Member
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools


async def verify_files(
    staged: StagedFiles, disks: Sequence[ForeignDisk], progress: StepProgress
) -> list[str]:
    """Check the manifest, if there is one, and return what was not checked. Raises VmInvalidError."""
    used = [find_disk_file(staged.names, name)[0] for disk in disks for name in disk.files]
    for twice in (name for name in used if used.count(name) > 1):
        raise import_error(f"two disks would be read from {twice}", "include a file for each disk")
    if (listing := find_by_suffix(staged.names, ".mf")) is None:
        return []
    text = await staged.read_text(listing)
    checksums = manifest.read_checksums(text, posixpath.dirname(listing), staged.names)
    for name, expected in checksums.items():
        progress(f"verifying {name}", 0, 0)
        await trio.to_thread.run_sync(manifest.verify, staged.path(name), name, expected)
    unlisted = [name for name in (find_descriptor(staged.names), *used) if name not in checksums]
    notes = [f"the manifest has no checksum for {', '.join(unlisted)}"] if unlisted else []
    if find_by_suffix(staged.names, ".cert"):
        notes.append("the manifest's signature was not checked")
    return notes


async def create_volumes(
    pools: Pools,
    vm: Vm,
    staged: StagedFiles,
    sources: Sequence[ForeignDisk],
    progress: StepProgress,
    omitted: list[str],
) -> Vm:
    """Create the files of *vm*, each disk from its source, and return it with their real sizes.

    Where a disk turns out to differ from its description, that is appended to *omitted*.
    """
    pool, driver = pools.get(vm.pool), driver_for(pools, vm.pool)
    disks = []
    async with pools.changing(pool):
        await driver.create_vm(vm.id)
        for disk, source in zip(vm.disks, sources, strict=True):
            size_bytes = disk.size_bytes
            if source.files:
                target = Path(staged.directory, f"{disk.name}.qcow2")
                with reporting_write_errors(pool):
                    size_bytes = await convert_disk(
                        pools, pool, staged, source, target, progress, omitted
                    )
                    await driver.publish(target, disk.file, written=True, replace=True)
            else:
                await driver.create(disk.file, size_bytes)
            disks.append(disk.model_copy(update={"size_bytes": size_bytes}))
        await create_files(pools, vm)
    return vm.model_copy(update={"disks": tuple(disks)})


async def convert_disk(
    pools: Pools,
    pool: Pool,
    staged: StagedFiles,
    source: ForeignDisk,
    target: Path,
    progress: StepProgress,
    omitted: list[str],
) -> int:
    """Check a disk as an image is checked, write it to *target* as qcow2, and return its size.

    That is the capacity in the descriptor, which the plan showed, unless the file's is larger.
    """
    (found, suffix), *chunks = (find_disk_file(staged.names, one) for one in source.files)
    name, path, folder = source.files[0] + suffix, staged.path(found), target.with_suffix(".parts")
    # A copy that gained a suffix may have been converted, so the descriptor's word no longer holds.
    declared = "" if suffix in FORMATS_BY_SUFFIX else source.format
    if suffix == ".raw" and source.format:
        declared = "raw"
    progress(f"unpacking {name}", 0, 0)
    parts = [staged.path(one) for one, _ in chunks]
    await trio.to_thread.run_sync(_append_chunks, path, parts, SpaceGuard(pools, pool))
    limit_bytes = (
        staged.limit_bytes
        if isinstance(staged, UnpackedFiles)
        else archives.expansion_limit_bytes(await trio.to_thread.run_sync(extents.data_bytes, path))
    )

    def report(step: str, done_bytes: int, total_bytes: int) -> None:
        progress(f"{step} {name}", done_bytes, total_bytes)

    preparer = Preparer(pools, pool, folder, name, limit_bytes, report)

    def unpack() -> tuple[Path, Mapping[str, Path], str]:
        folder.mkdir(0o700)
        disk = Member(found, path, "")
        siblings: Mapping[str, Path] = siblings_of(
            disk, [Member(one, staged.path(one), "") for one in staged.names]
        )
        if source.gzip and suffix in ("", ".gz"):
            [disk] = preparer.unpack_once(disk, "gzip", untar=False)
        if packing_of_file(disk.path) and not conversion.has_format(disk.path, declared):
            disk, beside = preparer.unpack(disk, "disk")
            siblings = {**siblings, **beside}
        return disk.path, siblings, conversion.apparent_format(disk.path)

    plain, siblings, apparent = await trio.to_thread.run_sync(unpack)
    total_bytes = await trio.to_thread.run_sync(extents.data_bytes, plain)
    await pools.require_space(pool, total_bytes, SUBJECT)
    # One limit for unpacking and converting, or their ratios would multiply.
    max_bytes = limit_bytes if plain != path or isinstance(staged, UnpackedFiles) else None
    size_bytes = await preparer.convert(plain, siblings, target, total_bytes, max_bytes, declared)
    omitted += _differences(source, name, declared or apparent, apparent, size_bytes)
    if size_bytes < source.size_bytes:
        size_bytes = source.size_bytes + -source.size_bytes % SECTOR_BYTES
        sandbox = qemu_img.Sandbox([], [target])
        await qemu_img.resize_disk_file(
            target, size_bytes, format="qcow2", what=f"grow {name}", sandbox=sandbox
        )
    await trio.Path(plain).unlink()
    await trio.to_thread.run_sync(shutil.rmtree, folder)
    converted_bytes = await trio.to_thread.run_sync(extents.data_bytes, target)
    await pools.storage(pool).require_room_to_publish(converted_bytes, SUBJECT)
    return size_bytes


def _differences(
    source: ForeignDisk, name: str, format: str, apparent: str, size_bytes: int
) -> Iterator[str]:
    """Say how a disk differs from its description. Raises VmInvalidError if it may be cut short."""
    real, stated = format_size(size_bytes), format_size(source.size_bytes)
    # Every other format states its own size, and was found whole. Exporters round sizes.
    if format == "raw" and size_bytes < source.size_bytes * 0.9 - MIB:
        raise import_error(
            f"{name} holds {real}, but the descriptor says {stated}",
            "copy the disk again, or correct the descriptor",
        )
    if format == "raw" and size_bytes <= source.size_bytes - MIB:
        yield f"the size of {name}, {real}: zeros fill {source.label} to its capacity of {stated}"
    if 0 < source.size_bytes <= size_bytes - MIB:
        yield f"the capacity of {stated} for {source.label}: {name} is a whole disk of {real}"
    if format == "raw" != apparent:
        title = conversion.TITLES[apparent]
        yield f"the {title} format that {name} seems to have: it is declared raw, and was copied so"


def _append_chunks(path: Path, chunks: Sequence[Path], space: SpaceGuard) -> None:
    for chunk in chunks:
        with open(path, "ab") as whole, open(chunk, "rb") as part:
            for data in iter(partial(part.read, MIB), b""):
                space.add(whole.write(data))
        chunk.unlink()
