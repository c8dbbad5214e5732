"""Packs pages of blocks and computes which chunks the receiver's blocks cover. Pure."""

from __future__ import annotations

import os
from array import array
from collections.abc import Iterator, Sequence
from typing import Final, TypeAlias

from novacron.dwcp import runs
from novacron.record import Record

DIGEST_BYTES: Final = 32  # SHA-256
MAX_BLOCKS: Final = 4096
"""Per page: on average 256 MiB of content in a 150 KiB message."""
MAX_PLACES_BYTES: Final = MAX_BLOCKS * 13
"""The worst case for one page's packed offsets and sizes; a block usually takes four bytes."""
MAX_RANGES: Final = 1 << 18
"""Matched ranges of partly matched chunks tracked per file (4 MiB); later ones are sent whole."""


Block: TypeAlias = tuple[int, int, bytes]  # offset, size, digest
Range: TypeAlias = tuple[int, int]  # offset, size


class Scheme(Record):
    """Content-defined chunking parameters; both ends must match, so changes need a new number."""

    number: int
    minimum: int
    average: int
    maximum: int


SCHEME: Final = Scheme(1, 16 << 10, 64 << 10, 256 << 10)
"""With 64 KiB blocks, a one-byte change resends about 76 KiB and a GiB needs 0.5 MiB of hashes (32
KiB: 41 KiB and 1 MiB; 128 KiB: 146 KiB and 0.25 MiB; measured on 256 MiB of random data)."""


class FileStamp(Record):
    """Identifies an indexed file version; ctime catches replacements that reuse the inode."""

    size: int
    mtime_ns: int
    ctime_ns: int
    inode: int

    @classmethod
    def from_stat(cls, found: os.stat_result) -> FileStamp:
        """Build a stamp (size, times, inode) from a stat result, to detect file changes."""
        fields = (found.st_size, found.st_mtime_ns, found.st_ctime_ns, found.st_ino)
        # Some file systems exceed SQLite's signed 64 bits. Wrapping keeps different values apart.
        return cls(*((field + (1 << 63)) % (1 << 64) - (1 << 63) for field in fields))


class Location(Record):
    file: int
    path: bytes
    stamp: FileStamp
    offset: int
    size: int


def pack_places(blocks: Sequence[Block], begin: int) -> bytes:
    """Encode ordered, disjoint blocks as LEB128 (gap, size) pairs, starting from *begin*."""
    packed = bytearray()
    end = begin
    for offset, size, _ in blocks:
        packed += runs.pack_varint(offset - end) + runs.pack_varint(size)
        end = offset + size
    return bytes(packed)


def unpack_blocks(places: bytes, digests: bytes, begin: int, end: int) -> list[Block]:
    """Decode a page of blocks between *begin* and *end*; raise ValueError if it is invalid."""
    count, rest = divmod(len(digests), DIGEST_BYTES)
    if rest or count > MAX_BLOCKS:
        raise ValueError(f"invalid block digest list length of {len(digests)} bytes")
    blocks: list[Block] = []
    position = 0
    for index in range(count):
        gap, position = runs.read_varint(places, position)
        size, position = runs.read_varint(places, position)
        offset, begin = begin + gap, begin + gap + size
        if not 0 < size <= SCHEME.maximum:
            raise ValueError(f"invalid block size of {size} bytes")
        if begin > end:
            raise ValueError(f"a deduplication block ends at {begin}, past the page's end at {end}")
        start = index * DIGEST_BYTES
        blocks.append((offset, size, digests[start : start + DIGEST_BYTES]))
    if position != len(places):
        raise ValueError("the deduplication offer has more blocks than digests")
    return blocks


class Chunk(Record):
    """A chunk that the receiver has in whole or in part; bytes outside any block are zero."""

    number: int
    whole: bool
    """Every byte is matched or zero."""
    ranges: tuple[Range, ...]
    """The matched ranges, ordered and merged, with file offsets."""


def split_by_chunk(offset: int, size: int, chunk_bytes: int) -> Iterator[tuple[int, int, int]]:
    """Split a byte range at chunk boundaries, yielding (chunk, offset, size)."""
    end = offset + size
    while offset < end:
        chunk = offset // chunk_bytes
        stop = min(end, (chunk + 1) * chunk_bytes)
        yield chunk, offset, stop - offset
        offset = stop


class Coverage:
    """Tracks which chunks the matched blocks cover; add pieces in order, one chunk at a time."""

    def __init__(self, size: int, chunk_bytes: int) -> None:
        self._size = size
        self._chunk_bytes = chunk_bytes
        self._chunk = -1
        self._missing = False
        self._ranges: list[Range] = []

    def add(self, chunk: int, offset: int, size: int, held: bool) -> Chunk | None:
        """Add a piece of a block; return the previous chunk if it just ended and has matches."""
        before = None
        if chunk != self._chunk:
            before = self.finish(self._size)
            self._chunk = chunk
        if not held:
            self._missing = True
        elif self._ranges and sum(self._ranges[-1]) == offset:
            self._ranges[-1] = (self._ranges[-1][0], self._ranges[-1][1] + size)
        else:
            self._ranges.append((offset, size))
        return before

    def finish(self, offered: int) -> Chunk | None:
        """End the current chunk and return it if it has matches; data past *offered* is unknown."""
        chunk = None
        if self._ranges:
            end = min(self._size, (self._chunk + 1) * self._chunk_bytes)
            whole = not self._missing and end <= offered
            chunk = Chunk(self._chunk, whole, tuple(self._ranges))
        self._chunk, self._missing, self._ranges = -1, False, []
        return chunk


class BlockMatchSummary:
    """The sender's summary of which blocks the receiver has, in bounded memory."""

    def __init__(self, size: int, chunk_bytes: int) -> None:
        self._chunk_bytes = chunk_bytes
        self._coverage = Coverage(size, chunk_bytes)
        self._whole = array("I", bytes(4)) * -(-size // chunk_bytes)
        self._offsets, self._sizes = array("Q"), array("Q")
        self.hits = 0  # matched blocks

    def add(self, blocks: Sequence[Block], held: bytes) -> None:
        """Record a page of blocks with the receiver's bitmap of matches."""
        for index, (offset, size, _) in enumerate(blocks):
            is_held = runs.is_set(held, index)
            self.hits += is_held
            for chunk, start, length in split_by_chunk(offset, size, self._chunk_bytes):
                self._record_matched_chunk(self._coverage.add(chunk, start, length, is_held))

    def record_last_chunk(self, offered: int) -> None:
        """Record the deduplication result of the file's final chunk."""
        self._record_matched_chunk(self._coverage.finish(offered))

    def _record_matched_chunk(self, chunk: Chunk | None) -> None:
        if chunk is None:
            return
        if chunk.whole:
            self._whole[chunk.number] = sum(size for _, size in chunk.ranges)
        elif len(self._offsets) + len(chunk.ranges) <= MAX_RANGES:
            for offset, size in chunk.ranges:
                self._offsets.append(offset)
                self._sizes.append(size)

    def whole_bytes(self, bits: runs.Bits) -> int:
        """Return the matched bytes in the fully covered chunks among *bits*."""
        return runs.sum_over(bits, self._whole)

    def ranges(self, bits: runs.Bits) -> list[Range]:
        """Return the matched ranges of partly covered chunks, except the chunks in *bits*."""
        return [
            (offset, size)
            for offset, size in zip(self._offsets, self._sizes, strict=True)
            if not runs.is_set(bits, offset // self._chunk_bytes)
        ]
