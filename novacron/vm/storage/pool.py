"""One storage pool, and the files in its directory."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import secrets
import shutil
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Literal

from novacron.durable import fsync_directory
from novacron.record import Record
from novacron.system import presence
from novacron.vm.errors import VmConflictError, VmUnavailableError

LOCAL = "local"
GIVEN_UP_RECORD = "given_up_pool"  # the kind of host record; its id is the name of the pool
TRASH = "trash"
SUPERSEDED = "superseded"  # the trash of earlier releases
DIRECTORY_MODE = 0o711
"""Traversable by all, because QEMU runs as another user; each file's own mode protects it."""
_NODE_PREFIX = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}(?=\.)")


class PoolUnavailableError(VmUnavailableError):
    """A pool is not mounted, does not respond, or cannot be written to."""


class Capabilities(Record):
    """Facts about a pool that code outside its driver needs, mostly to refuse or to report.

    ``tests/architecture/test_pool_capabilities.py`` lists who may ask, and why.
    """

    thin_overlays: bool = True  # else each disk and each overlay takes its full size at once
    on_file_system: bool = False  # the pool's directory is its storage, not only for staging
    qcow2_volumes: bool = False  # disks are qcow2 with backing chains; else QEMU sees raw disks
    qcow2_files: bool = False  # each is the file ``Pool.path_of`` its name, which others may write
    block_devices: bool = False  # QEMU gets volumes as descriptors, which the node maps
    fences_writers: bool = False  # it can lock out another node's QEMU; see ``writers.Writers``
    bitmaps_keep_blocks: bool = False  # a dirty bitmap keeps what the guest overwrites
    late_moves: bool = False  # a move to the trash may take effect after it has failed
    takes_io_threads: bool = (
        False  # a pause loses no interrupt with them; see ``qemu/io_threads.py``
    )


_DIRECTORY = Capabilities(
    on_file_system=True,
    qcow2_volumes=True,
    qcow2_files=True,
)


class Pool(Record):
    name: str
    path: Path
    shared: bool = False
    node: str = ""
    """This node's id, if the pool is shared: each node deletes only its own unfinished files."""
    driver_name: str = "directory"  # a key of registry.DRIVERS
    capabilities: Capabilities = _DIRECTORY
    id: str = ""  # empty on a file system, which has it in pool.json
    location: str = ""  # what operators see instead of the path
    product: str = ""  # what messages call its storage, as in "a pool in Ceph"
    driver_state: object = None  # what its driver keeps between calls
    why_no_failover: Callable[[], str] = str  # why it cannot keep a lost host from writing, if so

    @property
    def is_shared_directory(self) -> bool:
        """Whether other hosts write to it too, and it cannot lock one of them out."""
        return self.shared and not self.capabilities.fences_writers

    @property
    def images(self) -> Path:
        """The directory that holds the pool's images."""
        return self.path / "images"

    @property
    def vms(self) -> Path:
        """The directory that holds the VMs' directories."""
        return self.path / "machines"

    @property
    def incoming(self) -> Path:
        """The directory for unfinished files."""
        return self.path / "incoming"

    @property
    def client_config(self) -> str:
        """The file in a VM's run directory, which its sandbox allows, with QEMU's key to the pool."""
        return f"{self.product.lower()}-{self.name}.conf"

    def path_of(self, file: str) -> Path:
        """Return the absolute path of a pool-relative *file*."""
        return self.path / file

    def new_temp_path(self) -> Path:
        """Return a new path in ``incoming/`` for an unfinished file or directory."""
        return self.incoming / f"{self.node}.{secrets.token_hex(8)}"

    def new_scratch_path(self) -> Path:
        """Like :meth:`new_temp_path`, for a write test in a new pool: that has no ``incoming/``."""
        return self.path / f".scratch.{self.node}.{secrets.token_hex(8)}"


class Space(Record):
    size_bytes: int
    free_bytes: int
    wiping_bytes: int = 0  # of deleted volumes; they become free by themselves


class PoolStatus(Record):
    state: Literal["available", "new", "absent"]
    id: str = ""  # the identity that the node remembers, if any
    error: PoolUnavailableError | None = None  # why the pool is absent


def publish(pool: Pool, path: Path, file: str, *, written: bool, replace: bool = False) -> None:
    """Durably move the finished file at *path* to its name in *pool*. Blocks.

    *written* means that QEMU writes to it. Raises VmConflictError if it exists, unless *replace*.
    """
    finish_file(path, written=written)
    move_into_place(pool, path, file, replace=replace)


def finish_file(path: Path, *, written: bool) -> None:
    """Do the part of :func:`publish` that touches only the file at *path*. Blocks."""
    # QEMU may run as another user; its group is assigned to the file when the VM starts.
    os.chmod(path, 0o660 if written else 0o644)
    sync(path)


def move_into_place(pool: Pool, path: Path, file: str, *, replace: bool) -> None:
    """Do the rest of :func:`publish`. Blocks."""
    target = pool.path_of(file)
    if not presence.is_dir(target.parent):
        _create_directory(target.parent)
        fsync_directory(target.parent.parent)
    if not replace and presence.exists(target):
        raise VmConflictError(f"cannot create {target.name}", why=f"{target} already exists")
    os.rename(path, target)
    fsync_directory(target.parent)


