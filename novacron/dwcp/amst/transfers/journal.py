"""The journal of an incoming file: which of its chunks are on disk, and their checksums (leaves).

Appended to while receiving, and read on resume. It only lists durable chunks: the caller syncs the
partial file first (:meth:`novacron.dwcp.amst.transfers.targets.PartialFile.checkpoint` does both). The
format, big-endian::

    head    magic "NCAMSTJ1" | transfer 16 | position 4 | size 8 | chunk_bytes 4 | identity 32 | CRC-32
    record  size of the body 4 | size of the runs in it 4 | CRC-32 | body: packed runs, their leaves

The CRC-32s are chained (the first starts at zero) and cover the rest of their record. Reading stops
at the first torn, corrupt or foreign record; the chunks lost that way are sent again.

All functions block on the disk: call them in a worker thread.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
from array import array
from collections.abc import Callable
from pathlib import Path
from struct import Struct
from typing import Final
from zlib import crc32

from novacron.durable import fsync_directory
from novacron.dwcp import runs
from novacron.dwcp.chunks import Descriptor, write_exactly
from novacron.dwcp.errors import JournalError
from novacron.record import Record

_MAGIC: Final = b"NCAMSTJ1"
_HEAD = Struct("!8s16sIQI32s")
_PREFIX = Struct("!II")
_CHECK = Struct("!I")
_RECORD_CHUNKS: Final = 65536
"""The maximum per record, which bounds a reader's memory."""
_MAX_BODY_BYTES: Final = _RECORD_CHUNKS * (4 + 20)
"""Per chunk: one checksum and, at worst, a run of two ten-byte numbers."""


