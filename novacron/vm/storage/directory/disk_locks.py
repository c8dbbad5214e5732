"""What the two hosts of a takeover ask of a VM's files, to learn that the former one's writes are over.

All functions block, for as long as the mount hangs. docs/internals/shared-directory-fencing.md has
the argument.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
from pathlib import Path
from typing import Final

from novacron.vm.storage.pool import revalidate
from novacron.vm.storage.qcow2 import LINKED_SUFFIX, LOCK_REQUEST, QEMU_LOCK_BYTES

_WRITE_PERMISSION_BYTES: Final = (101, 1)
_SAFE_OPEN: Final = os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC  # QEMU can create links and FIFOs.


def is_locked_for_takeover(path: Path, *, by_writer: bool = False) -> bool:
    """Return whether a QEMU on any host has locked the file. Raises OSError if that is unknown.

    With *by_writer*, a reader such as a backup does not count.
    """
    if path.name.endswith(LINKED_SUFFIX):
        return False  # Nobody writes to it, and the lock may be another VM's.
    revalidate(path.parent)
    try:
        # For writing, or the server would not recall a read delegation, under which the former
        # host has kept its locks to itself. With O_DIRECT, this host asks for no delegation.
        descriptor = os.open(path, os.O_RDWR | os.O_DIRECT | _SAFE_OPEN)
    except FileNotFoundError:
        return False
    try:
        start, length = _WRITE_PERMISSION_BYTES if by_writer else QEMU_LOCK_BYTES
        request = LOCK_REQUEST.pack(fcntl.F_WRLCK, os.SEEK_SET, start, length, 0)
        found = fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, request)
    finally:
        os.close(descriptor)
    return bool(LOCK_REQUEST.unpack(found)[0] != fcntl.F_UNLCK)


def wait_for_own_writes(directory: Path) -> None:
    """Return once this host has no direct write in flight to a file in *directory*. Raises OSError.

    An NFS client makes a buffered read wait for all direct I/O to the file, also of a killed process.
    """
    for name in os.listdir(directory):
        with contextlib.suppress(FileNotFoundError):
            if stat.S_ISREG(os.lstat(directory / name).st_mode):
                descriptor = os.open(directory / name, os.O_RDONLY | _SAFE_OPEN)
                try:
                    os.read(descriptor, 1)
                finally:
                    os.close(descriptor)
