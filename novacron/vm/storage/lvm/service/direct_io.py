"""Reads and zeroes block devices past the page cache, which knows nothing of other hosts' writes."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import mmap
import os
import struct
from collections.abc import Iterator
from pathlib import Path

from novacron.system.system_calls import punch_hole
from novacron.vm.errors import VmCapacityError, VmError, VmUnavailableError
from novacron.vm.storage.lvm.service.messages import LockedOutError

BLOCK_BYTES = 4096
"""A multiple of every supported sector size."""

_BLKDISCARD, _BLKZEROOUT = 0x1277, 0x127F


@contextlib.contextmanager
def opened(path: Path, flags: int = os.O_RDONLY) -> Iterator[int]:
    descriptor = os.open(path, flags | os.O_DIRECT | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def explained(path: Path, what: str, flags: int = os.O_RDONLY) -> Iterator[int]:
    """Like :func:`opened`, but an OSError becomes the VmError *what*."""
    try:
        with opened(path, flags) as descriptor:
            yield descriptor
    except OSError as exc:
        raise explain(exc, what) from exc


def read(descriptor: int, offset: int, length: int) -> bytes:
    """Read any range; less is returned only at the device's end. Raises OSError."""
    skip = offset % BLOCK_BYTES
    with mmap.mmap(-1, -(-(skip + length) // BLOCK_BYTES) * BLOCK_BYTES) as aligned:
        count = os.preadv(descriptor, [aligned], offset - skip)
        return aligned[skip : min(count, skip + length)]


def is_zero(data: bytes) -> bool:
    return data == bytes(len(data))


def zero(descriptor: int, offset: int, length: int) -> None:
    """Make a range read as zeros, durably. Raises OSError."""
    try:
        # On a block device this is no discard. It fails unless the device guarantees zeros, and
        # lets a thin array release the space.
        punch_hole(descriptor, offset, length)
        done = is_zero(read(descriptor, offset, BLOCK_BYTES))
    except OSError as exc:
        if exc.errno == errno.EBADE:
            raise
        done = False
    if not done:
        write_zeros(descriptor, offset, length)
    os.fsync(descriptor)


def write_zeros(descriptor: int, offset: int, length: int) -> None:
    """Write zeros, for which a thin array may allocate space. Raises OSError."""
    fcntl.ioctl(descriptor, _BLKZEROOUT, struct.pack("QQ", offset, length))


def discard(descriptor: int, offset: int, length: int) -> None:
    """Let the device release a range, which may then read as anything. Raises OSError."""
    fcntl.ioctl(descriptor, _BLKDISCARD, struct.pack("QQ", offset, length))


def explain(exc: OSError, what: str) -> VmError:
    """Return the error that names the cause of a failed read or write."""
    if exc.errno == errno.EBADE:
        return LockedOutError(
            what,
            why="the array reports a reservation conflict: this host is not registered with the LUN",
            remedy="run novacron doctor on this host",
        )
    if exc.errno == errno.ENOSPC:
        return VmCapacityError(what, why="the array is out of space", remedy="free space on it")
    return VmUnavailableError(
        what,
        why=exc.strerror or str(exc),
        remedy="check the array and its paths with multipath -ll and journalctl -k",
    )
