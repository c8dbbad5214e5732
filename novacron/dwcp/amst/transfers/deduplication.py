"""Deduplication at the receiver: copy blocks from files of this node instead of receiving them.

The sender offers blocks a page at a time. Each is looked up in the tenant's index, read and
verified by SHA-256 before it is written to the partial file. Completed chunks are synced and
journalled like received ones, so crash recovery is the same.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
from array import array
from hashlib import sha256
from typing import Final

import trio

from novacron.dwcp import runs
from novacron.dwcp.amst.transfers.context import TransferContext
from novacron.dwcp.amst.transfers.incoming_file import CHECKPOINT_BYTES, IncomingFile
from novacron.dwcp.amst.transfers.messages import NO_SCHEME, AskDedup, Blocks, Dedup
from novacron.dwcp.amst.transfers.options import TransferOptions
from novacron.dwcp.chunks import Descriptor, open_regular, read_exactly
from novacron.dwcp.errors import LinkLostError, MessageError
from novacron.dwcp.hde.blocks import ownership
from novacron.dwcp.hde.blocks.chunking import ChunkChecksums
from novacron.dwcp.hde.blocks.core import (
    SCHEME,
    Block,
    Chunk,
    Coverage,
    FileStamp,
    Location,
    split_by_chunk,
    unpack_blocks,
)
from novacron.errors import NovaCronError

logger = logging.getLogger("novacron.dwcp.blocks")

_MAX_OPEN_FILES: Final = 16
"""Source files cached open; matching blocks come in runs from few files."""


class Deduplication:
    """The deduplication settings of one attempt; off, with the default tenant, until negotiated."""

    def __init__(self, context: TransferContext) -> None:
        self.library = context.blocks
        self.tenant = context.blocks.settings.tenant
        self._context = context
        self._agreed = False
        self._min_bytes = 0
        self._has_blocks = False

    async def negotiate(self, message: AskDedup, options: TransferOptions) -> Dedup:
        """Negotiate deduplication; a pull's *options* override the sender's unless ``auto``."""
        library = self.library
        policy = options.dedup if options.dedup in ("always", "never") else message.policy
        self.tenant = options.tenant or message.tenant
        self._agreed = library.usable and policy != "never" and message.scheme == SCHEME.number
        self._min_bytes = max(1, message.min_bytes, library.settings.dedup_min_bytes)
        if self._agreed:
            await trio.to_thread.run_sync(self._check_index_has_blocks, limiter=library.threads)
        return Dedup(None, policy, SCHEME.number if self._agreed else NO_SCHEME)

    def _check_index_has_blocks(self) -> None:
        with self.library.tenant_index(self.tenant) as index:
            self._has_blocks = index is not None and not index.is_empty

    def label_tenant(self, descriptor: int) -> None:
        """Label a file with its tenant, in case another tenant overwrites it later. Blocks."""
        if self.tenant != self.library.settings.tenant:
            ownership.label_file(descriptor, self.tenant)

    def may_read(self, descriptor: int, *, indexed: bool = False) -> bool:
        """Return whether the tenant may read a file's content. Blocks."""
        default = self.library.settings.tenant
        return ownership.belongs_to(descriptor, self.tenant, default=default, indexed=indexed)

    async def copier_for(self, file: IncomingFile, *, partial: bool) -> BlockCopier | None:
        """Return a block copier for *file*, or None if deduplication is not worthwhile."""
        left = file.entry.size - file.journalled_chunk_count * file.entry.chunk_bytes
        if not self._agreed or left < self._min_bytes:
            return None
        old = await trio.to_thread.run_sync(self._open_basis, file, limiter=self.library.threads)
        if old is None and not self._has_blocks:
            return None
        copier = BlockCopier(self, file, partial=partial)
        try:
            self._context.start(copier.prepare, old)
        except NovaCronError:
            if old is not None:
                old.close()
            raise
        return copier

    def _open_basis(self, file: IncomingFile) -> Descriptor | None:
        """Open the basis file (the one being overwritten), if the tenant may read it."""
        old, indexed = file.part.open_basis(), False
        if old is None:
            return None
        with contextlib.suppress(OSError):
            file.real_path = file.part.real_path()
            stamp = FileStamp.from_stat(os.fstat(old.descriptor))
            with self.library.tenant_index(self.tenant) as index:
                indexed = index is not None and index.is_indexed(os.fsencode(file.real_path), stamp)
            if self.may_read(old.descriptor, indexed=indexed):
                return old
        old.close()
        return None


