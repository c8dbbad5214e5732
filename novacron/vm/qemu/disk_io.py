"""With which ``aio`` QEMU does a disk's I/O. The guest does not see it.

:mod:`novacron.vm.qemu.io_threads` says why the disks in files are served by QEMU's main thread.
"""

from __future__ import annotations

import itertools
import json
import os
import re
from collections.abc import Mapping
from typing import Any

from novacron.record import Record

FIRST_AIO_VERSION = (7, 2)
"""The oldest QEMU with which anything but ``aio=threads`` has been tried."""

# Elsewhere, as on NFS, submitting a request can block QEMU's main thread, and with it the monitor.
NATIVE_FILE_SYSTEMS = frozenset({"ext4", "xfs", "gfs2", "ocfs2"})


class DiskIo(Record):
    """The choices for one QEMU. The default is ``aio=threads``."""

    aio: Mapping[str, str] = {}
    """The mode for the files of each directory."""
    is_direct: bool = False
    """Whether a running QEMU was started with a disk that bypasses the page cache."""
    caches_images: bool = False
    """Whether direct I/O spares the base images, which VMs then share in the page cache."""

    def file_options(self, path: str) -> dict[str, Any]:
        """Return the additional options of the block node that opens the disk file *path*."""
        return aio_options(self.aio.get(os.path.dirname(path), "threads"))


def aio_options(mode: str) -> dict[str, Any]:
    if mode == "native":
        return {"aio": mode, "cache": {"direct": True}}
    return {} if mode == "threads" else {"aio": mode}


def suits_native_aio(file_system: str, *, direct: bool) -> bool:
    """Return whether ``aio=native`` beats a thread pool on *file_system*.

    There is no third choice: the requests of io_uring would bypass the system call filter.
    """
    return direct and file_system in NATIVE_FILE_SYSTEMS


def may_be_asynchronous(command_line: str) -> bool:
    """Return whether a QEMU has a disk without ``aio=threads``, or that is unknown."""
    return not command_line or re.search(r'"aio": ?"(?!threads)', command_line) is not None


def of_command_line(command_line: str) -> DiskIo:
    """Return the choices of a running QEMU, which an earlier release may have started."""
    try:
        options = itertools.pairwise(command_line.split("\0"))
        nodes = [json.loads(value) for name, value in options if name == "-blockdev"]
        files = [node["file"] for node in nodes if "file" in node]  # An import's source has none.
        aio = {os.path.dirname(file["filename"]): file["aio"] for file in files if "aio" in file}
    except (ValueError, LookupError, TypeError):
        return DiskIo()
    return DiskIo(aio, any("cache" in node and node["cache"].get("direct") for node in nodes))
