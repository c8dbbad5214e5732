"""Files on their way into a pool: written below ``incoming/``, hashed as they come, holes kept."""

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

BLOCK = 64 * KIB
ZEROS = bytes(BLOCK)
BATCH = MIB
"""Bytes that are worth a thread's turn."""
LOOK_AFTER = 64 * MIB
"""Bytes between two looks at the free space."""

Progress = Callable[[int, int], None]
"""Told how many bytes came, and of how many; 0: nobody knows."""


class Received(Record):
    """A whole file that nobody looked into yet. It goes with the node's next start."""

    pool: str
    path: Path
    name: str
    """File name that it came with."""
    source: str
    """The name, or the URL without credentials."""
    sha256: str
    size_bytes: int


class Writer:
    """One new file. All but the constructor blocks: call it in a worker thread, one at a time."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.size = 0
        self._hash = hashlib.sha256()
        self._descriptor = -1

    def open(self) -> Self:
        self._descriptor = os.open(
            self.path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600
        )
        return self

    def write(self, data: bytes | bytearray) -> None:
        self._hash.update(data)
        view = memoryview(data)
        while view:
            # Blocks are those of the file, so that a hole is a hole however the data is cut.
            block = view[: BLOCK - self.size % BLOCK]
            if block[0] or block[-1] or block.tobytes() != ZEROS[: len(block)]:
                written = 0
                while written < len(block):
                    written += os.pwrite(self._descriptor, block[written:], self.size + written)
            self.size += len(block)
            view = view[len(block) :]

    def restart(self) -> None:
        """Forget what came."""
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
async def writing(pool: Pool, what: str) -> AsyncIterator[Writer]:
    """A new file in *pool*, which is removed again where the block fails.

    Raises:
      VmCapacityError: the disk is full.
    """
    writer = Writer(pool.new_place())
    try:
        await trio.to_thread.run_sync(writer.open)
        yield writer
        await trio.to_thread.run_sync(writer.close)
    except BaseException as exc:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(_discard, writer)
        if isinstance(exc, OSError):
            raise VmCapacityError(
                f"cannot store {what} in the pool {pool.name}",
                why=exc.strerror or str(exc),
                remedy="free space there or use another pool, then try again",
            ) from exc
        raise


def _discard(writer: Writer) -> None:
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
    """Keep an upload. *size* is what its sender announced; 0: it did not.

    Raises:
      VmCapacityError: there is too little space.
      VmInvalidError: fewer or more bytes came than were announced.
      VmUnavailableError: the pool cannot be used.
    """
    await pools.require(pool, size, name)
    async with _closing(chunks), writing(pool, name) as writer:
        waiting = bytearray()
        looked = 0
        async for chunk in chunks:
            waiting += chunk
            if len(waiting) >= BATCH:
                await trio.to_thread.run_sync(writer.write, waiting)
                waiting = bytearray()
                if progress is not None:
                    progress(writer.size, size)
            if size and writer.size + len(waiting) > size:
                break
            if writer.size - looked >= LOOK_AFTER:
                looked = writer.size
                await pools.require(pool, 0, name)
        await trio.to_thread.run_sync(writer.write, waiting)
        if size and writer.size != size:
            count = f"only {writer.size}" if writer.size < size else "more"
            raise VmInvalidError(
                f"cannot import {name}",
                why=f"{size} bytes were announced, and {count} came",
                remedy="send it again",
            )
        digest = await trio.to_thread.run_sync(writer.finish)
    if progress is not None:
        progress(writer.size, size or writer.size)
    return Received(pool.name, writer.path, name, name, digest, writer.size)


@contextlib.asynccontextmanager
async def _closing(chunks: AsyncIterable[bytes]) -> AsyncIterator[None]:
    """A generator that nobody reads to its end would be left to the garbage collector."""
    try:
        yield
    finally:
        if isinstance(chunks, AsyncGenerator):
            await chunks.aclose()
