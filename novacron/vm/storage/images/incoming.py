"""Receives files into a pool's ``incoming/`` directory, keeping them sparse."""

from __future__ import annotations

import contextlib
import hashlib
import os
import sys
from collections.abc import AsyncIterable, AsyncIterator, Callable
from pathlib import Path
from typing import Self

import trio

from novacron.dwcp import disk_data
from novacron.record import Record
from novacron.system.system_calls import start_writeback
from novacron.units import KIB, MIB
from novacron.vm.errors import VmCapacityError, VmInvalidError
from novacron.vm.storage.images import extents
from novacron.vm.storage.images.file_streams import FileSource, PeerFile, Upload
from novacron.vm.storage.images.formats import MAX_DISK_BYTES, SECTOR_BYTES, is_vendor_format
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools

BLOCK_BYTES = 64 * KIB
ZEROS = bytes(BLOCK_BYTES)
BATCH_BYTES = MIB  # enough to justify a call to a worker thread
SPACE_CHECK_INTERVAL_BYTES = 64 * MIB
WRITEBACK_BYTES = 16 * MIB
HASHED_HOLE_BYTES = 256 * MIB

Progress = Callable[[int, int], None]
"""Called with the bytes done and the total, which is 0 if unknown."""
StepProgress = Callable[[str, int, int], None]
"""The same, after the name of the step."""


class Received(Record):
    """A fully received file, not yet validated. A node restart deletes it."""

    pool: str
    path: Path
    name: str  # the original file name
    source: str  # the name, or the URL without credentials
    sha256: str  # empty if it was not computed on the way
    size_bytes: int


class SparseFileWriter:
    """Writes and hashes a new sparse file. Methods block and are not thread-safe.

    A *provisional* file may yet be unpacked or converted. It is durable only once it is published,
    and is not hashed if its format, or its share of holes, makes that likely to be wasted.
    """

    def __init__(self, path: Path, *, provisional: bool = False) -> None:
        self._provisional = provisional
        self._is_kept = True
        self._data_bytes = self._written_back_bytes = 0
        self.path = path
        self.size = 0
        self._hash = hashlib.sha256()
        self._hashed_bytes = 0
        self._descriptor = -1

    def open(self) -> Self:
        """Create the new file exclusively and open it for writing."""
        self._descriptor = os.open(
            self.path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600
        )
        return self

    def write(self, data: bytes | bytearray) -> None:
        """Append and hash *data*, leaving holes for blocks of zeros."""
        if self._provisional and not self.size:
            self._is_kept = not is_vendor_format(bytes(data[:SECTOR_BYTES]))
        elif self._provisional and self.size > HASHED_HOLE_BYTES + 4 * self._data_bytes:
            self._is_kept = False
        if self._is_kept and self._hashed_bytes == self.size:
            self._hash.update(data)
            self._hashed_bytes += len(data)
        view = memoryview(data)
        while view:
            # Align blocks to the file, so that holes are found however the data is chunked.
            block = view[: BLOCK_BYTES - self.size % BLOCK_BYTES]
            if block[0] or block[-1] or block.tobytes() != ZEROS[: len(block)]:
                written = 0
                while written < len(block):
                    written += os.pwrite(self._descriptor, block[written:], self.size + written)
                self._data_bytes += written
            self.size += len(block)
            view = view[len(block) :]
        start = self._written_back_bytes
        if self._provisional and self._is_kept and self.size - start >= WRITEBACK_BYTES:
            start_writeback(self.path)
            self._written_back_bytes = self.size

    def skip(self, length: int) -> None:
        """Append a hole."""
        self.size += length

    def write_from_socket(self, wire: int, length: int, timeout_seconds: float) -> None:
        """Append *length* bytes from a socket, leaving holes. Raises OSError or NativeError."""
        disk_data.receive_file(wire, self._descriptor, self.size, length, timeout_seconds)
        self.size += length

    def restart(self) -> None:
        """Discard everything written so far."""
        os.ftruncate(self._descriptor, 0)
        self.size = self._hashed_bytes = 0
        self._hash = hashlib.sha256()

    def finish(self) -> str:
        """Give the file its whole size, make it durable, and return its SHA-256 if known."""
        os.ftruncate(self._descriptor, self.size)
        if not self._provisional:
            os.fsync(self._descriptor)
        return self._hash.hexdigest() if self._hashed_bytes == self.size else ""

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


