"""Pools: the directories that images and disks lie in.

A pool holds all that its machines need, with paths relative to it, so that it can be mounted
elsewhere or moved. Below it lie ``images/``, ``machines/`` and ``incoming/``: what is not whole is in
the last alone, and goes at the next start.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import shutil
import stat
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import trio

from novacron.config.schema import VmSettings
from novacron.data_directory import DataDirectory
from novacron.durable import fsync_directory, make_directory
from novacron.environment.identity import decode_identity
from novacron.record import Record
from novacron.text import readable
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmError,
    VmNotFoundError,
    VmUnavailableError,
)
from novacron.vm.storage.qemu_img import end_orphans

Result = TypeVar("Result")

LOCAL = "local"
MODE = 0o711
"""Anyone who knows a file's name can reach it, if the file's own mode allows: QEMU runs as another
user than the node."""
DEADLINE = 10.0
"""Seconds for a directory to answer: a file server that is gone would hold its caller for ever."""
_limiters: dict[str, trio.CapacityLimiter] = {}


class Pool(Record):
    name: str
    path: Path
    shared: bool = False
    node: str = ""
    """Set in a shared pool: this node's id. Each node throws away its own unfinished files alone."""

    @property
    def images(self) -> Path:
        return self.path / "images"

    @property
    def machines(self) -> Path:
        return self.path / "machines"

    @property
    def incoming(self) -> Path:
        return self.path / "incoming"

    def place(self, file: str) -> Path:
        """Where *file* of a disk lies, which is relative to the pool."""
        return self.path / file

    def new_place(self) -> Path:
        """Where a file or directory may be made that is not whole yet."""
        return self.incoming / f"{self.node}.{secrets.token_hex(8)}"


class Space(Record):
    size_bytes: int
    free_bytes: int


class Pools:
    """The pools of this host, as they are configured."""

    def __init__(self, settings: VmSettings, data: DataDirectory) -> None:
        self._reserved = settings.reserved_disk_bytes
        self._identity = data.identity
        self._pools = {LOCAL: Pool(LOCAL, data.root / "vm" / "pool")}
        self._wrong: dict[str, str] = {}
        self._nameless: list[VmError] = []
        for name, path in settings.pools.items():
            if name == LOCAL:
                why = "this name belongs to the pool in the data directory"
                self._nameless.append(_unusable(name, why))
                continue
            self._pools[name] = Pool(name, Path(path), name in settings.shared_pools)
            if not os.path.isabs(path):
                self._wrong[name] = f"{path} is no absolute path"
        for name in settings.shared_pools:
            if name not in settings.pools:
                why = "vm.shared_pools names it, but vm.pools does not"
                self._nameless.append(_unusable(name, why))

    def all(self) -> list[Pool]:
        """Also those that cannot be used now."""
        return list(self._pools.values())

    def get(self, name: str) -> Pool:
        """Raises VmNotFoundError: there is none of this name; says which there are."""
        try:
            return self._pools[name]
        except KeyError:
            raise VmNotFoundError(
                f"there is no pool {name}",
                remedy=f"use one of: {', '.join(self._pools)}; or add it to the configuration",
                key="vm.pools",
            ) from None

    async def prepare(self) -> list[VmError]:
        """Make the pool ``local`` and what each pool holds, and throw away what never became whole.

        Returns what is wrong with the others. They are left as they are, and disturb nobody.
        """
        node = await trio.to_thread.run_sync(_node_id, self._identity)
        await trio.to_thread.run_sync(end_orphans)
        problems = list(self._nameless)
        for name, pool in self._pools.items():
            if pool.shared:
                self._pools[name] = pool._replace(node=node)

        async def look_at(pool: Pool) -> None:
            try:
                await self._check(pool, _prepare)
            except VmUnavailableError as exc:
                problems.append(exc)

        async with trio.open_nursery() as nursery:
            for pool in self._pools.values():
                nursery.start_soon(look_at, pool)
        return problems

    async def check(self, pool: Pool) -> None:
        """Whether *pool* can be written to now, also if it could not when the node started.

        Raises:
          VmUnavailableError: its directory is missing, does not answer or cannot be written to.
        """
        await self._check(pool, _make_places)

    async def _check(self, pool: Pool, look: Callable[[Pool], None]) -> None:
        if why := self._wrong.get(pool.name):
            raise _unusable(pool.name, why)
        await _in_time(pool, look)

    async def space(self, pool: Pool) -> Space:
        """Raises VmUnavailableError."""
        return await _in_time(pool, _space)

    async def require(self, pool: Pool, size: int, what: str) -> None:
        """Make sure that *size* bytes more fit into *pool* and leave the reserve alone.

        *what* needs them, as in "image debian-12".

        Raises:
          VmCapacityError: they do not.
          VmUnavailableError: the pool cannot be used.
        """
        await self.check(pool)
        free = (await self.space(pool)).free_bytes
        if size + self._reserved > free:
            raise VmCapacityError(
                f"there is too little space for {what} in the pool {pool.name}",
                why=f"it needs {readable(size)}, and of the {readable(free)} that are free "
                f"{readable(self._reserved)} are kept in reserve",
                remedy="delete images or machines that nobody needs, or use another pool",
                key="vm.reserved_disk_bytes",
            )