class JournalHeader(Record):
    """Identifies the file and version that a journal belongs to."""

    transfer: bytes  # 16 bytes
    position: int
    """Distinguishes the files of one transfer."""
    size: int
    chunk_bytes: int
    identity: bytes  # 32 bytes that change when the source does

    @property
    def chunk_count(self) -> int:
        return -(-self.size // self.chunk_bytes)

    def to_bytes(self) -> bytes:
        return _HEAD.pack(
            _MAGIC, self.transfer, self.position, self.size, self.chunk_bytes, self.identity
        )


class Journal(Descriptor):
    """An open chunk journal, with read-only ``bits`` and ``leaves`` (one checksum per chunk)."""

    def __init__(self, path: Path, subject: JournalHeader, descriptor: int) -> None:
        self.path = path
        self.subject = subject
        self.bits = bytearray(runs.bitmap_bytes(subject.chunk_count))
        self.leaves = array("I", bytes(4)) * subject.chunk_count
        super().__init__(descriptor)
        self._check = crc32(subject.to_bytes())
        self._head = subject.to_bytes() + _CHECK.pack(self._check)
        self._end = len(self._head)
        self._failed = False

    def append(self, bits: bytes, leaves: Callable[[int, int], array[int]]) -> int:
        """Durably record the new chunks in *bits*, which must be synced; return their number.

        Args:
          leaves: Returns the checksums of a run, given (first, count).

        Raises:
          OSError: the disk is full or failing. Earlier records remain valid. After a failed sync,
            the journal must be recreated.
          ValueError: *leaves* returned the wrong number of checksums. Nothing was recorded.
        """
        if self._failed:
            raise OSError(errno.EIO, "an earlier sync of this journal failed", str(self.path))
        new = list(runs.iter_runs(runs.difference(bits, self.bits), self.subject.chunk_count))
        records = []
        check = self._check
        for part in _split_into_records(new):
            values = [leaves(first, count) for first, count in part]
            for (first, count), piece in zip(part, values, strict=True):
                if len(piece) != count:
                    raise ValueError(f"got {len(piece)} checksums for {count} chunks")
                self.leaves[first : first + count] = piece
            record, check = _encode_journal_record(part, values, check)
            records.append(record)
        if not records:
            return 0
        data = b"".join(records)
        try:
            write_exactly(self.descriptor, data, self._end)
        except OSError:
            # A torn record would hide all later ones from a reader.
            with contextlib.suppress(OSError):
                os.ftruncate(self.descriptor, self._end)
            raise
        try:
            os.fdatasync(self.descriptor)
        except OSError:
            # The kernel may have dropped the dirty pages, so a retry would falsely succeed.
            self._failed = True
            raise
        self._end += len(data)
        self._check = check
        return sum(runs.set_run(self.bits, first, count) for first, count in new)

    def _read_records(self) -> None:
        """Read journal records up to the first corrupt one."""
        with open(self.descriptor, "rb", closefd=False) as file:
            if file.read(len(self._head)) != self._head:
                raise JournalError(
                    f"journal {self.path} is corrupt or belongs to another file or version"
                )
            while True:
                prefix = file.read(_PREFIX.size + _CHECK.size)
                if len(prefix) < _PREFIX.size + _CHECK.size:
                    return
                size, runs_size = _PREFIX.unpack_from(prefix)
                if not runs_size < size <= _MAX_BODY_BYTES:
                    return
                body = file.read(size)
                check = crc32(body, crc32(prefix[: _PREFIX.size], self._check))
                if len(body) != size or _CHECK.unpack_from(prefix, _PREFIX.size) != (check,):
                    return
                if not self._replay_record(memoryview(body), runs_size):
                    return
                self._end += len(prefix) + size
                self._check = check

    def _replay_record(self, body: memoryview, runs_size: int) -> bool:
        """Restore received chunks and checksums from a journal record; False if invalid."""
        try:
            part = list(runs.unpack_runs(body[:runs_size], self.subject.chunk_count))
            # Validate the size before allocating.
            if sum(count for _, count in part) * 4 != len(body) - runs_size:
                return False
            runs.place_leaves(body[runs_size:], part, self.leaves)
        except ValueError:
            return False
        for first, count in part:
            runs.set_run(self.bits, first, count)
        return True


def create_journal(
    path: Path, subject: JournalHeader, bits: bytes | None = None, leaves: array[int] | None = None
) -> Journal:
    """Atomically create or replace the journal at *path* with *bits*, or raise OSError.

    *leaves* has one checksum per chunk. To remove chunks, recreate the journal without them.
    """
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(4)}.tmp")
    flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    journal = Journal(path, subject, os.open(temporary, flags, 0o600))
    try:
        write_exactly(journal.descriptor, journal._head, 0)
        if bits is not None and leaves is not None:
            journal.append(bits, lambda first, count: leaves[first : first + count])
        os.fsync(journal.descriptor)
        os.rename(temporary, path)
        fsync_directory(path.parent)
    except BaseException:
        journal.close()
        temporary.unlink(missing_ok=True)
        raise
    return journal


def open_journal(path: Path, subject: JournalHeader) -> Journal:
    """Open the journal of an interrupted file for appending.

    Raises:
      FileNotFoundError: there is no journal.
      JournalError: the header is corrupt or describes another file.
      OSError: the journal cannot be read or truncated after a torn record.
    """
    descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC)
    journal = Journal(path, subject, descriptor)
    try:
        journal._read_records()
        # Otherwise a shorter new record could be followed by stale bytes.
        os.ftruncate(descriptor, journal._end)
    except BaseException:
        journal.close()
        raise
    return journal


def _split_into_records(new: list[runs.Run]) -> list[list[runs.Run]]:
    """Split runs of received chunks into groups that each fit one journal record."""
    parts: list[list[runs.Run]] = []
    room = 0
    for first, count in new:
        while count:
            if not room:
                parts.append([])
                room = _RECORD_CHUNKS
            taken = min(count, room)
            parts[-1].append((first, taken))
            first, count, room = first + taken, count - taken, room - taken
    return parts


def _encode_journal_record(
    part: list[runs.Run], values: list[array[int]], check: int
) -> tuple[bytes, int]:
    packed_runs = runs.pack_runs(part)
    body = packed_runs + b"".join(runs.pack_leaves(leaves) for leaves in values)
    prefix = _PREFIX.pack(len(body), len(packed_runs))
    check = crc32(body, crc32(prefix, check))
    return prefix + _CHECK.pack(check) + body, check
