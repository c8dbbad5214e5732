"""Turns the pieces of a download into a file, a tar archive or a zip file, in bounded memory.

The reader's client has proved that the members form a tree: no path comes twice, and none leads
through a link. So nothing in an archive leaves the one folder at its top.
"""

from __future__ import annotations

import contextlib
import tempfile
import zlib
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, Final

import trio

from novacron.orchestration.saved_files import names, tar_format, zip_format
from novacron.orchestration.saved_files.tar_format import Range
from novacron.orchestration.saved_files.zip_format import ZipMember
from novacron.pacing import clock
from novacron.units import KIB, MIB
from novacron.vm.errors import VmCapacityError, VmConflictError
from novacron.vm.file_reader.entries import Entry, FilePath, Hole, Kind, Member, Piece

CHUNK_BYTES: Final = 256 * KIB
MAX_LEFT_OUT: Final = 100
MAX_LINK_TABLE_BYTES: Final = 16 * MIB
"""For the names of files with hard links. Those that do not fit are stored once for each name."""
MAX_DIRECTORY_BYTES = 256 * MIB
"""For a zip file's central directory, which waits in a file: about two million entries."""
_TABLE_ROW_BYTES: Final = 150
_ZEROS: Final = bytes(CHUNK_BYTES)

Send = Callable[[bytes], Awaitable[None]]
Reopen = Callable[[FilePath], contextlib.AbstractAsyncContextManager[AsyncIterator[Piece]]]
"""Downloads the member at a path once more."""


