"""Detects a qcow2 file that ends inside its last cluster.

``qemu-img check`` tolerates that, and QEMU reads the missing bytes as zeros, which may even decompress without
an error. Call this only for a file whose tables ``qemu-img check`` has found sound.
"""

from __future__ import annotations

import os
import re
import struct
import zlib
from pathlib import Path

import trio

from novacron.vm.storage import qemu_img

SECTOR_BYTES = 512
_HEADER = struct.Struct(">4xI12xI12xIQ24xQ")
"""Version, cluster bits, L1 entries, L1 offset, and the incompatible features of version 3."""
_OFFSET_MASK = 0x00FF_FFFF_FFFF_FE00
_COMPRESSED = 1 << 62
_ZSTD = 1 << 3
_EXTENDED_L2 = 1 << 4


async def find_truncation(path: Path, *, what: str) -> str:
    """Describe how a qcow2 file is truncated, or return an empty string."""
    extents = await qemu_img.run(
        "map", "--output=json", "-f", "qcow2", path, what=what, limits=qemu_img.UNTRUSTED_LIMITS
    )
    # A regex, because the JSON output for a very fragmented image is truncated.
    stored = re.findall(r'"length": (\d+),[^}]*"data": true[^}]*"offset": (\d+)', extents)
    end = max((int(offset) + int(length) for length, offset in stored), default=0)
    lacking_bytes = end - (await trio.Path(path).stat()).st_size
    if lacking_bytes > 0:
        return f"{lacking_bytes} bytes are missing"
    if await trio.to_thread.run_sync(_is_last_qcow2_cluster_truncated, path):
        return "the last compressed cluster is incomplete"
    return ""


def _is_last_qcow2_cluster_truncated(path: Path) -> bool:
    with open(path, "rb") as file:

        def read_zero_padded(offset: int, length: int) -> bytes:
            return os.pread(file.fileno(), length, offset).ljust(length, b"\0")

        version, cluster_bits, l1_entries, l1_offset, features = _HEADER.unpack(
            read_zero_padded(0, _HEADER.size)
        )
        features = features if version >= 3 else 0
        cluster_bytes, offset_bits = 1 << cluster_bits, 70 - cluster_bits
        entry_format = ">Q8x" if features & _EXTENDED_L2 else ">Q"
        offset = more_sectors = 0
        for (l1_entry,) in struct.iter_unpack(">Q", read_zero_padded(l1_offset, 8 * l1_entries)):
            if table := l1_entry & _OFFSET_MASK:
                for (entry,) in struct.iter_unpack(
                    entry_format, read_zero_padded(table, cluster_bytes)
                ):
                    if entry & _COMPRESSED and entry % (1 << offset_bits) > offset:
                        more_sectors, offset = divmod(entry % _COMPRESSED, 1 << offset_bits)
        if not offset:
            return False
        last_sector = (offset // SECTOR_BYTES + more_sectors) * SECTOR_BYTES
        if features & _ZSTD:  # Python cannot decompress it: exact to a sector only.
            return os.fstat(file.fileno()).st_size <= last_sector
        data = os.pread(file.fileno(), last_sector + SECTOR_BYTES - offset, offset)
    try:
        cluster = zlib.decompressobj(-zlib.MAX_WBITS).decompress(data, cluster_bytes)
        return bool(len(cluster) < cluster_bytes)
    except zlib.error:
        return True
