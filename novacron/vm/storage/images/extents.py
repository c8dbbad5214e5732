"""The data extents of a sparse file, and the format in which they are sent without the holes.

Each extent is a header (offset and length, big-endian 64-bit numbers) followed by its data. Extents
ascend, are not empty, and start and end at multiples of 4 KiB or at the end of the file. The file's
size and the sum of the lengths are announced beforehand.
"""

from __future__ import annotations

import errno
import os
import struct
from collections.abc import Iterable, Iterator
from pathlib import Path

from novacron.units import KIB, MIB

HEADER = struct.Struct(">QQ")
ALIGNMENT_BYTES = 4 * KIB
"""With smaller extents, a file could take far more space than the data that was announced."""
SCAN_BYTES = MIB

Extent = tuple[int, int]
"""Offset and length."""


def find_data(file: int, size_bytes: int) -> list[Extent]:
    """Return the parts of *file* that are not holes. Blocks, and moves the file position."""
    return _joined(_seek_data(file, size_bytes))


def _seek_data(file: int, size_bytes: int) -> Iterator[Extent]:
    end = 0
    while end < size_bytes:
        try:
            start = os.lseek(file, end, os.SEEK_DATA)
            hole = os.lseek(file, start, os.SEEK_HOLE)
        except OSError as exc:
            if exc.errno == errno.ENXIO:
                return
            start, hole = end, size_bytes  # A block device, for one, cannot tell.
        if start >= size_bytes:
            return
        start -= start % ALIGNMENT_BYTES
        end = min(size_bytes, max(start + ALIGNMENT_BYTES, hole + -hole % ALIGNMENT_BYTES))
        yield start, end - start


def without_zeros(file: int, extents: Iterable[Extent]) -> list[Extent]:
    """Return *extents* without the long runs of zeros that *file* stores. Blocks."""
    zeros = bytes(SCAN_BYTES)

    def is_zero(offset: int, length: int) -> bool:
        return os.pread(file, length, offset) == zeros[:length]

    # Data mostly shows in the first bytes, so little of the file is read twice.
    return _joined(
        (offset, length)
        for extent in extents
        for offset, length in split(*extent, SCAN_BYTES)
        if not (is_zero(offset, min(length, 512)) and is_zero(offset, length))
    )


def _joined(extents: Iterable[Extent]) -> list[Extent]:
    found: list[Extent] = []
    for offset, length in extents:
        if found and sum(found[-1]) == offset:
            found[-1] = found[-1][0], found[-1][1] + length
        else:
            found.append((offset, length))
    return found


def split(offset: int, length: int, most_bytes: int) -> Iterator[Extent]:
    """Split a range into pieces of at most *most_bytes*."""
    end = offset + length
    return ((start, min(most_bytes, end - start)) for start in range(offset, end, most_bytes))


def total_bytes(extents: Iterable[Extent]) -> int:
    return sum(length for _, length in extents)


def data_bytes(path: Path) -> int:
    """Return the size of a file without its holes; 0 if it is missing. Blocks."""
    try:
        with open(path, "rb", 0) as file:
            return total_bytes(_seek_data(file.fileno(), os.fstat(file.fileno()).st_size))
    except FileNotFoundError:
        return 0


def fault(extent: Extent, start: int, size_bytes: int, remaining_bytes: int) -> str:
    """Return why a received *extent* is invalid after one that ended at *start*, or ""."""
    offset, length = extent
    end = offset + length
    if not length:
        return "is empty"
    if offset < start:
        return "starts before the end of the previous one"
    if end > size_bytes:
        return f"ends beyond the file's {size_bytes} bytes"
    if length > remaining_bytes:
        return "exceeds data_bytes"
    if offset % ALIGNMENT_BYTES or (end % ALIGNMENT_BYTES and end != size_bytes):
        return f"is not aligned to {ALIGNMENT_BYTES} bytes"
    return ""