def _unusable(name: str, why: str) -> VmUnavailableError:
    return VmUnavailableError(
        f"cannot use the pool {name}",
        why=why,
        remedy="correct it, or take it out of the configuration",
        key="vm.pools",
    )


async def _in_time(pool: Pool, look: Callable[[Pool], Result]) -> Result:
    """Run *look* in a worker thread, with a deadline. One that hangs is left alone, and takes no thread that
    others need.

    Raises:
      VmUnavailableError: the pool cannot be used; says why.
    """
    limiter = _limiters.setdefault(pool.name, trio.CapacityLimiter(2))
    try:
        with trio.fail_after(DEADLINE):
            return await trio.to_thread.run_sync(
                look, pool, abandon_on_cancel=True, limiter=limiter
            )
    except trio.TooSlowError:
        why = f"{pool.path} does not answer: its file server may be gone"
        raise _unusable(pool.name, why) from None
    except FileNotFoundError as exc:
        why = f"there is no directory {pool.path}: it may not be mounted"
        raise _unusable(pool.name, why) from exc
    except OSError as exc:
        raise _unusable(pool.name, f"{exc.filename or pool.path}: {exc.strerror}") from exc


def publish(pool: Pool, path: Path, file: str, *, written: bool, replace: bool = False) -> None:
    """Give the whole file at *path* its place in *pool*, durably. *written*: by QEMU. Blocks.

    Raises:
      VmConflictError: there is a file of this name already, and it may not *replace* it.
    """
    target = pool.place(file)
    # QEMU runs as another user where there is one. Its group is given what it writes when it starts.
    os.chmod(path, 0o660 if written else 0o644)
    sync(path)
    if not target.parent.is_dir():
        _make_place(target.parent)
        fsync_directory(target.parent.parent)
    if not replace and target.exists():
        raise VmConflictError(f"cannot make {target.name}", why=f"there is a file {target} already")
    os.rename(path, target)
    fsync_directory(target.parent)


def sync(path: Path) -> None:
    """Have on the disk what other programs wrote to *path*. Blocks."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _make_place(path: Path) -> None:
    if not path.is_dir():
        path.mkdir(mode=MODE, exist_ok=True)
        os.chmod(path, MODE | path.stat().st_mode & stat.S_ISGID)


def _node_id(path: Path) -> str:
    try:
        return decode_identity(path.read_bytes())
    except (OSError, ValueError):
        return "unnamed"


def _prepare(pool: Pool) -> None:
    _make_places(pool)
    for entry in os.scandir(pool.incoming):
        if pool.shared and not entry.name.startswith(f"{pool.node}."):
            continue
        if entry.is_dir(follow_symlinks=False):
            shutil.rmtree(entry.path, ignore_errors=True)
        else:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(entry.path)


def _make_places(pool: Pool) -> None:
    if pool.name == LOCAL:
        make_directory(pool.path, MODE)
    for place in (pool.images, pool.machines, pool.incoming):
        _make_place(place)
        if not os.access(place, os.R_OK | os.W_OK | os.X_OK):
            read_only = os.statvfs(place).f_flag & os.ST_RDONLY
            number = errno.EROFS if read_only else errno.EACCES
            raise OSError(number, "it cannot be written to", str(place))


def _space(pool: Pool) -> Space:
    found = os.statvfs(pool.path)
    return Space(found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize)