class BlockCopier:
    """Copies matching local blocks into *file*; with *partial*, even parts of chunks (deltas)."""

    def __init__(self, dedup: Deduplication, file: IncomingFile, *, partial: bool) -> None:
        size, chunk_bytes = file.entry.size, file.entry.chunk_bytes
        self.interrupted = False  # set it to abandon the current page at the next block
        self.found = array("I", bytes(4)) * file.chunks
        """Bytes copied into each fully matched chunk."""
        self.parts_bytes = 0  # copied into partly matched chunks
        self._dedup = dedup
        self._file = file
        self._partial = partial
        self._journalled = file.bits
        """Chunks from an earlier attempt; never looked up or overwritten."""
        self._whole = ChunkChecksums(size, chunk_bytes)
        self._unrecorded = 0
        self._coverage = Coverage(size, chunk_bytes)
        self._buffer = memoryview(bytearray(chunk_bytes))
        self._next_page: int | None = 0
        self._lock = trio.Lock()
        self._prepared = trio.Event()

    async def prepare(self, old: Descriptor | None) -> None:
        """Index and close the basis file *old* while the sender chunks its source."""
        try:
            if old is not None:
                with old:
                    await self._dedup.library.index_file(
                        self._dedup.tenant,
                        self._file.real_path,
                        descriptor=old.descriptor,
                        throttle=False,
                        # Bounded: the sender times out, and images rarely halve.
                        max_bytes=2 * self._file.entry.size,
                        should_continue=lambda: not self.interrupted,
                    )
        except (OSError, EOFError) as exc:
            logger.info("cannot index %s for deduplication: %s", self._file.part.path, exc)
        finally:
            self._prepared.set()

    async def copy_page(self, page: Blocks) -> bytes:
        """Copy the blocks of *page* that this node has; returns their bitmap."""
        begin, end, size = page.begin, page.end, self._file.entry.size
        self._raise_if_interrupted()
        if begin != self._next_page or not begin <= end <= size:
            why = f"{begin} to {end} of {size} bytes"
            raise MessageError("the peer offered blocks out of order", why=why)
        if begin == end and not page.last:
            raise MessageError("the peer offered an empty page of blocks for deduplication")
        try:
            blocks = unpack_blocks(page.places, page.digests, begin, end)
        except ValueError as exc:
            raise MessageError("the peer offered an invalid page of blocks", why=str(exc)) from exc
        self._next_page = None  # no page may overlap this one, or follow it if it fails
        async with self._lock:
            await self._prepared.wait()
            threads = self._dedup.library.threads
            held = await trio.to_thread.run_sync(
                self._copy_blocks, blocks, end, page.last, limiter=threads
            )
        self._next_page = None if page.last else end
        return held

    def _raise_if_interrupted(self) -> None:
        if self.interrupted:
            raise LinkLostError(
                f"cannot receive {self._file.path}", why="the transfer was interrupted"
            )

    async def stop(self) -> None:
        """Stop copying blocks and wait for pending writes to the partial file. Idempotent."""
        self.interrupted = True
        with trio.CancelScope(shield=True):
            async with self._lock:
                await self._prepared.wait()

    def _copy_blocks(self, blocks: list[Block], end: int, last: bool) -> bytes:
        """Copy a page's locally available blocks and return their bitmap. Blocks."""
        held = bytearray(runs.bitmap_bytes(len(blocks)))
        locations: list[list[Location]] = [[] for _ in blocks]
        with self._dedup.library.tenant_index(self._dedup.tenant) as index:
            if index is not None:
                locations = index.find([digest for _, _, digest in blocks])
        with contextlib.closing(_BlockReader(self._dedup)) as reader:
            for number, block in enumerate(blocks):
                self._raise_if_interrupted()
                if self._copy_block_if_local(block, reader, locations[number]):
                    runs.set_run(held, number, 1)
        if last:
            self._write_chunk(self._coverage.finish(end))
        if self._unrecorded and (last or self._unrecorded >= CHECKPOINT_BYTES):
            leaves = self._whole.leaves
            self._file.journal_chunks(
                bytes(self._whole.bits), lambda at, count: leaves[at : at + count]
            )
            self._unrecorded = 0
        return bytes(held)

    def _copy_block_if_local(
        self, block: Block, reader: _BlockReader, locations: list[Location]
    ) -> bool:
        """Copy a block from a local file that has it; return whether it was copied."""
        offset, size, digest = block
        chunk_bytes = self._file.entry.chunk_bytes
        every = split_by_chunk(offset, size, chunk_bytes)
        parts = [part for part in every if not runs.is_set(self._journalled, part[0])]
        data = reader.read(size, digest, locations) if parts else None
        for chunk, start, length in parts:
            self._write_chunk(self._coverage.add(chunk, start, length, data is not None))
            if data is not None:
                at = start % chunk_bytes
                self._buffer[at : at + length] = data[start - offset : start - offset + length]
        return data is not None

    def _write_chunk(self, chunk: Chunk | None) -> None:
        """Write the buffered matches of *chunk*, once all its blocks have been looked up."""
        if chunk is None or not (chunk.whole or self._partial):
            return
        for offset, size in chunk.ranges:
            data = self._buffer[offset % len(self._buffer) :][:size]
            self._file.part.write(data, offset)
            if chunk.whole:
                self._whole.add(offset, data)
                self.found[chunk.number] += size
                self._unrecorded += size
            else:
                self.parts_bytes += size
        self._whole.finish()


