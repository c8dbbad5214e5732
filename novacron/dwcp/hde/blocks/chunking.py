"""Splits a file into content-defined blocks, skipping holes.

Everything here blocks on the disk: call it in a worker thread.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Final, TypeAlias
from zlib import crc32

from novacron._native import hde
from novacron.dwcp import runs
from novacron.dwcp.chunks import data_extents, read_exactly
from novacron.dwcp.hde.blocks.core import SCHEME, Block, split_by_chunk
from novacron.errors import NativeError

Chunker: TypeAlias = Callable[[memoryview, bool], list[int]]
"""``cut(data, last)`` returns block end offsets; unless *last*, pass the remainder again."""

BATCH_BLOCKS: Final = 512
"""Blocks per thread call (about 32 MiB), so that cancellation is quick."""
_WINDOW_BYTES: Final = 4 << 20  # the read buffer size per file
_ZEROS: Final = bytes(1 << 20)


class ChunkChecksums:
    """Computes per-chunk CRC-32s during a sequential read, to avoid reading a file twice."""

    def __init__(self, size: int, chunk_bytes: int) -> None:
        chunks = -(-size // chunk_bytes)
        self.leaves = array("I", bytes(4)) * chunks  # valid for the chunks in `bits`
        self.bits = bytearray(runs.bitmap_bytes(chunks))
        self._size = size
        self._chunk_bytes = chunk_bytes
        self._chunk = -1
        self._at = 0
        self._value = 0

    def add(self, offset: int, data: memoryview) -> None:
        """Add *data* at *offset*, after all earlier data; gaps count as zeros."""
        for chunk, start, length in split_by_chunk(offset, len(data), self._chunk_bytes):
            if chunk != self._chunk:
                self.finish()
                self._chunk, self._at, self._value = chunk, chunk * self._chunk_bytes, 0
            self._checksum_zeros_until(start)
            self._value = crc32(data[start - offset : start - offset + length], self._value)
            self._at = start + length

    def finish(self) -> None:
        """Finish the current chunk's checksum, padding it with zeros."""
        if self._chunk < 0:
            return
        self._checksum_zeros_until(min(self._size, (self._chunk + 1) * self._chunk_bytes))
        self.leaves[self._chunk] = self._value
        runs.set_run(self.bits, self._chunk, 1)
        self._chunk = -1

    def _checksum_zeros_until(self, end: int) -> None:
        """Extend the current chunk's CRC-32 with zero bytes up to offset *end*."""
        while self._at < end:
            count = min(end - self._at, len(_ZEROS))
            self._value = crc32(memoryview(_ZEROS)[:count], self._value)
            self._at += count


def load_chunker() -> tuple[Chunker | None, str]:
    """Return the native chunker, or None and the reason; Python would be far too slow."""
    sizes = hde.BlockSizes(SCHEME.minimum, SCHEME.average, SCHEME.maximum)
    try:
        hde.block_ends(sizes, b"")
    except NativeError as exc:
        return None, str(exc)
    return lambda data, last: hde.block_ends(sizes, data, last=last), ""


def iter_blocks(
    descriptor: int, size: int, cut: Chunker, *, checksums: ChunkChecksums | None = None
) -> Iterator[Block]:
    """Yield the non-zero blocks of a file's first *size* bytes, feeding all data to *checksums*.

    Raises EOFError if the file is shorter, or OSError.
    """
    view = memoryview(bytearray(_WINDOW_BYTES))
    for begin, end in data_extents(descriptor, 0, size):
        at, filled = begin, 0  # the window holds the file from `at` on
        while at < end:
            read_exactly(descriptor, view[filled : end - at], at + filled)
            filled = min(len(view), end - at)
            last = at + filled == end
            start = 0
            for stop in cut(view[:filled], last):
                data = view[start:stop]
                if checksums is not None:
                    checksums.add(at + start, data)
                # All-zero blocks are neither looked up nor sent.
                if not _ZEROS.startswith(data):
                    yield at + start, stop - start, sha256(data).digest()
                start = stop
            view[: filled - start] = bytes(view[start:filled])
            at, filled = at + start, filled - start
    if checksums is not None:
        checksums.finish()
