"""Makes a node's own file calls meet its host's mounts, which may hang or be full.

The simulated programs wait for their mounts themselves, and call ``posix``, which stays as it is.
"""

from __future__ import annotations

import builtins
import errno
import io
import os

from novacron.units import TIB
from tests.simulation.disks.fenced_pool import check_change
from tests.simulation.disks.layers import PAGE_BYTES
from tests.simulation.disks.mounts import Hung

_BY_PATH = "stat lstat access listdir scandir rmdir link chmod"
_CHANGES = "rename replace unlink remove"


def replacements(troubled_mount):
    """Yield modules, names and values. *troubled_mount* maps a path to a mount with a fault, if any."""

    def enter(path, *, creates=False):
        if (mount := troubled_mount(path)) is None:
            return None
        if not mount.is_reachable:
            raise Hung(mount)
        if creates and mount.server.is_full and not os.path.lexists(path):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), os.fspath(path))
        return mount

    def guarded(function, *, creates=False, changes=False):
        def call(path=".", *arguments, **options):
            enter(path, creates=creates)
            if changes:
                check_change(path, *arguments)
            return function(path, *arguments, **options)

        return call

    open_descriptor, open_file, stat = os.open, io.open, os.stat

    def guarded_open_descriptor(path, flags, *arguments, **options):
        enter(path, creates=bool(flags & os.O_CREAT))
        # The tmpfs of kernels before 6.6 refuses O_DIRECT.
        return open_descriptor(path, flags & ~os.O_DIRECT, *arguments, **options)

    def guarded_open_file(file, mode="r", *arguments, **options):
        enter(file, creates=not mode.startswith("r"))
        return open_file(file, mode, *arguments, **options)

    def statvfs(path):
        """The real free space would differ between two runs of a seed."""
        mount, pages = enter(path), TIB // PAGE_BYTES
        stat(path)
        free = 0 if mount and mount.server.is_full else pages // 2
        return os.statvfs_result((PAGE_BYTES, PAGE_BYTES, pages, free, free, 0, 0, 0, 0, 255))

    for name in _BY_PATH.split():
        yield os, name, guarded(getattr(os, name))
    for name in _CHANGES.split():
        yield os, name, guarded(getattr(os, name), changes=True)
    yield os, "mkdir", guarded(os.mkdir, creates=True)
    yield os, "open", guarded_open_descriptor
    yield os, "statvfs", statvfs
    yield io, "open", guarded_open_file
    yield builtins, "open", guarded_open_file
