"""Sets of chunks: as bitmaps, as runs, and packed for messages and journals.

A bitmap has bit ``i % 8`` of byte ``i // 8``, least significant first, for chunk ``i``. A run is
``(first, count)``. The packed form is a canonical run-length encoding: alternating LEB128 counts of
absent and present chunks, so millions of chunks usually fit in a few bytes.
"""

from __future__ import annotations

import re
import sys
from array import array
from collections.abc import Iterable, Iterator
from typing import Final, TypeAlias

Run: TypeAlias = tuple[int, int]  # first chunk, number of chunks
Bits: TypeAlias = bytes | bytearray

# Match whole runs of equal bytes, since chunks come in long runs.
_STRETCH: Final = re.compile(rb"\xff+|\x00+|[^\x00\xff]", re.DOTALL)
_LEAF_BYTES: Final = 4
_MAX_NUMBER_BYTES: Final = 10  # the longest LEB128 number below 2^64

assert array("I").itemsize == _LEAF_BYTES


def bitmap_bytes(chunks: int) -> int:
    """Return the size in bytes of a bitmap of *chunks* chunks."""
    return -(-chunks // 8)


def is_set(bits: Bits, chunk: int) -> bool:
    """Return whether the bit of *chunk* is set in the bitmap."""
    return bool(bits[chunk // 8] >> (chunk % 8) & 1)


def count_set_bits(bits: Bits) -> int:
    return int.from_bytes(bits, "little").bit_count()


def set_run(bits: bytearray, first: int, count: int) -> int:
    """Set *count* bits starting at *first*; return how many were newly set."""
    if not count:
        return 0
    begin, end = first // 8, (first + count - 1) // 8 + 1
    before = int.from_bytes(bits[begin:end], "little")
    mask = ((1 << count) - 1) << (first % 8)
    after = before | mask
    bits[begin:end] = after.to_bytes(end - begin, "little")
    return after.bit_count() - before.bit_count()


def difference(bits: Bits, without: Bits) -> bytes:
    """Return the bitmap of chunks in *bits* but not in the equally sized *without*."""
    left = int.from_bytes(bits, "little") & ~int.from_bytes(without, "little")
    return left.to_bytes(len(bits), "little")


def iter_runs(bits: Bits, chunks: int) -> Iterator[Run]:
    """Yield the maximal runs of set bits below *chunks*, in order."""
    first = count = 0
    for begin, size, value in _stretches(bits):
        if begin >= chunks:
            break
        if value and begin == first + count and count:
            count += size
        elif value:
            if count:
                yield first, count
            first, count = begin, size
    if count:
        yield first, min(count, chunks - first)


def missing_runs(bits: Bits, first: int, count: int) -> Iterator[Run]:
    """Yield the runs of unset bits among *count* chunks starting at *first*."""
    if not count:
        return
    begin, end = first // 8, (first + count - 1) // 8 + 1
    mask = ((1 << count) - 1) << (first % 8)
    missing = mask & ~int.from_bytes(bits[begin:end], "little")
    part = missing.to_bytes(end - begin, "little")
    for start, length in iter_runs(part, (end - begin) * 8):
        yield begin * 8 + start, length


def _stretches(bits: Bits) -> Iterator[tuple[int, int, bool]]:
    """Yield (first bit, length, value) for stretches of equal bits."""
    for found in _STRETCH.finditer(bits):
        begin, value = found.start() * 8, bits[found.start()]
        if value in (0, 255):
            yield begin, (found.end() - found.start()) * 8, value == 255
        else:
            for bit in range(8):
                yield begin + bit, 1, bool(value >> bit & 1)


def bitmap_from_runs(runs: Iterable[Run], chunks: int) -> bytearray:
    """Build a bitmap of *chunks* bits with *runs* set."""
    bits = bytearray(bitmap_bytes(chunks))
    for first, count in runs:
        set_run(bits, first, count)
    return bits


def sum_over(bits: Bits, values: array[int]) -> int:
    """Return the sum of the per-chunk *values* over the chunks set in *bits*."""
    return sum(sum(values[first : first + count]) for first, count in iter_runs(bits, len(values)))


def pack_runs(runs: Iterable[Run]) -> bytes:
    """Run-length encode ordered, non-adjacent *runs* of chunks."""
    packed = bytearray()
    end = 0
    for first, count in runs:
        packed += pack_varint(first - end) + pack_varint(count)
        end = first + count
    return bytes(packed)


def unpack_runs(packed: Bits | memoryview, chunks: int) -> Iterator[Run]:
    """Lazily decode packed runs; raise ValueError if not canonical or beyond *chunks*."""
    end, position, size = 0, 0, len(packed)
    while position < size:
        gap, position = read_varint(packed, position)
        count, position = read_varint(packed, position)
        if not count or (end and not gap):
            raise ValueError("a run of chunks is empty or adjacent to the previous one")
        first, end = end + gap, end + gap + count
        if end > chunks:
            raise ValueError(f"a chunk run ends at chunk {end}, but there are only {chunks} chunks")
        yield first, count


def pack_varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def read_varint(data: Bits | memoryview, position: int) -> tuple[int, int]:
    value = 0
    for index in range(_MAX_NUMBER_BYTES):
        if position + index >= len(data):
            raise ValueError("truncated LEB128 number")
        byte = data[position + index]
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            if not byte and index:
                raise ValueError("non-canonical LEB128 number")
            return value, position + index + 1
    raise ValueError("LEB128 number is too large")


def pack_leaves(leaves: array[int]) -> bytes:
    """Serialise chunk checksums as big-endian 32-bit integers."""
    if sys.byteorder == "little":
        leaves = leaves[:]
        leaves.byteswap()
    return leaves.tobytes()


def unpack_leaves(packed: Bits | memoryview) -> array[int]:
    """Parse big-endian 32-bit chunk checksums; raise ValueError if one is truncated."""
    leaves = array("I")
    leaves.frombytes(packed)
    if sys.byteorder == "little":
        leaves.byteswap()
    return leaves


def pick_leaves(runs: Iterable[Run], leaves: array[int]) -> bytes:
    """Serialise the checksums of the chunks in *runs*; *leaves* has one per chunk."""
    return b"".join(pack_leaves(leaves[first : first + count]) for first, count in runs)


def place_leaves(packed: Bits | memoryview, runs: Iterable[Run], leaves: array[int]) -> None:
    """Unpack the checksums of *runs* into *leaves*; a count mismatch raises ValueError midway."""
    view = memoryview(packed)
    position = 0
    for first, count in runs:
        size = count * _LEAF_BYTES
        if size > len(view) - position:
            raise ValueError("the chunk list has fewer checksums than chunks")
        leaves[first : first + count] = unpack_leaves(view[position : position + size])
        position += size
    if position != len(view):
        raise ValueError("the chunk list has more checksums than chunks")
