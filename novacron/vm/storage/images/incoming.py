"""Receives files into a pool's ``incoming/`` directory, hashing them and keeping them sparse."""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable
from pathlib import Path
from typing import Self

import trio

from novacron.record import Record
from novacron.units import KIB, MIB
from novacron.vm.errors import VmCapacityError, VmInvalidError
from novacron.vm.storage.pools import Pool, Pools

BLOCK_BYTES = 64 * KIB
ZEROS = bytes(BLOCK_BYTES)
BATCH_BYTES = MIB  # enough to justify a call to a worker thread
SPACE_CHECK_INTERVAL_BYTES = 64 * MIB

Progress = Callable[[int, int], None]
"""Called with the bytes done and the total, which is 0 if unknown."""


class Received(Record):
    """A fully received file, not yet validated. A node restart deletes it."""

    pool: str
    path: Path
    name: str  # the original file name
    source: str  # the name, or the URL without credentials
    sha256: str
    size_bytes: int


class SparseFileWriter:
    """Writes and hashes a new sparse file. Methods block and are not thread-safe."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.size = 0
        self._hash = hashlib.sha256()
        self._descriptor = -1

    def open(self) -> Self:
        """Create the new file exclusively and open it for writing."""
        self._descriptor = os.open(
            self.path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600
        )
        return self

    def write(self, data: bytes | bytearray) -> None:
        """Append and hash *data*, leaving holes for blocks of zeros."""
        self._hash.update(data)
        view = memoryview(data)
        while view:
            # Align blocks to the file, so that holes are found however the data is chunked.
            block = view[: BLOCK_BYTES - self.size % BLOCK_BYTES]
            if block[0] or block[-1] or block.tobytes() != ZEROS[: len(block)]:
                written = 0
                while written < len(block):
                    written += os.pwrite(self._descriptor, block[written:], self.size + written)
            self.size += len(block)
            view = view[len(block) :]

    def restart(self) -> None:
        """Discard everything written so far."""
        os.ftruncate(self._descriptor, 0)
        self.size = 0
        self._hash = hashlib.sha256()

    def finish(self) -> str:
        """Give the file its whole size, make it durable, and return its SHA-256."""
        os.ftruncate(self._descriptor, self.size)
        os.fsync(self._descriptor)
        return self._hash.hexdigest()

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


@contextlib.asynccontextmanager
async def writing(pool: Pool, what: str) -> AsyncIterator[SparseFileWriter]:
    """Yield a writer for a new file in *pool*, deleted on error. Raises VmCapacityError if full."""
    writer = SparseFileWriter(pool.new_temp_path())
    try:
        await trio.to_thread.run_sync(writer.open)
        yield writer
        await trio.to_thread.run_sync(writer.close)
    except BaseException as exc:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(_close_and_delete_partial_file, writer)
        if isinstance(exc, OSError):
            raise VmCapacityError(
                f"cannot store {what} in pool {pool.name}",
                why=exc.strerror or str(exc),
                remedy="free space in the pool or use another one, then try again",
            ) from exc
        raise


def _close_and_delete_partial_file(writer: SparseFileWriter) -> None:
    writer.close()
    with contextlib.suppress(OSError):
        os.unlink(writer.path)


async def receive(
    pools: Pools,
    pool: Pool,
    chunks: AsyncIterable[bytes],
    name: str,
    *,
    size: int = 0,
    progress: Progress | None = None,
) -> Received:
    """Store an upload in *pool*. *size* is its announced length, or 0 if unknown.

    Raises VmCapacityError, VmUnavailableError, or VmInvalidError if the length differs from *size*.
    """
    await pools.require_space(pool, size, name)
    async with _closing(chunks), writing(pool, name) as writer:
        pending = bytearray()
        checked_at = 0
        async for chunk in chunks:
            pending += chunk
            if len(pending) >= BATCH_BYTES:
                await trio.to_thread.run_sync(writer.write, pending)
                pending = bytearray()
                if progress is not None:
                    progress(writer.size, size)
            if size and writer.size + len(pending) > size:
                break
            if writer.size - checked_at >= SPACE_CHECK_INTERVAL_BYTES:
                checked_at = writer.size
                await pools.require_space(pool, 0, name)
        await trio.to_thread.run_sync(writer.write, pending)
        if size and writer.size != size:
            count = f"only {writer.size}" if writer.size < size else "more"
            raise VmInvalidError(
                f"cannot import {name}",
                why=f"expected {size} bytes, but received {count}",
                remedy="upload the file again",
            )
        digest = await trio.to_thread.run_sync(writer.finish)
    if progress is not None:
        progress(writer.size, size or writer.size)
    return Received(pool.name, writer.path, name, name, digest, writer.size)


@contextlib.asynccontextmanager
async def _closing(chunks: AsyncIterable[bytes]) -> AsyncIterator[None]:
    """Close *chunks* on exit if it is a generator, instead of leaving it to the collector."""
    try:
        yield
    finally:
        if isinstance(chunks, AsyncGenerator):
            await chunks.aclose()
