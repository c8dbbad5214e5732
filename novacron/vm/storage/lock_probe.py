"""Takes and tries QEMU's kind of file lock on a probe file in a pool. All functions block.

QEMU and ``qcow2.is_in_use`` rely on byte-range locks of open file descriptions (OFD). Nothing in a
pool uses ``flock``, which proves nothing about them: OCFS2 shares only that between hosts.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import threading
from io import FileIO
from pathlib import Path
from typing import Final, Literal

from novacron.vm.storage.pool import Pool
from novacron.vm.storage.qcow2 import LOCK_REQUEST, QEMU_LOCK_BYTES

Attempt = Literal["refused", "granted", "inconsistent", "unsupported"]
"""It is inconsistent if asking for a lock and taking it disagree; NovaCron relies on both."""

_NO_LOCKS: Final = (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP, errno.EINVAL)


class ProbeFile:
    """A file that this node locks. It is in ``incoming/``, which the node's next start clears."""

    def __init__(self, pool: Pool, slots: int) -> None:
        """Each other node tries one of *slots* bytes, so that all can try at once."""
        self._path = pool.new_temp_path()
        self.name = self._path.name
        self._slots = max(slots, 1)
        self._file: FileIO | None = None
        self._is_removed = False
        # A call that hangs in the mount outlives its caller, and the removal must come after it.
        self._turn = threading.Lock()

    def create_and_lock(self) -> bool:
        """Take a read lock, as QEMU does; False if the file system has none. Raises OSError."""
        with self._turn:
            if self._is_removed:
                return False
            self._file = _open(self._path, "x+")
            try:
                _request(self._file, fcntl.F_OFD_SETLK, fcntl.F_RDLCK, 0, self._slots)
            except OSError as exc:
                if exc.errno not in _NO_LOCKS:
                    raise
                return False
            return True

    def unlock(self) -> None:
        with self._turn:
            if self._file is not None:
                _request(self._file, fcntl.F_OFD_SETLK, fcntl.F_UNLCK, 0, self._slots)

    def remove(self) -> None:
        """Release the lock and delete the file, as far as the mount allows."""
        with self._turn:
            self._is_removed = True
            file, self._file = self._file, None
            if file is not None:
                # First, because NFS only renames a file that is still open.
                with contextlib.suppress(OSError):
                    file.close()
                with contextlib.suppress(OSError):
                    self._path.unlink()


def try_lock(name: str, slot: int, pool: Pool) -> Attempt:
    """Try to lock one byte of another node's probe file, and keep nothing. Raises OSError."""
    with _open(pool.incoming / name, "r+") as file:
        try:
            is_seen = _request(file, fcntl.F_OFD_GETLK, fcntl.F_WRLCK, slot) != fcntl.F_UNLCK
            is_refused = not _lock_and_unlock(file, slot)
        except OSError as exc:
            if exc.errno not in _NO_LOCKS:
                raise
            return "unsupported"
    if is_seen != is_refused:
        return "inconsistent"
    return "refused" if is_refused else "granted"


def _lock_and_unlock(file: FileIO, slot: int) -> bool:
    try:
        _request(file, fcntl.F_OFD_SETLK, fcntl.F_WRLCK, slot)
    except (BlockingIOError, PermissionError):
        return False
    # Closing is not enough while a child that is being started has a copy of the descriptor.
    _request(file, fcntl.F_OFD_SETLK, fcntl.F_UNLCK, slot)
    return True


def _open(path: Path, mode: str) -> FileIO:
    return FileIO(
        path, mode, opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW, 0o600)
    )


def _request(file: FileIO, command: int, kind: int, slot: int, slots: int = 1) -> int:
    request = LOCK_REQUEST.pack(kind, os.SEEK_SET, QEMU_LOCK_BYTES[0] + slot, slots, 0)
    return int(LOCK_REQUEST.unpack(fcntl.fcntl(file, command, request))[0])
