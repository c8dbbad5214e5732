"""Standard input and output on Trio, left as they are: they belong to other processes as well, which
a switch to non-blocking would surprise."""

from __future__ import annotations

import os
import stat

import trio

READ = 64 * 1024


async def read_input(descriptor: int) -> bytes:
    """What there is; empty at the end."""
    try:
        await trio.lowlevel.wait_readable(descriptor)
    except PermissionError:
        # A file, or /dev/null: neither can be waited for, and neither keeps a reader waiting.
        return await trio.to_thread.run_sync(os.read, descriptor, READ, abandon_on_cancel=True)
    try:
        return os.read(descriptor, READ)
    except OSError:
        return b""  # A terminal that was closed.


def has_input(descriptor: int) -> bool:
    """Whether unread bytes wait in a pipe, a socket or a file. None is taken."""
    import fcntl
    import termios

    try:
        status = os.fstat(descriptor)
        if stat.S_ISREG(status.st_mode):
            return os.lseek(descriptor, 0, os.SEEK_CUR) < status.st_size
        if stat.S_ISCHR(status.st_mode):
            return False  # What is typed ahead is meant for the shell.
        return any(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)))
    except OSError:
        return False


async def write_output(descriptor: int, data: bytes) -> None:
    """All of *data*, however slowly it is read.

    Raises:
      BrokenPipeError: nobody reads any more.
    """
    await trio.to_thread.run_sync(_write_all, descriptor, data, abandon_on_cancel=True)


def _write_all(descriptor: int, data: bytes) -> None:
    left = memoryview(data)
    while left:
        try:
            left = left[os.write(descriptor, left) :]
        except BlockingIOError:  # Another process made it non-blocking.
            import select

            select.select([], [descriptor], [])
