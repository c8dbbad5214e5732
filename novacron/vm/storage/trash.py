"""A pool's trash: the directories of deleted VMs, and orphaned files.

A VM's directory is renamed to ``trash/VM_ID.FOLDER_ID``, which needs no free space and preserves
its depth, so that overlays still find their images. Release ca96932b used
``superseded/NAME.TIME/machines/VM_ID``.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import struct
from collections.abc import Callable, Collection, Iterable
from pathlib import Path, PurePosixPath
from typing import Final, TypeVar

import trio

from novacron.durable import fsync_directory, make_directory
from novacron.record import Record
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.storage import qemu_img, volumes
from novacron.vm.storage.pools import Pool

Result = TypeVar("Result")

TRASH: Final = "trash"
SUPERSEDED: Final = "superseded"
_QCOW2_HEADER: Final = struct.Struct(">4sIQIIQIIQ")
_MAX_BACKING_NAME_BYTES: Final = 1023
_MAX_L1_BYTES: Final = 32 * 1024**2


class Overlay(Record):
    name: str
    backing: str  # as the header names it; empty if it has none
    size_bytes: int
    written: bool
    modified_at: float

    @property
    def backing_overlay(self) -> str:
        """The name of the backing file if that belongs to the same VM."""
        return "" if self.backing_image_name else base_name(self.backing)

    @property
    def backing_image_name(self) -> str:
        path = PurePosixPath(self.backing)
        return path.name if path.parent.name == "images" else ""


class TrashedVm(Record):
    directory: str
    vm_id: str
    vm_name: str  # empty if the directory name does not include it
    moved_at: float


def base_name(file: str) -> str:
    return PurePosixPath(file).name


def trashed_vm_directory(vm_id: str, folder_id: str) -> str:
    return f"{TRASH}/{vm_id}.{folder_id}"


def trashed_files_directory(folder_id: str) -> str:
    return f"{TRASH}/{folder_id}"


def vm_of_directory(path: str) -> str | None:
    """Return the id of the VM whose directory is *path*, if it is a VM directory."""
    name = base_name(path)
    return name if path == volumes.directory_of(name) else None


def path_in_vm(file: str, vm_id: str) -> str:
    """Return the path that *file* has in the directory of VM *vm_id*."""
    return path_in_directory(volumes.directory_of(vm_id), file)


def path_in_directory(directory: str, file: str) -> str:
    """Return the path that *file* has once its VM's directory is *directory*."""
    return f"{directory}/{base_name(file)}"


async def prepare(pool: Pool) -> None:
    """Create the trash while there is space for a directory."""
    await _run_trash_io_in_thread(
        pool, lambda: pool.path_of(TRASH).mkdir(mode=0o700, exist_ok=True)
    )


async def move(pool: Pool, source: str, target: str) -> bool:
    """Rename durably; return False if *source* is missing. Raises VmConflictError if both exist."""

    def rename_durably() -> bool:
        old, new = pool.path_of(source), pool.path_of(target)
        if not os.path.lexists(old):
            return False
        if os.path.lexists(new):
            raise VmConflictError(
                f"cannot move {source} in pool {pool.name}",
                why=f"{new} exists",
                remedy="run `novacron pool check`",
            )
        make_directory(new.parent, 0o711)
        old.rename(new)
        for directory in (new.parent, new.parent.parent, old.parent):
            fsync_directory(directory)
        return True

    return await _run_trash_io_in_thread(pool, rename_durably)


async def remove(pool: Pool, directory: str) -> None:
    """Delete a directory in the trash, if it still exists."""
    area, name, *_ = PurePosixPath(directory).parts
    if area not in (TRASH, SUPERSEDED) or name == "..":
        raise ValueError(f"{directory} is not in the trash")

    def delete_trash_directory() -> None:
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(pool.path / area / name)
            fsync_directory(pool.path / area)

    await _run_trash_io_in_thread(pool, delete_trash_directory)


async def prune(
    pool: Pool, directory: str, volumes_kept: Iterable[str], snapshots_dropped: Collection[str]
) -> None:
    """Delete the overlays that *volumes_kept* do not need, and dropped snapshots' files."""
    overlays = await read_overlays(pool, directory)
    needed = _include_backing_chains(overlays, volumes_kept)

    def delete_unneeded_trash_files() -> None:
        for path in _list_directory(pool.path_of(directory)):
            unneeded = path.name in overlays and path.name not in needed
            if unneeded or path.name.partition(".")[0] in snapshots_dropped:
                path.unlink(missing_ok=True)

    await _run_trash_io_in_thread(pool, delete_unneeded_trash_files)


