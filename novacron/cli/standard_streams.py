"""Standard input and output for Trio, without making the shared descriptors non-blocking."""

from __future__ import annotations

import fcntl
import os
import select
import stat
import termios

import trio

READ_BYTES = 64 * 1024


async def read_input(descriptor: int) -> bytes:
    """Read the available bytes from *descriptor*; return empty bytes at end of file."""
    try:
        await trio.lowlevel.wait_readable(descriptor)
    except PermissionError:
        # epoll rejects regular files and /dev/null, which never block a reader for long.
        return await trio.to_thread.run_sync(
            os.read, descriptor, READ_BYTES, abandon_on_cancel=True
        )
    try:
        return os.read(descriptor, READ_BYTES)
    except OSError:
        return b""  # The terminal was closed.


def has_input(descriptor: int) -> bool:
    """Return whether a pipe, socket or file has unread bytes, without consuming them."""
    try:
        status = os.fstat(descriptor)
        if stat.S_ISREG(status.st_mode):
            return os.lseek(descriptor, 0, os.SEEK_CUR) < status.st_size
        if stat.S_ISCHR(status.st_mode):
            return False  # Type-ahead is meant for the shell.
        return any(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)))
    except OSError:
        return False


async def write_output(descriptor: int, data: bytes) -> None:
    """Write all of *data*, however slow the reader. Raises BrokenPipeError if it is gone."""
    await trio.to_thread.run_sync(
        _write_all_bytes_blocking, descriptor, data, abandon_on_cancel=True
    )


def _write_all_bytes_blocking(descriptor: int, data: bytes) -> None:
    left = memoryview(data)
    while left:
        try:
            left = left[os.write(descriptor, left) :]
        except BlockingIOError:  # Another process made it non-blocking.
            select.select([], [descriptor], [])