@contextlib.asynccontextmanager
async def writing(
    pool: Pool, what: str, *, provisional: bool = False
) -> AsyncIterator[SparseFileWriter]:
    """Yield a writer for a new file in *pool*, deleted on error. Raises VmCapacityError if full."""
    writer = SparseFileWriter(pool.new_temp_path(), provisional=provisional)
    try:
        await trio.to_thread.run_sync(writer.open)
        yield writer
        await trio.to_thread.run_sync(writer.close)
    except BaseException as exc:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(_close_and_delete_partial_file, writer)
        if isinstance(exc, OSError):
            raise storage_error(pool, what, exc) from exc
        raise


def storage_error(pool: Pool, what: str, exc: OSError) -> VmCapacityError:
    return VmCapacityError(
        f"cannot store {what} in pool {pool.name}",
        why=exc.strerror or str(exc),
        remedy="free space in the pool or use another one, then try again",
    )


def _close_and_delete_partial_file(writer: SparseFileWriter) -> None:
    writer.close()
    with contextlib.suppress(OSError):
        os.unlink(writer.path)


async def receive(
    pools: Pools,
    pool: Pool,
    content: AsyncIterable[bytes] | FileSource,
    name: str,
    *,
    size: int = 0,
    provisional: bool = False,
    progress: Progress | None = None,
) -> Received:
    """Store an arriving file in *pool*. *size* is its announced length, or 0 if unknown.

    Raises VmCapacityError, VmUnavailableError, or VmInvalidError if it is not as announced.
    """
    source = content if isinstance(content, FileSource) else Upload(content)
    data_bytes = source.data_bytes
    if data_bytes is not None and not (data_bytes <= size <= MAX_DISK_BYTES):
        raise _invalid_upload_error(
            name, f"size must be between data_bytes ({data_bytes}) and {MAX_DISK_BYTES}"
        )
    expected = size if data_bytes is None else data_bytes
    await pools.require_space(pool, expected, name)
    done = checked_at = 0

    async def copy(length: int) -> bool:
        """Append *length* bytes to the file; return False if the source ends before that."""
        nonlocal done, checked_at
        while length and (count := await source.copy_some(writer, length)):
            length -= count
            done += count
            if progress is not None:
                progress(done, expected)
            if done - checked_at >= SPACE_CHECK_INTERVAL_BYTES:
                checked_at = done
                await pools.require_space(pool, 0, name)
        return not length

    async with contextlib.aclosing(source), writing(pool, name, provisional=provisional) as writer:
        announced = bool(size) or data_bytes is not None or isinstance(source, PeerFile)
        if data_bytes is None:
            await copy(size if announced else sys.maxsize)
        while data_bytes is not None and done < data_bytes:
            if len(header := await source.read(extents.HEADER.size)) < extents.HEADER.size:
                break
            offset, length = extents.HEADER.unpack(header)
            if fault := extents.fault((offset, length), writer.size, size, data_bytes - done):
                raise _invalid_upload_error(name, f"the extent at offset {offset} {fault}")
            writer.size = offset
            if not await copy(length):
                break
        if announced and (done < expected or await source.read(1)):
            count = f"only {done}" if done < expected else "more"
            raise _invalid_upload_error(name, f"expected {expected} bytes, but received {count}")
        writer.size = size or done
        digest = await trio.to_thread.run_sync(writer.finish)
    if progress is not None:
        progress(done, expected or done)
    return Received(pool.name, writer.path, name, name, digest, writer.size)


def _invalid_upload_error(name: str, why: str) -> VmInvalidError:
    return VmInvalidError(f"cannot import {name}", why=why, remedy="upload the file again")