class Output:
    """Gathers small writes into chunks."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._buffer = bytearray()
        self.position = 0
        self._left_out: list[str] = []
        self._left_out_count = 0

    async def write(self, data: bytes) -> None:
        self._buffer += data
        self.position += len(data)
        if len(self._buffer) >= CHUNK_BYTES:
            await self.flush()

    async def flush(self) -> None:
        if data := bytes(self._buffer):
            self._buffer.clear()
            await self._send(data)

    def leave_out(self, path: FilePath, why: str) -> None:
        self._left_out_count += 1
        if len(self._left_out) < MAX_LEFT_OUT:
            self._left_out.append(f"{names.format_path(path)[1:1000]}: {why[:500]}")

    def left_out(self) -> list[str]:
        more = self._left_out_count - len(self._left_out)
        return [*self._left_out, f"and {more:,} more"] if more else self._left_out


def _filled(piece: bytes | Hole) -> Iterator[bytes]:
    if isinstance(piece, bytes):
        yield piece
        return
    for start in range(0, piece.size_bytes, CHUNK_BYTES):
        yield _ZEROS[: piece.size_bytes - start]


class _Content(AsyncIterator[bytes | Hole]):
    """The pieces of the file whose member has just come."""

    def __init__(self, entry: Entry, pieces: AsyncIterator[Piece]) -> None:
        self._missing_bytes, self._pieces = entry.size_bytes, pieces

    async def __anext__(self) -> bytes | Hole:
        if not self._missing_bytes:
            raise StopAsyncIteration
        piece = await anext(self._pieces)
        assert not isinstance(piece, Member)
        self._missing_bytes -= len(piece) if isinstance(piece, bytes) else piece.size_bytes
        return piece


class _Members(AsyncIterator[Member]):
    """Each member, beginning with *top*. Content that the caller does not take is skipped."""

    def __init__(self, top: Entry, pieces: AsyncIterator[Piece]) -> None:
        self._first: Piece = Member((), top)
        self._pieces = pieces

    async def __anext__(self) -> Member:
        piece, self._first = self._first, b""
        while not isinstance(piece, Member):
            piece = await anext(self._pieces)
        return piece


def top_name(top: Entry) -> bytes:
    return top.name or names.ROOT_NAME


async def write_file(pieces: AsyncIterator[Piece], output: Output) -> None:
    async for piece in pieces:
        assert not isinstance(piece, Member)
        for data in _filled(piece):
            await output.write(data)


async def write_tar(
    top: Entry, pieces: AsyncIterator[Piece], output: Output, reopen: Reopen
) -> None:
    first_names: dict[int, bytes] = {}
    table_bytes = 0
    async for member in _Members(top, pieces):
        entry, path = member.entry, (top_name(top), *member.path)
        name = b"/".join(path)
        if entry.kind is Kind.FOLDER:
            await output.write(tar_format.header(name + b"/", tar_format.FOLDER, entry))
        elif entry.kind is Kind.LINK:
            await output.write(tar_format.header(name, tar_format.LINK, entry, entry.target))
        elif entry.kind is not Kind.FILE:
            output.leave_out(path, "it is a device, a FIFO or a socket")
        elif first := first_names.get(entry.link_id):
            await output.write(tar_format.header(name, tar_format.HARD_LINK, entry, first))
        else:
            if entry.link_id and table_bytes < MAX_LINK_TABLE_BYTES:
                first_names[entry.link_id] = name
                table_bytes += len(name) + _TABLE_ROW_BYTES
            whole = [(0, entry.size_bytes)]
            ranges = whole
            if entry.has_holes:  # Their map precedes the data, so that is read twice.
                async with reopen(member.path) as again:
                    ranges = await _data_ranges(again, entry.size_bytes)
            if ranges == whole:
                await output.write(tar_format.header(name, tar_format.FILE, entry))
            else:
                await output.write(tar_format.sparse_header(name, entry, ranges))
            await _write_ranges(path, _Content(entry, pieces), ranges, output)
            await output.write(tar_format.padding(output.position))
    await output.write(tar_format.END)


async def _data_ranges(pieces: AsyncIterator[Piece], size_bytes: int) -> list[Range]:
    ranges: list[Range] = []
    at = 0
    async for piece in pieces:
        if isinstance(piece, bytes):
            tar_format.add_range(ranges, at, len(piece), size_bytes)
            at += len(piece)
        elif isinstance(piece, Hole):
            at += piece.size_bytes
    return ranges


async def _write_ranges(
    path: FilePath, content: AsyncIterator[bytes | Hole], ranges: Iterable[Range], output: Output
) -> None:
    """Write the parts of *content* that lie in *ranges*. Raises VmError if the others are not zeros."""
    pending, start = deque(ranges), 0
    async for piece in content:
        end = start + (len(piece) if isinstance(piece, bytes) else piece.size_bytes)
        at = start
        while at < end:
            while pending and sum(pending[0]) <= at:
                pending.popleft()
            is_stored = bool(pending) and pending[0][0] <= at
            until = min(end, sum(pending[0]) if is_stored else pending[0][0] if pending else end)
            part = (
                piece[at - start : until - start] if isinstance(piece, bytes) else Hole(until - at)
            )
            if is_stored:
                for data in _filled(part):
                    await output.write(data)
            elif isinstance(part, bytes) and part.count(0) != len(part):
                raise VmConflictError(
                    f"cannot read {names.format_path(path)[1:]}",
                    why="it has data where there was a hole a moment ago",
                    remedy="download that file by itself",
                )
            at = until
        start = end


async def write_zip(top: Entry, pieces: AsyncIterator[Piece], output: Output, spool: Path) -> None:
    """Names are made portable. What a zip file cannot hold is listed in a last member.

    *spool* is a directory for a temporary file.
    """
    with await trio.to_thread.run_sync(_temporary_file, spool) as spooled:

        async def append(data: bytes) -> None:
            if directory.position > MAX_DIRECTORY_BYTES:
                raise VmCapacityError(
                    "cannot make a zip file",
                    why="the folder has too many entries",
                    remedy="download it as tar, or its subfolders one by one",
                )
            await trio.to_thread.run_sync(spooled.write, data)

        directory, count = Output(append), 0
        async for member in _Members(top, pieces):
            entry, path = member.entry, (top_name(top), *member.path)
            name = "/".join(map(names.portable, path)).encode()
            if why := _why_not_in_zip(entry, name):
                output.leave_out(path, why)
                continue
            await _add_to_zip(name, entry, _Content(entry, pieces), output, directory)
            count += 1
        if lines := output.left_out():
            # A browser shows nothing of a download but the file.
            text = "".join(f"{line}\r\n" for line in lines).encode()
            name = f"{names.portable(top_name(top))}.left-out.txt".encode()
            note = Entry(name, Kind.FILE, len(text), 0o644, 0, 0, int(clock.wall()))
            async with contextlib.aclosing(_only(text)) as content:
                await _add_to_zip(name, note, content, output, directory)
            count += 1
        await directory.flush()
        offset = output.position
        await trio.to_thread.run_sync(spooled.seek, 0)
        while data := await trio.to_thread.run_sync(spooled.read, CHUNK_BYTES):
            await output.write(data)
    await output.write(zip_format.end(count, offset, directory.position))


def _temporary_file(directory: Path) -> BinaryIO:
    return tempfile.TemporaryFile(dir=directory)


def _why_not_in_zip(entry: Entry, name: bytes) -> str:
    if len(name) >= zip_format.MAX_NAME_BYTES:
        return "its path is too long for a zip file"
    if entry.kind is Kind.LINK:
        return f"it is a symbolic link to {names.escape(entry.target)}"
    return "it is a device, a FIFO or a socket" if entry.kind is Kind.SPECIAL else entry.problem


async def _only(data: bytes) -> AsyncGenerator[bytes | Hole, None]:
    yield data


async def _add_to_zip(
    name: bytes,
    entry: Entry,
    content: AsyncIterator[bytes | Hole],
    output: Output,
    directory: Output,
) -> None:
    is_folder = entry.kind is Kind.FOLDER
    member = ZipMember(name + b"/" if is_folder else name, entry, output.position)
    await output.write(member.header())
    if is_folder:
        await directory.write(member.directory_entry())
        return
    start, crc = output.position, 0
    deflater = zlib.compressobj(1, wbits=-zlib.MAX_WBITS)
    async for piece in content:
        for data in _filled(piece):
            crc = zlib.crc32(data, crc)
            if len(data) < 16 * KIB:  # A thread would take longer.
                await output.write(deflater.compress(data))
            else:
                await output.write(await trio.to_thread.run_sync(deflater.compress, data))
    await output.write(deflater.flush())
    stored_bytes = output.position - start
    await output.write(member.trailer(crc, stored_bytes))
    await directory.write(member.directory_entry(crc, stored_bytes))