async def list_trashed_vms(pool: Pool) -> list[TrashedVm]:
    def scan_trash_for_vms() -> list[TrashedVm]:
        found = []
        for path in _list_directory(pool.path_of(TRASH)):
            vm_id, dot, _ = path.name.partition(".")
            if dot and path.is_dir():
                found.append(TrashedVm(f"{TRASH}/{path.name}", vm_id, "", path.stat().st_ctime))
        for place in _list_directory(pool.path_of(SUPERSEDED)):
            name = place.name.rpartition(".")[0]
            found += [
                TrashedVm(str(path.relative_to(pool.path)), path.name, name, place.stat().st_mtime)
                for path in _list_directory(place / "machines")
            ]
        return found

    return await _run_trash_io_in_thread(pool, scan_trash_for_vms)


async def list_file_names(pool: Pool, directory: str) -> list[str]:
    """Return the names of the files in a trash directory of the pool."""
    return await _run_trash_io_in_thread(
        pool, lambda: [path.name for path in _list_directory(pool.path_of(directory))]
    )


async def used_bytes(pool: Pool, directory: str) -> int:
    """Return the disk space that a directory in the trash takes."""

    def sum_allocated_bytes() -> int:
        return sum(path.lstat().st_blocks * 512 for path in pool.path_of(directory).rglob("*"))

    return await _run_trash_io_in_thread(pool, sum_allocated_bytes)


async def read_overlays(pool: Pool, directory: str) -> dict[str, Overlay]:
    """Return the readable qcow2 files in *directory*, by name."""

    def read_qcow2_headers() -> dict[str, Overlay]:
        paths = [
            path for path in _list_directory(pool.path_of(directory)) if path.suffix == ".qcow2"
        ]
        return {one.name: one for one in map(_read_qcow2_overlay_header, paths) if one is not None}

    return await _run_trash_io_in_thread(pool, read_qcow2_headers)


async def read_overlay(pool: Pool, file: str) -> Overlay | None:
    """Describe a qcow2 file, ignoring QEMU's cached writes; None if missing or not qcow2."""
    return await _run_trash_io_in_thread(
        pool, lambda: _read_qcow2_overlay_header(pool.path_of(file))
    )


async def exists_in_pool(pool: Pool, file: str) -> bool:
    return await _run_trash_io_in_thread(pool, lambda: os.path.lexists(pool.path_of(file)))


async def relink(pool: Pool, directory: str) -> None:
    """Rewrite the overlays' backing file names without the VM's id, which is about to change."""
    for overlay in (await read_overlays(pool, directory)).values():
        if overlay.backing_overlay not in ("", overlay.backing):
            await qemu_img.rebase(
                pool.path_of(directory) / overlay.name,
                overlay.backing_overlay,
                format="qcow2",
                checked=False,
                what="restore a disk from the trash",
            )


def _include_backing_chains(overlays: dict[str, Overlay], files: Iterable[str]) -> set[str]:
    """Return the names of these qcow2 files and of all overlays that back them."""
    needed: set[str] = set()
    for name in map(base_name, files):
        while name in overlays and name not in needed:
            needed.add(name)
            name = overlays[name].backing_overlay
    return needed


def _read_qcow2_overlay_header(path: Path) -> Overlay | None:
    try:
        file = path.open("rb")
    except FileNotFoundError:
        return None
    with file:
        header = file.read(_QCOW2_HEADER.size).ljust(_QCOW2_HEADER.size, b"\0")
        magic, _, name_at, name_bytes, _, size, _, l1_entries, l1_at = _QCOW2_HEADER.unpack(header)
        status = os.fstat(file.fileno())
        if magic != b"QFI\xfb" or max(name_at, l1_at) > status.st_size:
            return None
        file.seek(name_at)
        backing = file.read(min(name_bytes, _MAX_BACKING_NAME_BYTES)) if name_at else b""
        # The first write, also of zeroes, allocates an L2 table, which the L1 table then points to.
        file.seek(l1_at)
        written = bool(file.read(min(l1_entries * 8, _MAX_L1_BYTES)).strip(b"\0"))
    return Overlay(path.name, os.fsdecode(backing), size, written, status.st_mtime)


def _list_directory(directory: Path) -> list[Path]:
    try:
        return sorted(directory.iterdir())
    except (FileNotFoundError, NotADirectoryError):
        return []


async def _run_trash_io_in_thread(pool: Pool, work: Callable[[], Result]) -> Result:
    try:
        return await trio.to_thread.run_sync(work)
    except OSError as exc:
        raise VmUnavailableError(
            f"cannot use the trash of pool {pool.name}",
            why=f"{exc.filename or pool.path}: {exc.strerror}",
            remedy="check the pool's file system, then try again",
        ) from exc