class _BlockReader:
    """Reads and verifies one page's blocks from indexed local files."""

    def __init__(self, dedup: Deduplication) -> None:
        self._dedup = dedup
        self._open: dict[int, Descriptor] = {}  # in LRU order, by file number
        self._used: set[int] = set()
        self._stale_files: set[int] = set()
        self._stale_blocks: list[Location] = []

    def read(self, size: int, digest: bytes, locations: list[Location]) -> memoryview | None:
        """Return the block from the first of *locations* whose data matches *digest*."""
        # Prefer open files: consecutive blocks usually share a source.
        for location in sorted(locations, key=lambda each: each.file not in self._open):
            if location.size != size or location.file in self._stale_files:
                continue
            data = memoryview(bytearray(size))
            try:
                read_exactly(self._open_indexed(location), data, location.offset)
            except (OSError, EOFError):
                self._stale_files.add(location.file)
                continue
            if sha256(data).digest() == digest:
                self._used.add(location.file)
                return data
            self._stale_blocks.append(location)
        return None

    def _open_indexed(self, location: Location) -> int:
        """Open an indexed file; raise OSError if it is missing, changed or another tenant's."""
        file = self._open.pop(location.file, None)
        if file is None:
            file = open_regular(location.path)
            same = FileStamp.from_stat(os.fstat(file.descriptor)) == location.stamp
            if not same or not self._dedup.may_read(file.descriptor, indexed=True):
                file.close()
                raise OSError(errno.ESTALE, "the file changed since it was indexed")
            if len(self._open) >= _MAX_OPEN_FILES:
                self._open.pop(next(iter(self._open))).close()
        self._open[location.file] = file
        return file.descriptor

    def close(self) -> None:
        """Close the source files and report used and stale entries to the index."""
        for file in self._open.values():
            file.close()
        with self._dedup.library.tenant_index(self._dedup.tenant) as index:
            if index is not None:
                index.remove_files(self._stale_files)
                index.remove_blocks(self._stale_blocks)
                index.touch(self._used - self._stale_files)
