"""A VM's console.log, to which QEMU appends what the guest prints. All functions block."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import threading
from collections.abc import Iterator
from pathlib import Path

from novacron.units import MIB
from novacron.vm.qemu.command_line import CONSOLE_LOG

RETAINED_BYTES = 4 * MIB  # a log is trimmed to this size when it reaches twice that
PREPENDED_MARK = "console.prepended"

_rewriting = threading.Lock()
"""No reader may see a log while it is rewritten in place."""


def tail(directory: Path, size_bytes: int) -> bytes:
    """Return the end of the console log; empty if there is none. Raises OSError."""
    try:
        with _rewriting, _open_regular(directory / CONSOLE_LOG, os.O_RDONLY) as log:
            return os.pread(log, size_bytes, max(0, os.fstat(log).st_size - size_bytes))
    except FileNotFoundError:
        return b""


def trim(path: Path) -> None:
    """Trim a console log to its last part. Output written meanwhile may be lost."""
    with _rewriting, _open_regular(path, os.O_RDWR | os.O_APPEND) as log:
        size = os.fstat(log).st_size
        if size > 2 * RETAINED_BYTES:
            end = os.pread(log, RETAINED_BYTES, size - RETAINED_BYTES)
            os.ftruncate(log, 0)
            os.write(log, end)


def clear(directory: Path) -> None:
    """Empty the log of a QEMU whose guest has not run yet. Raises OSError."""
    with _rewriting, _open_regular(directory / CONSOLE_LOG, os.O_WRONLY) as log:
        os.ftruncate(log, 0)


def prepend(directory: Path, earlier: bytes, key: str) -> None:
    """Prepend *earlier* to the console log, once per *key*, without losing concurrent output.

    QEMU holds the file open, so it cannot be replaced. One append reserves the additional bytes
    instead: QEMU continues after them, and everything up to there can be rewritten. Raises OSError.
    """
    path = directory / CONSOLE_LOG
    with (
        _rewriting,
        _open_regular(directory / PREPENDED_MARK, os.O_RDWR | os.O_CREAT) as mark,
        _open_regular(path, os.O_WRONLY | os.O_APPEND) as appending,
        _open_regular(path, os.O_RDWR) as log,
    ):
        # A log of this size may have been trimmed, and then does not continue *earlier*.
        if os.read(mark, len(key)) == key.encode() or os.fstat(log).st_size >= RETAINED_BYTES:
            return
        os.pwrite(mark, key.encode(), 0)
        # A disk that is nearly full takes only a part.
        if reserved := os.write(appending, earlier):
            later = os.pread(log, os.lseek(appending, 0, os.SEEK_CUR) - reserved, 0)
            os.pwrite(log, earlier[-reserved:] + later, 0)


@contextlib.contextmanager
def _open_regular(path: Path, flags: int) -> Iterator[int]:
    """Open a regular file only: QEMU could have replaced it with a link or a pipe."""
    descriptor = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, 0o600)
    try:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise OSError(errno.EINVAL, "not a regular file", str(path))
        yield descriptor
    finally:
        os.close(descriptor)
