"""The host's client of the reader. ``docs/internals/file-reader.md`` has the safety argument."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import pairwise
from typing import Final, Self

import trio

from novacron.errors import VmError
from novacron.vm.errors import VmCapacityError, VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.file_reader import wire
from novacron.vm.file_reader.channel import SILENCE_SECONDS, Channel
from novacron.vm.file_reader.entries import (
    MAX_DEPTH,
    MAX_NAME_BYTES,
    Entry,
    FilePath,
    Kind,
    Member,
    Page,
    Piece,
    Volume,
    is_name,
    printable,
    shown,
)
from novacron.vm.file_reader.tree_check import TreeCheck
from novacron.vm.file_reader.wire import Frame, Problem, ProtocolError, Reply, Request

_RESTORE_REMEDY: Final = "use another backup, or restore the disk and read it in a VM"


class FileReader:
    """Reads the disks of one running reader. Any number of tasks may share it.

    Every method raises VmNotFoundError for a missing volume or file, VmInvalidError for an
    impossible path, VmConflictError for what is refused or damaged, and VmUnresponsiveError once the
    reader has hung, stopped or lied. Only after the last is the reader of no further use.

    Args:
      stream: The reader's port, which the caller closes. The guest may still be booting.
      disk_names: The names of the disks, in the order of their serial numbers.
    """

    def __init__(
        self,
        stream: trio.abc.Stream,
        disk_names: Sequence[str],
        *,
        silence_seconds: float = SILENCE_SECONDS,
    ) -> None:
        self._channel = Channel(stream, silence_seconds)
        self._disk_names = tuple(disk_names)
        self._volumes: tuple[Volume, ...] | None = None
        self._free_slots = set(range(wire.MAX_DOWNLOADS))

    @property
    def has_failed(self) -> bool:
        return bool(self._channel.failure)

    async def volumes(self) -> tuple[Volume, ...]:
        """Return all volumes, also the refused ones. This mounts none of them."""
        if self._volumes is None:
            *frames, last = await self._channel.exchange(Request.VOLUMES, wire.arguments())
            with self._channel.distrusting():
                wire.parse_end(last)
                found = tuple(wire.parse_volume(frame, self._disk_names) for frame in frames)
                if len({volume.id for volume in found}) != len(found):
                    raise ProtocolError("two volumes have one name")
            self._volumes = found
        return self._volumes

    async def stat(self, volume: str, path: FilePath) -> Entry:
        payload = wire.arguments(await self._locate(volume, path), 0, path)
        *frames, last = await self._channel.exchange(Request.STAT, payload)
        with self._channel.distrusting():
            _raise_failure(last, volume, path)
            if len(frames) != 1:
                raise ProtocolError("a path has not exactly one entry")
            return wire.parse_entry(frames[0], named=path[-1] if path else b"")[1]

    async def page(
        self, volume: str, path: FilePath, *, after: bytes = b"", limit: int = wire.MAX_PAGE_ENTRIES
    ) -> Page:
        """Return entries of a folder whose names follow *after*: at most *limit*, and 1,000."""
        if after and not is_name(after):
            raise VmInvalidError("the cursor is invalid", remedy="pass that of the previous page")
        limit = min(max(limit, 1), wire.MAX_PAGE_ENTRIES)
        payload = wire.arguments(await self._locate(volume, path), limit, path, after)
        *frames, last = await self._channel.exchange(Request.LIST, payload)
        with self._channel.distrusting():
            _raise_failure(last, volume, path)
            total, has_more = wire.parse_end(last)
            entries = tuple(wire.parse_entry(frame)[1] for frame in frames)
            if not has_more <= len(entries) <= min(limit, total):
                raise ProtocolError("a page has the wrong size")
            if any(a >= b for a, b in pairwise([after, *(entry.name for entry in entries)])):
                raise ProtocolError("entries are out of order")
        return Page(entries, total, entries[-1].name if has_more else None)

    @asynccontextmanager
    async def download(
        self, volume: str, path: FilePath, *, keep_unreadable: bool = False
    ) -> AsyncIterator[Download]:
        """Open a file or a folder. The guest reads only as far as the caller iterates.

        An entry in the folder that cannot be read raises, unless *keep_unreadable* lets it pass as
        a member. Damage in the middle of a file always raises.
        """
        index = await self._locate(volume, path)
        if not self._free_slots:
            raise VmCapacityError(
                f"cannot download {shown(path)}",
                why=f"{wire.MAX_DOWNLOADS} downloads from these disks are running",
                remedy="wait until one has ended",
            )
        # The lowest, because the guest frees an abandoned download when its slot is used again.
        slot = min(self._free_slots)
        self._free_slots.remove(slot)
        download = Download(self._channel, slot, volume, path, keep_unreadable=keep_unreadable)
        try:
            await download.open(index)
            yield download
        finally:
            download.close()
            self._free_slots.add(slot)

    async def _locate(self, volume_id: str, path: FilePath) -> int:
        """Check a request's volume and path, and return the volume's number."""
        size_bytes = sum(len(name) + 1 for name in path)
        if len(path) > MAX_DEPTH or size_bytes > wire.MAX_PATH_BYTES or not all(map(is_name, path)):
            raise VmInvalidError(
                "the path is invalid",
                why=f"a path has at most {MAX_DEPTH} names of 1 to {MAX_NAME_BYTES} bytes and "
                f"{wire.MAX_PATH_BYTES} bytes in all, and no name is '.' or '..'",
            )
        volumes = await self.volumes()
        for index, volume in enumerate(volumes):
            if volume.id == volume_id:
                if volume.refusal:
                    raise VmConflictError(
                        f"cannot read the volume {volume.id}",
                        why=volume.refusal,
                        remedy="choose another volume, or restore the disk and read it in a VM",
                    )
                return index
        readable = ", ".join(volume.id for volume in volumes if not volume.refusal)
        raise VmNotFoundError(
            f"there is no volume {printable(volume_id.encode(errors='replace'))}",
            remedy=f"choose one of {readable}" if readable else "",
            missing="volume",
        )


class Download:
    """The pieces of a file, or of all that is below a folder. It ends only if they were complete.

    A file gives bytes and holes. A folder gives a :class:`Member` for each entry, depth first, and
    after that of a file its bytes and holes.
    """

    entry: Entry
    """The file or folder itself."""

    def __init__(
        self, channel: Channel, slot: int, volume: str, path: FilePath, *, keep_unreadable: bool
    ) -> None:
        self._channel = channel
        self._slot = slot
        self._volume = volume
        self._path = path
        self._keep_unreadable = keep_unreadable
        self._check = TreeCheck(path[-1] if path else b"")
        self._frames: deque[Frame] = deque()
        self._has_more = True
        self._is_usable = True

    async def open(self, volume_index: int) -> None:
        await self._fetch(Request.OPEN, wire.arguments(volume_index, self._slot, self._path))
        top = await anext(self)
        assert isinstance(top, Member)  # no content fits before an entry
        self.entry = top.entry

    def close(self) -> None:
        self._is_usable = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Piece:
        if not self._is_usable:
            raise trio.ClosedResourceError("the download has failed, or was cancelled or closed")
        self._is_usable = False  # if this is interrupted, pieces are lost
        if not self._frames and self._has_more:
            await self._fetch(Request.NEXT, wire.arguments(0, self._slot))
        with self._channel.distrusting():
            if not self._frames:
                self._check.finish()
                self._is_usable = True
                raise StopAsyncIteration
            frame = self._frames.popleft()
            _raise_failure(frame, self._volume, self._path + (self._check.unfinished_file or ()))
            piece = self._check.take(frame)
        is_unreadable = isinstance(piece, Member) and piece.entry.kind is Kind.UNREADABLE
        if (
            isinstance(piece, Member)
            and is_unreadable
            and not (self._keep_unreadable and piece.path)
        ):
            raise _unreadable(self._volume, self._path + piece.path, piece.entry.problem)
        self._is_usable = True
        return piece

    async def _fetch(self, request: Request, payload: bytes) -> None:
        frames = await self._channel.exchange(request, payload)
        with self._channel.distrusting():
            if frames[-1].type is Reply.END:
                self._has_more = wire.parse_end(frames.pop())[1]
                if self._has_more and not frames:
                    raise ProtocolError("a download makes no progress")
        self._frames.extend(frames)


def _unreadable(volume: str, path: FilePath, why: str) -> VmError:
    return VmConflictError(
        f"cannot read {shown(path)} on {volume}", why=why, remedy=_RESTORE_REMEDY
    )


def _raise_failure(frame: Frame, volume: str, path: FilePath) -> None:
    if frame.type is not Reply.FAILED:
        return
    problem, why = wire.parse_failure(frame)
    if problem is Problem.NOT_FOUND:
        raise VmNotFoundError(f"there is no {shown(path)} on {volume}", missing="file")
    if problem is Problem.NOT_A_FOLDER:
        raise VmInvalidError(f"cannot open {shown(path)} on {volume}", why=why)
    raise _unreadable(volume, path, why)
