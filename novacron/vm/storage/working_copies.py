"""The copies of state files on which the companion processes of devices work, on this host.

A companion can neither write to Ceph, nor change its directory, nor share it with the other end of a
migration. So it works in the VM's run directory, and the node copies each change to the pool. Until
then the working copy is the VM's state, also after QEMU has exited.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from weakref import WeakValueDictionary

import trio

from novacron.durable import fsync_directory, write_atomically
from novacron.record import Record


class WorkingCopy(Record):
    vm_id: str
    title: str  # for the log
    file: str  # in the run directory; the companion replaces it atomically
    digest_file: str  # beside it, with the digest of what the pool has
    size_bytes: int
    """Of the file in a pool, padded with zeros because a mirror needs equal sizes."""
    used_bytes: Callable[[bytes], int]
    """Returns the length that a state should have without padding; 0 if it is blank."""

    def unpadded(self, content: bytes) -> bytes:
        return content[: self.used_bytes(content)]

    def digest(self, content: bytes) -> bytes:
        return hashlib.sha256(self.unpadded(content)).digest()


class WorkingCopies:
    """Those of all VMs. All contents are padded as in a pool."""

    def __init__(self, run_root: Path) -> None:
        self._run_root = run_root
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()

    @contextlib.asynccontextmanager
    async def lock(self, id: str) -> AsyncIterator[None]:
        """Keep other tasks from writing the VM's working copies to its pool. Reentrant."""
        lock = self._locks.setdefault(id, trio.Lock())
        held = lock.statistics().owner is trio.lowlevel.current_task()
        async with contextlib.nullcontext() if held else lock:
            yield

    async def read(self, copy: WorkingCopy) -> bytes | None:
        """Return the working copy; None if there is none, or a power cut has truncated it."""
        content = await trio.to_thread.run_sync(self._read_file, copy, copy.file)
        whole = 0 < len(content) == copy.used_bytes(content)
        return content.ljust(copy.size_bytes, b"\0") if whole else None

    async def unsaved(self, copy: WorkingCopy) -> bytes | None:
        """Return the working copy if it has changed since it was last in the pool."""
        if (content := await self.read(copy)) is None:
            return None
        saved = await trio.to_thread.run_sync(self._read_file, copy, copy.digest_file)
        return None if saved == copy.digest(content) else content

    async def mark_saved(self, copy: WorkingCopy, content: bytes) -> None:
        path = self._run_root / copy.vm_id / copy.digest_file
        await trio.to_thread.run_sync(write_atomically, path, copy.digest(content))

    async def discard(self, *copies: WorkingCopy) -> None:
        """Let the pool's files count for a stopped VM, whatever its companions did here before."""
        for copy in copies:
            async with self.lock(copy.vm_id):
                try:
                    await trio.Path(self._run_root / copy.vm_id / copy.file).unlink()
                except FileNotFoundError:
                    continue
                await trio.to_thread.run_sync(fsync_directory, self._run_root / copy.vm_id)

    def _read_file(self, copy: WorkingCopy, name: str) -> bytes:
        # QEMU may write to this directory, and must not point the node at another VM's state.
        flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
        try:
            descriptor = os.open(self._run_root / copy.vm_id / name, flags)
        except FileNotFoundError:
            return b""
        try:
            return os.read(descriptor, copy.size_bytes)
        finally:
            os.close(descriptor)
