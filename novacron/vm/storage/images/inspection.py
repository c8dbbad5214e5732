"""The checks that every raw, qcow2 or ISO file passes: as an image, or as an imported VM's disk."""

from __future__ import annotations

import itertools
import os
import struct
import zlib
from collections.abc import Iterator
from pathlib import Path

import trio

from novacron.vm.errors import VmInvalidError
from novacron.vm.storage import qemu_img
from novacron.vm.storage.images.formats import SECTOR_BYTES, ImageFormat, Kind, detect_format

_HEADER = struct.Struct(">4xI12xIQ4xIQ24xQ")
"""Version, cluster bits, disk size, L1 entries, L1 offset, and the incompatible features of version 3."""
_OFFSET_MASK = 0x00FF_FFFF_FFFF_FE00
_READS_AS_ZEROS = 1
_COMPRESSED = 1 << 62
_ZSTD = 1 << 3
_EXTENDED_L2 = 1 << 4
_SUBCLUSTERS = 32


async def inspect(path: Path, *, name: str = "", kind: Kind | None = None) -> ImageFormat:
    """Detect an image file's format and validate it, including any qcow2 tables.

    For *kind*, see :func:`novacron.vm.storage.images.formats.detect_format`. Raises VmInvalidError if the
    file is unusable, and VmUnavailableError if qemu-img is not installed.
    """
    name = name or path.name

    def detect_image_format() -> ImageFormat:
        with open(path, "rb") as file:
            return detect_format(file, os.fstat(file.fileno()).st_size, name, kind)

    found = await trio.to_thread.run_sync(detect_image_format)
    if found.format == "qcow2":
        problem = await qemu_img.find_corruption(path, what=f"import {name}")
        problem = problem or await trio.to_thread.run_sync(_find_truncation, path)
        if problem:
            raise VmInvalidError(
                f"cannot import {name}",
                why=f"the file is corrupt or truncated: {problem}",
                remedy="copy or download the file again, and verify its SHA-256",
            )
    return found


def _find_truncation(path: Path) -> str:
    """Describe how a qcow2 file with sound tables ends inside its last cluster, or return "".

    ``qemu-img check`` tolerates that, and QEMU reads the missing bytes as zeros, which may even
    decompress without an error. Blocks.
    """
    with open(path, "rb") as file:
        size_bytes, end = os.fstat(file.fileno()).st_size, 0

        def read_table(offset: int, length: int) -> bytes:
            nonlocal end
            end = max(end, offset + length)
            return os.pread(file.fileno(), length, offset).ljust(length, b"\0")

        version, cluster_bits, disk_bytes, l1_entries, l1_offset, features = _HEADER.unpack(
            read_table(0, _HEADER.size)
        )
        features = features if version >= 3 else 0
        cluster_bytes, offset_bits = 1 << cluster_bits, 70 - cluster_bits
        l2_entry = struct.Struct(">Q4xI" if features & _EXTENDED_L2 else ">Q")
        offset = more_sectors = 0  # of the last compressed cluster
        l1_table = struct.iter_unpack(">Q", read_table(l1_offset, 8 * l1_entries))
        for number, (l1_entry,) in enumerate(l1_table):
            if not (table := l1_entry & _OFFSET_MASK):
                continue
            first = number * (cluster_bytes // l2_entry.size)
            for place, (entry, *allocated) in _entries(read_table(table, cluster_bytes), l2_entry):
                cluster = first + place
                if entry & _COMPRESSED:
                    if entry % (1 << offset_bits) > offset:
                        more_sectors, offset = divmod(entry % _COMPRESSED, 1 << offset_bits)
                elif (start := entry & _OFFSET_MASK) + cluster_bytes > size_bytes and start:
                    parts = allocated[0].bit_length() if allocated else _SUBCLUSTERS
                    used_bytes = (
                        0 if entry & _READS_AS_ZEROS else parts * cluster_bytes // _SUBCLUSTERS
                    )
                    if (used_bytes := min(used_bytes, disk_bytes - cluster * cluster_bytes)) > 0:
                        end = max(end, start + used_bytes)
        if end > size_bytes:
            return f"{end - size_bytes} bytes are missing"
        length = (offset // SECTOR_BYTES + more_sectors + 1) * SECTOR_BYTES - offset
        if offset and offset + length > size_bytes:
            data = os.pread(file.fileno(), length, offset)
            if (
                _decompressed_bytes(data, cluster_bytes, zstd=bool(features & _ZSTD))
                < cluster_bytes
            ):
                return "the last compressed cluster is incomplete"
    return ""


def _entries(table: bytes, entry: struct.Struct) -> Iterator[tuple[int, tuple[int, ...]]]:
    """Yield the entries that are in use, with their places: most of a sparse disk's are not."""
    descriptors = memoryview(table).cast("Q")[:: entry.size // 8]
    for place in itertools.compress(range(len(descriptors)), descriptors):
        yield place, entry.unpack_from(table, place * entry.size)


def _decompressed_bytes(data: bytes, most_bytes: int, *, zstd: bool) -> int:
    import zstandard

    try:
        if zstd:
            return len(zstandard.ZstdDecompressor().stream_reader(data).read(most_bytes))
        return len(zlib.decompressobj(-zlib.MAX_WBITS).decompress(data, most_bytes))
    except (zlib.error, zstandard.ZstdError):
        return 0
