"""Protocol v1 objects; blocking disk I/O runs in worker threads."""

from __future__ import annotations

import errno
import os
from array import array
from typing import Any, Final
from zlib import crc32

from novacron.dwcp import runs
from novacron.dwcp.amst.links.v1.base import Key, TransmissionLink, V1Transmission
from novacron.dwcp.amst.links.wire import CHECKSUM_BYTES, HEADER_BYTES, check_content
from novacron.dwcp.chunks import read_exactly
from novacron.dwcp.errors import SOURCE_TRUNCATED, source_read_error, target_write_error
from novacron.dwcp.link import Have, Source, Target, chunk_count
from novacron.dwcp.tree import zero_leaf
from novacron.record import Record

BLOCK_BYTES: Final = 4096
"""The granularity of holes in sparse files."""
_ZERO_BLOCK: Final = bytes(BLOCK_BYTES)
_ZEROS: Final = bytes(1 << 20)
_ZERO_SLICE_BYTES: Final = 64 << 20
"""Zeros written per thread call, bounded because a thread cannot be cancelled."""


class Piece(Record):
    """The part of an object that one frame carries."""

    first: int
    chunks: int
    size: int
    zeros: bool
    frame: bytearray
    """Buffer for the header, content and checksum; empty for a zero run."""


class V1Object(V1Transmission):
    def __init__(
        self,
        link: TransmissionLink,
        key: Key,
        size: int,
        chunk_bytes: int,
        have: Have | None,
        priority: int = 0,
        limit_bps: int = 0,
    ) -> None:
        chunks = chunk_count(size, chunk_bytes)
        super().__init__(link, key, chunks, priority, limit_bps)
        self.size = size
        self.chunk_bytes = chunk_bytes
        self._bits = bytearray(runs.bitmap_bytes(chunks))
        self._leaves = array("I", bytes(4)) * chunks
        if have is not None:
            for first, count in runs.iter_runs(have.bits, chunks):
                self._leaves[first : first + count] = have.leaves[first : first + count]
                self._mark_done(first, count)
        self.finish_if_done()

    def bitmap(self) -> bytes:
        """Return the bitmap of this object's completed chunks."""
        return bytes(self._bits)

    def leaves(self, first: int, count: int) -> array[int]:
        """Return the checksums of *count* chunks, starting at chunk *first*."""
        return self._leaves[first : first + count]

    def finish_if_done(self) -> None:
        """Complete the object's transmission once all its chunks are done."""
        if self._done_chunks == self._chunks:
            self.finish()

    def chunk_size(self, index: int) -> int:
        return min(self.chunk_bytes, self.size - index * self.chunk_bytes)

    def run_bytes(self, first: int, count: int) -> int:
        """Return the size in bytes of *count* chunks starting at *first*."""
        return min(count * self.chunk_bytes, self.size - first * self.chunk_bytes)

    def _mark_done(self, first: int, count: int) -> int:
        """Mark a run of chunks as done; return the number of newly done bytes."""
        new = sum(self.run_bytes(*run) for run in runs.missing_runs(self._bits, first, count))
        self._done_chunks += runs.set_run(self._bits, first, count)
        self._done_bytes += new
        return new

    def _set_zero_leaves(self, first: int, count: int) -> None:
        """Record the checksums of a run of all-zero chunks."""
        last = first + count - 1
        self._leaves[first:last] = array("I", [zero_leaf(self.chunk_bytes)]) * (count - 1)
        self._leaves[last] = zero_leaf(self.chunk_size(last))


