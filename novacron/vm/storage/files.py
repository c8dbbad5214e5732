"""Files in a pool's directory, which every driver has: staging, publishing and deleting them."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import AsyncIterator, Iterable, Iterator
from functools import partial
from pathlib import Path

import trio

from novacron.durable import remove_durably
from novacron.files.hung_mounts import run_or_abandon
from novacron.pacing import clock, stalls
from novacron.vm.errors import VmCapacityError, VmNotFoundError, VmUnavailableError
from novacron.vm.storage.pool import Pool, finish_file, move_into_place
from novacron.vm.storage.pools import Pools

REMOVE_SECONDS = 10.0
"""The wait for the deletion of a temporary directory. The next start deletes what it has left."""


@contextlib.asynccontextmanager
async def changing(pools: Pools, pool: Pool) -> AsyncIterator[None]:
    """Enter :meth:`Pools.changing`, translating file system errors into pool errors."""
    with translate_pool_os_errors(pool):
        async with pools.changing(pool):
            yield


@contextlib.contextmanager
def translate_pool_os_errors(pool: Pool) -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        full = exc.errno in (errno.ENOSPC, errno.EDQUOT)
        raise (VmCapacityError if full else VmUnavailableError)(
            f"cannot use pool {pool.name}",
            why=f"{exc.filename or pool.path}: {exc.strerror}",
            remedy="free space in the pool and try again" if full else "run `novacron pool check`",
        ) from exc


@contextlib.asynccontextmanager
async def synced_after(pool: Pool, name: str) -> AsyncIterator[None]:
    """Fsync the file *name* after a block in which another program writes to it.

    It is opened first: a later descriptor would miss a write error that the program was told of
    and ignored, as qemu-img does when it closes a file on NFS.
    """
    with translate_pool_os_errors(pool):
        file = await trio.open_file(pool.path_of(name), "rb", buffering=0)
    async with file:
        yield
        with translate_pool_os_errors(pool):
            await trio.to_thread.run_sync(os.fsync, file.fileno())


@contextlib.asynccontextmanager
async def creating(pool: Pool, name: str, *, replace: bool = False) -> AsyncIterator[Path]:
    """Yield a temporary path that is published as *name* if the block succeeds.

    It is as deep in the pool as the final path, so that ``../../images/FILE`` resolves from it too.
    Raises VmConflictError if the name exists and *replace* is false.
    """
    temp_dir = pool.new_temp_path()
    try:
        await run_or_abandon(temp_dir.mkdir, 0o700)
        path = temp_dir / os.path.basename(name)
        yield path
        await run_or_abandon(partial(finish_file, path, written=True))
        await trio.to_thread.run_sync(partial(move_into_place, pool, path, name, replace=replace))
    finally:
        with stalls.move_on_after(REMOVE_SECONDS, shield=True):
            await run_or_abandon(partial(shutil.rmtree, temp_dir, ignore_errors=True))


@contextlib.asynccontextmanager
async def scratch(pools: Pools, pool: Pool, size_bytes: int) -> AsyncIterator[Path]:
    """Yield a new, empty file, for which the pool has *size_bytes* outside its reserve."""
    await pools.require_space(pool, size_bytes, "a scratch file")
    path = pool.new_temp_path()
    try:
        await pools.in_thread(pool, lambda _: path.touch(0o600, exist_ok=False))
        yield path
    finally:
        with stalls.move_on_after(REMOVE_SECONDS, shield=True), contextlib.suppress(OSError):
            await run_or_abandon(path.unlink)


async def remove_directory_tree(path: Path) -> None:
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(partial(shutil.rmtree, path, ignore_errors=True))


async def remove_pool_file(pool: Pool, name: str) -> None:
    await trio.to_thread.run_sync(remove_durably, pool.path_of(name))


def remove_old_files(directory: Path, age_seconds: float) -> None:
    """Delete the files that were not modified for that long, as unused copies of images. Blocks."""
    for path in directory.glob("*"):
        with contextlib.suppress(OSError):
            if path.stat().st_mtime < clock.wall() - age_seconds:
                path.unlink()


async def used_bytes(pool: Pool, names: Iterable[str]) -> int:
    """Return the disk space that these files of *pool* take; missing ones count as 0."""
    paths = [pool.path_of(name) for name in names]

    def sum_allocated_bytes() -> int:
        total = 0
        for path in paths:
            with contextlib.suppress(OSError):
                total += os.stat(path).st_blocks * 512
        return total

    return await trio.to_thread.run_sync(sum_allocated_bytes, abandon_on_cancel=True)


def missing_volume_error(pool: str, name: str) -> VmNotFoundError:
    return VmNotFoundError(
        f"volume {name} is missing from pool {pool}",
        remedy="run `novacron pool check` to list the missing files",
        missing="volume",
    )
