"""Asks a shared directory's server in a way that no cache of this host can answer. Blocking."""

from __future__ import annotations

import errno
import mmap
import os
from pathlib import Path
from typing import Final

from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pool_identity import IDENTITY_FILE

BLOCK_BYTES: Final = 4096
_OUT_OF_REACH: Final = frozenset(
    {errno.EIO, errno.ETIMEDOUT, errno.ENOTCONN, errno.EHOSTDOWN, errno.EHOSTUNREACH}
)
"""What soft mounts, FUSE and cluster file systems report where a hard mount would hang."""


def why_unreachable(pool: Pool, *, writes: bool) -> str:
    """Return why the server is out of reach, if so. Raises OSError for any other fault."""
    try:
        os.statvfs(pool.path)
        _read_uncached(pool.path / IDENTITY_FILE)
        if writes:
            _write_through(pool.new_temp_path())
    except OSError as exc:
        if exc.errno not in _OUT_OF_REACH:
            raise
        return f"{pool.path}: {exc.strerror}"
    return ""


def why_unusable(path: Path) -> str:
    """Return why a new QEMU could not use this disk file either, if so."""
    try:
        _read_uncached(path, os.O_RDWR)
    except OSError as exc:
        return f"its disk file cannot be used ({exc.strerror})"
    return ""


def _read_uncached(path: Path, mode: int = os.O_RDONLY) -> None:
    try:
        descriptor = os.open(path, mode | os.O_DIRECT | os.O_CLOEXEC)
    except OSError as exc:
        if exc.errno != errno.EINVAL:
            raise
        return  # No fail-over VM runs on a file system without O_DIRECT.
    try:
        with mmap.mmap(-1, BLOCK_BYTES) as aligned:
            os.preadv(descriptor, [aligned], 0)
    finally:
        os.close(descriptor)


def _write_through(path: Path) -> None:
    """A server whose own disks hang still answers reads from its cache."""
    with open(path, "xb", buffering=0) as file:
        try:
            file.write(bytes(BLOCK_BYTES))
            os.fsync(file.fileno())
        finally:
            file.close()
            path.unlink()
