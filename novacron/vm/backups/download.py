"""Copies one file of a backup into a pool's temporary directory.

``restic restore`` reads whole packs, several at once. ``restic dump`` reads one chunk at a time,
but it tries each copy of a damaged chunk, so it has the last word. Both verify every chunk.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import stat
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Final

import trio

from novacron.system.system_calls import start_writeback
from novacron.vm.backups.index import Index
from novacron.vm.backups.messages import BackupDamagedError
from novacron.vm.backups.repository import Repository
from novacron.vm.errors import VmCapacityError, VmError
from novacron.vm.storage.pool import remove_unfinished_directory

PROGRESS_INTERVAL_SECONDS: Final = 0.25
_PLAIN_NAME: Final = r"\w[\w.-]*"
"""The name comes from the target, and ``restic restore`` takes it as a pattern and as a path."""


class Download:
    """The file *name*, which must have *size_bytes*. *progress* gets the bytes written so far."""

    def __init__(
        self,
        repository: Repository,
        index: Index,
        name: str,
        size_bytes: int,
        progress: Callable[[int], None],
    ) -> None:
        self._repository = repository
        self._index = index
        self._name = name
        self._size_bytes = size_bytes
        self._progress = progress

    async def write_to(self, path: Path) -> None:
        """Create the file *path*. Raises VmError or OSError."""
        if re.fullmatch(_PLAIN_NAME, self._name):
            with contextlib.suppress(BackupDamagedError):
                if await self._restore(path):
                    return
        await self._dump(path)

    async def _restore(self, path: Path) -> bool:
        """Return whether the snapshot held the expected file, which is then at *path*."""
        folder = path.with_name(f"{path.name}.partial")
        restored = folder / self._name
        try:
            await trio.Path(folder).mkdir(0o700)
            # restic ignores an error at close, as NFS reports it. This descriptor still gets it.
            async with await trio.open_file(restored, "xb", buffering=0) as file:
                created = await trio.to_thread.run_sync(os.fstat, file.fileno())
                # A snapshot could replace the file with a link, and have restic follow that.
                await trio.Path(folder).chmod(0o500)
                await self._watch(
                    restored, partial(self._repository.restore, self._index, self._name, folder)
                )
                found = await trio.Path(restored).lstat()
                if not os.path.samestat(found, created) or found.st_size != self._size_bytes:
                    return False
                await trio.to_thread.run_sync(_reset_and_flush, file.fileno(), created)
            await trio.Path(folder).chmod(0o700)
            await trio.Path(restored).rename(path)
            return True
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(remove_unfinished_directory, folder)

    async def _dump(self, path: Path) -> None:
        async with await trio.open_file(path, "xb", buffering=0) as file:
            await self._watch(
                path, partial(self._repository.read, self._index, self._name, file.fileno())
            )
            if await file.tell() != self._size_bytes:
                raise self._repository.damaged(f"{self._name} has the wrong size")

    async def _watch(self, path: Path, write: Callable[[], Awaitable[object]]) -> None:
        """Report the progress of the restic that *write* runs, and send its data on to the disk."""

        async def report_progress() -> None:
            done = 0
            while True:
                # The file has its whole size from the start.
                done = max(done, await self._repository.written_bytes())
                self._progress(min(done, self._size_bytes))
                await trio.sleep(PROGRESS_INTERVAL_SECONDS)

        async def write_back() -> None:
            """Otherwise the disk would only begin to write when restic has ended."""
            while True:
                await trio.sleep(PROGRESS_INTERVAL_SECONDS)
                with contextlib.suppress(OSError):  # The flush reports it.
                    await trio.to_thread.run_sync(start_writeback, path, abandon_on_cancel=True)

        failure = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_back)
            nursery.start_soon(report_progress)
            try:
                await write()
            except VmError as exc:
                failure = exc  # The nursery would wrap it in a group.
            nursery.cancel_scope.cancel()
        if isinstance(failure, VmCapacityError) and str(path) in str(failure.why):
            # The pool is full, so the advice to delete backups would be wrong.
            number = errno.EDQUOT if "quota exceeded" in str(failure.why) else errno.ENOSPC
            raise OSError(number, os.strerror(number), str(path)) from failure
        if failure is not None:
            raise failure


def _reset_and_flush(descriptor: int, created: os.stat_result) -> None:
    """restic has given the file the owner, mode and times of its snapshot."""
    now = os.fstat(descriptor)
    if (now.st_uid, now.st_gid) != (created.st_uid, created.st_gid):
        # A folder's group may not be the node's: EPERM, or EINVAL under PrivateUsers=.
        with contextlib.suppress(OSError):
            os.fchown(descriptor, created.st_uid, created.st_gid)
    os.fchmod(descriptor, stat.S_IMODE(created.st_mode))
    os.utime(descriptor)
    os.fsync(descriptor)
