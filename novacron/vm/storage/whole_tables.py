"""Has qemu-img and qemu-nbd read the L2 tables of a large qcow2 file whole.

Where its cache does not cover a disk, QEMU splits each table into slices of 4 KiB, which suits a
guest's random requests. A pass over the disk then takes sixteen reads for each table, and sixteen
lookups for each table that is missing. The cache keeps its size of 32 MiB for each file.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any, Final

from novacron.files.hung_mounts import run_or_abandon
from novacron.vm.errors import VmInvalidError
from novacron.vm.storage import qcow2
from novacron.vm.storage.table_cache import DEFAULT_CACHE_DISK_BYTES

MAX_FILES: Final = 64
"""Deeper backing files keep their slices. This also ends a chain that loops."""


async def name_of(path: Path) -> str:
    """Return the name by which those programs should open the qcow2 file *path*."""
    if not (options := await options_of(path)):
        return str(path)
    return "json:" + json.dumps(options | {"file": {"driver": "file", "filename": str(path)}})


async def options_of(path: Path) -> dict[str, Any]:
    """Return the options for the qcow2 file *path* and its backing files; none if it is small.

    They name no file, so QEMU opens what it would without them, and reports what is unreadable.
    """
    return await run_or_abandon(_chain_options, path, MAX_FILES)


def _chain_options(path: Path, most_files: int) -> dict[str, Any]:
    try:
        # A compromised QEMU may have named a FIFO, or a link to a device.
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            header = qcow2.parse_header(file, path)
    except (OSError, ValueError, VmInvalidError):
        return {}
    if header.size_bytes <= DEFAULT_CACHE_DISK_BYTES:
        return {}
    options: dict[str, Any] = {"l2-cache-entry-size": header.cluster_bytes}
    if (
        most_files > 1
        and header.backing_format == "qcow2"
        and header.backing.endswith(".qcow2")
        and (below := _chain_options(path.parent / header.backing, most_files - 1))
    ):
        options["backing"] = below
    return options