class SendingObject(V1Object):
    def __init__(
        self,
        link: TransmissionLink,
        key: Key,
        source: Source,
        chunk_bytes: int,
        have: Have | None,
        priority: int,
        limit_bps: int,
    ) -> None:
        super().__init__(link, key, source.size, chunk_bytes, have, priority, limit_bps)
        self._source = source
        self._sparse = source.sparse and source.fd is not None
        # A single ordered stream never needs retransmission.
        self._todo = runs.missing_runs(bytes(self._bits), 0, self._chunks)
        self._run: runs.Run = (0, 0)
        self._advance_chunk_cursor(0)

    def _advance_chunk_cursor(self, count: int) -> None:
        first, left = self._run
        self._run = (first + count, left - count)
        if not self._run[1]:
            self._run = next(self._todo, (0, 0))

    def has_data_to_send(self) -> bool:
        return self._run[1] > 0 and not (self.paused or self.finished or self.aborted)

    @property
    def next_size(self) -> int:
        """The size of the next chunk in bytes."""
        return self.chunk_size(self._run[0])

    async def next_piece(self) -> Piece | None:
        """Read the next chunk or zero run; on a read error, fail the object and return None."""
        first, count = self._run
        with self.in_use():
            try:
                piece = await self._link.run_in_thread(self._read_chunk_or_hole, first, count)
            except EOFError:
                self.finish(source_read_error(SOURCE_TRUNCATED))
                return None
            except OSError as exc:
                self.finish(source_read_error(exc.strerror or str(exc)))
                return None
        if piece.zeros:
            self._set_zero_leaves(first, piece.chunks)
        else:
            self._leaves[first] = int.from_bytes(piece.frame[-CHECKSUM_BYTES:], "big")
        self._advance_chunk_cursor(piece.chunks)
        return piece

    def _read_chunk_or_hole(self, first: int, count: int) -> Piece:
        offset, size = first * self.chunk_bytes, self.chunk_size(first)
        descriptor = self._source.fd
        if self._sparse and descriptor is not None:
            zeros = self._count_hole_chunks(descriptor, offset, size, count)
            if zeros:
                return Piece(first, zeros, self.run_bytes(first, zeros), True, bytearray())
        frame = bytearray(HEADER_BYTES + size + CHECKSUM_BYTES)
        with memoryview(frame)[HEADER_BYTES : HEADER_BYTES + size] as content:
            if descriptor is not None:
                read_exactly(descriptor, content, offset)
            else:
                with memoryview(self._source.memory).cast("B") as memory:
                    content[:] = memory[offset : offset + size]
            frame[HEADER_BYTES + size :] = crc32(content).to_bytes(CHECKSUM_BYTES, "big")
        return Piece(first, 1, size, False, frame)

    def _count_hole_chunks(self, descriptor: int, offset: int, size: int, count: int) -> int:
        """Return how many whole chunks at *offset* lie in a hole, at most *count*."""
        try:
            data = os.lseek(descriptor, offset, os.SEEK_DATA)
        except OSError as exc:
            if exc.errno == errno.EINVAL:  # the file system does not support SEEK_DATA
                self._sparse = False
                return 0
            if exc.errno != errno.ENXIO:
                raise
            # Either a hole extends to the end, or the file was truncated.
            if os.fstat(descriptor).st_size < self.size:
                raise EOFError from None
            return count
        if data < offset + size:
            return 0
        if data >= self.size:
            return count
        return min(count, (data - offset) // self.chunk_bytes)

    def on_acked(self, piece: Piece) -> None:
        new = self._mark_done(piece.first, piece.chunks)
        if piece.zeros:
            self._zero_bytes += new
        else:
            self._moved_bytes += new
        self.finish_if_done()


class ReceivingObject(V1Object):
    def __init__(
        self, link: TransmissionLink, key: Key, target: Target, chunk_bytes: int, have: Have | None
    ) -> None:
        super().__init__(link, key, target.size, chunk_bytes, have)
        self._target = target
        self._arriving: set[int] = set()

    def expects(self, offset: int, size: int) -> bool:
        """Return whether *offset* and *size* match a chunk of this object."""
        index, rest = divmod(offset, self.chunk_bytes)
        return not rest and index < self._chunks and size == self.chunk_size(index)

    def is_valid_zero_run(self, offset: int, size: int) -> bool:
        """Return whether a run of zero bytes is chunk-aligned and inside the object."""
        return (
            offset % self.chunk_bytes == 0
            and offset < self.size
            and size <= self.size - offset
            and (size % self.chunk_bytes == 0 or offset + size == self.size)
        )

    def claim_chunk(self, offset: int) -> bool:
        """Reserve the chunk at *offset* for writing; return False if it is a duplicate."""
        index = offset // self.chunk_bytes
        if runs.is_set(self._bits, index) or index in self._arriving:
            return False
        self._arriving.add(index)
        return True

    async def store(self, offset: int, payload: bytearray) -> int:
        """Verify and write a chunk; return 0, or an errno after failing the object.

        Raises:
          ChecksumError: the checksum at the end of *payload* does not match. Nothing was written.
        """
        index = offset // self.chunk_bytes
        try:
            with self.in_use():
                await self._link.run_in_thread(self._write_chunk, offset, payload)
        except OSError as exc:
            self.finish(target_write_error(exc.strerror or str(exc), exc.errno))
            return exc.errno or errno.EIO
        finally:
            self._arriving.discard(index)
        self._leaves[index] = int.from_bytes(payload[-CHECKSUM_BYTES:], "big")
        self._moved_bytes += self._mark_done(index, 1)
        return 0

    async def store_zeros(self, offset: int, size: int) -> int:
        """Store a run of zeros; return 0, or an errno after failing the object."""
        begin, end = offset, offset + size
        try:
            while not self._target.sparse and begin < end and not self.aborted:
                part = min(_ZERO_SLICE_BYTES, end - begin)
                with self.in_use():
                    await self._link.run_in_thread(self._write_zeros, begin, part)
                begin += part
        except OSError as exc:
            self.finish(target_write_error(exc.strerror or str(exc), exc.errno))
            return exc.errno or errno.EIO
        first = offset // self.chunk_bytes
        count = chunk_count(size, self.chunk_bytes)
        for missing in list(runs.missing_runs(self._bits, first, count)):
            self._set_zero_leaves(*missing)
        self._zero_bytes += self._mark_done(first, count)
        return 0

    def _write_chunk(self, offset: int, payload: bytearray) -> None:
        with check_content(payload) as content:
            if not self._target.sparse:
                self._write_at(content, offset)
                return
            for begin, end in _nonzero_ranges(content):
                self._write_at(content[begin:end], offset + begin)

    def _write_zeros(self, offset: int, size: int) -> None:
        view = memoryview(_ZEROS)
        while size:
            part = min(size, len(view))
            self._write_at(view[:part], offset)
            offset, size = offset + part, size - part

    def _write_at(self, data: memoryview, offset: int) -> None:
        descriptor: int | None = self._target.fd
        if descriptor is None:
            memory: Any = self._target.memory
            with memoryview(memory).cast("B") as area:
                area[offset : offset + len(data)] = data
            return
        while data:
            count = os.pwrite(descriptor, data, offset)
            if not count:
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            data, offset = data[count:], offset + count


def _nonzero_ranges(content: memoryview) -> list[tuple[int, int]]:
    """Return the (begin, end) ranges of *content* that are not all-zero blocks."""
    size = len(content)
    # Test first bytes first: for random content, only one block in 256 needs a full comparison.
    starts = bytes(content[::BLOCK_BYTES])
    empty = [
        index
        for index, value in enumerate(starts)
        if not value
        and bytes(content[index * BLOCK_BYTES : (index + 1) * BLOCK_BYTES])
        == _ZERO_BLOCK[: size - index * BLOCK_BYTES]
    ]
    parts = []
    begin = 0
    for index in empty:
        if index * BLOCK_BYTES > begin:
            parts.append((begin, index * BLOCK_BYTES))
        begin = (index + 1) * BLOCK_BYTES
    if begin < size:
        parts.append((begin, size))
    return parts