def sync(path: Path) -> None:
    """Fsync a file that another program wrote. Blocks."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def revalidate(directory: Path) -> None:
    """Make an NFS client notice the names that other hosts have changed in *directory*. Blocks.

    Otherwise it goes on for up to a minute missing a new file, or opening a replaced one.
    """
    with contextlib.suppress(OSError):  # Whoever uses the directory reports its faults.
        os.close(os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))


def revalidate_directories(pool: Pool) -> None:
    """Call :func:`revalidate` on the directories in which all nodes create and rename."""
    for name in ("", "machines", "images", "records", TRASH):
        revalidate(pool.path / name)


def _create_directory(path: Path) -> None:
    if not presence.is_dir(path):
        path.mkdir(mode=DIRECTORY_MODE, exist_ok=True)
        os.chmod(path, DIRECTORY_MODE | path.stat().st_mode & stat.S_ISGID)


def has_contents(pool: Pool) -> bool:
    """Return whether a pool holds images, VMs or trash; earlier releases left empty directories."""
    places = (pool.images, pool.vms, pool.path / TRASH, pool.path / SUPERSEDED)
    return any(presence.is_dir(place) and os.listdir(place) for place in places)


def remove_leftovers(pool: Pool) -> None:
    """Delete this node's unfinished files; never other nodes', even if not configured as shared."""
    with contextlib.suppress(OSError):
        for scratch in pool.path.glob(f".scratch.{pool.node}." + "[0-9a-f]" * 16):
            shutil.rmtree(scratch, ignore_errors=True)
    with contextlib.suppress(OSError), os.scandir(pool.incoming) as entries:
        for entry in entries:
            if pool.shared:
                own = entry.name.startswith(f"{pool.node}.")
            else:
                own = not _NODE_PREFIX.match(entry.name)
            if own and entry.is_dir(follow_symlinks=False):
                remove_unfinished_directory(Path(entry.path))
            elif own:
                with contextlib.suppress(OSError):
                    os.unlink(entry.path)


def remove_unfinished_directory(path: Path) -> None:
    """Delete what can be deleted, also in the read-only folder of a restore. Blocks."""
    for folder, _, _ in os.walk(path):
        with contextlib.suppress(OSError):
            if not os.access(folder, os.W_OK):
                os.chmod(folder, 0o700)
    shutil.rmtree(path, ignore_errors=True)


def check_existing_pool_directories(pool: Pool) -> None:
    """Raise OSError if one of the pool's directories exists and is not writable."""
    for place in (pool.images, pool.vms, pool.incoming):
        if not os.access(place, os.R_OK | os.W_OK | os.X_OK) and presence.exists(place):
            read_only = os.statvfs(place).f_flag & os.ST_RDONLY
            number = errno.EROFS if read_only else errno.EACCES
            raise OSError(number, "not writable", str(place))


def ensure_writable_pool_directories(pool: Pool) -> None:
    for place in (pool.images, pool.vms, pool.incoming):
        _create_directory(place)
    check_existing_pool_directories(pool)
    if pool.capabilities.on_file_system:
        # While there is space for it: deleting a VM from a full pool needs the trash.
        with contextlib.suppress(OSError):
            (pool.path / TRASH).mkdir(mode=0o700)


def read_pool_write_fault(pool: Pool) -> str:
    """Return why a directory pool can take no file although it has space, if so. Blocks."""
    found = os.statvfs(pool.path)
    if found.f_flag & os.ST_RDONLY:
        return "is read-only"
    # Btrfs has no fixed number of inodes, and reports none.
    return "has no free inodes" if found.f_files and not found.f_favail else ""


def read_pool_disk_space(pool: Pool) -> Space:
    found = os.statvfs(pool.path)
    return Space(found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize)


def read_pool_device(pool: Pool) -> int:
    return pool.path.stat().st_dev


def pool_unavailable_error(
    name: str,
    why: str,
    remedy: str = "correct the pool's configuration, or remove the pool from it",
) -> PoolUnavailableError:
    return PoolUnavailableError(f"cannot use pool {name}", why=why, remedy=remedy, key="vm.pools")


def pool_timeout_error(pool: Pool) -> PoolUnavailableError:
    why = f"{pool.path} is not responding; the file server may be down"
    return pool_unavailable_error(pool.name, why, "check the pool's file server or disk")


def copy_error(error: PoolUnavailableError, remedy: str = "") -> PoolUnavailableError:
    """Copy an error: raising one instance in several tasks would mix their tracebacks."""
    remedy = remedy or error.remedy
    copy = PoolUnavailableError(error.what, why=error.why, remedy=remedy, key=error.key)
    copy.__cause__ = error.__cause__
    return copy


def give_up_hint(name: str) -> str:
    return f"if it is gone for good, run `novacron pool give-up {name}`"


def given_up_error(name: str) -> PoolUnavailableError:
    return PoolUnavailableError(
        f"cannot use pool {name}",
        why="the pool was given up",
        remedy=f"delete what was in it, which `novacron pool give-up {name} --dry-run` lists; "
        f"if it has returned, configure it and run `novacron pool accept {name}`",
    )
