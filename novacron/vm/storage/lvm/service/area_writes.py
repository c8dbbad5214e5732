"""Writes a physical volume's label and metadata areas, by LVM's on-disk format.

LVM's own ways to do that, pvcreate and pvresize, rewrite the headers of both areas before a text is
committed. Here one area stays whole wherever the service is killed. All functions raise OSError.
"""

from __future__ import annotations

import mmap
import os
import struct

from novacron.vm.storage.lvm.service.direct_io import BLOCK_BYTES
from novacron.vm.storage.lvm.service.metadata import Area, Metadata
from novacron.vm.storage.lvm.service.physical_volume import (
    AREA,
    AREA_MAGIC,
    FIRST_AREA_OFFSET,
    LABEL,
    SECTOR,
    checksum,
)

_EXTENSION = struct.pack("<II16x", 2, 1)  # its version, "used by a group", no boot loader's area


def first_area(found: Metadata) -> Area:
    return Area(FIRST_AREA_OFFSET, found.data_offset - FIRST_AREA_OFFSET)


def write_label(descriptor: int, found: Metadata, second: Area | None) -> None:
    """Replace the device's first block, and with it any partition table."""
    areas = [first_area(found), *([second] if second else [])]
    device_bytes = sum(second) if second else found.device_bytes
    numbers = [device_bytes, found.data_offset, 0, 0, 0, *(n for one in areas for n in one), 0, 0]
    body = found.device_uuid.replace("-", "").encode() + struct.pack(f"<{len(numbers)}Q", *numbers)

    def label(stated: int) -> bytes:
        head = LABEL.pack(b"LABELONE", 1, stated, LABEL.size, b"LVM2 001")
        return (head + body + _EXTENSION).ljust(SECTOR, b"\0")

    _write(descriptor, 0, bytes(SECTOR) + label(checksum(label(0)[20:])))


def write_area(descriptor: int, area: Area, text: str) -> None:
    """Make *text* the area's committed one. Until then the area may be unreadable."""
    data = text.encode("latin-1") + b"\0"
    if BLOCK_BYTES + len(data) > area.length:
        raise OSError("the metadata does not fit into its area")
    _write(descriptor, area.offset + BLOCK_BYTES, data)
    fields = AREA.pack(0, AREA_MAGIC, 1, *area, BLOCK_BYTES, len(data), checksum(data))
    header = fields[4:].ljust(SECTOR - 4, b"\0")
    _write(descriptor, area.offset, struct.pack("<I", checksum(header)) + header)


def _write(descriptor: int, offset: int, data: bytes) -> None:
    """Write whole blocks, durably."""
    with mmap.mmap(-1, -(-len(data) // BLOCK_BYTES) * BLOCK_BYTES) as aligned:
        aligned[: len(data)] = data
        if os.pwritev(descriptor, [aligned], offset) != len(aligned):
            raise OSError("the device has taken only a part of a write")
    os.fsync(descriptor)
