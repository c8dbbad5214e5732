"""Counts the commits that SQLite silently drops from a corrupt write-ahead log.

Recovery reads the log up to the first frame with a bad checksum and ignores the rest. After a crash
that is correct: the rest is one torn commit. But bit rot in the middle of the log also stops
recovery, and then *whole commits* follow. Every commit is synced before the next begins, so two
commit frames of the same generation after that point always mean corruption.

Formats: https://sqlite.org/fileformat2.html#the_write_ahead_log and
https://sqlite.org/walformat.html (the index in the ``-shm`` file, of which ``mxFrame`` is read).
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import BinaryIO

_HEADER = struct.Struct(">IIIIIIII")
_FRAME = struct.Struct(">IIIIII")
_MAGIC = (0x377F0682, 0x377F0683)
_MXFRAME_OFFSET_BYTES = 16


def count_lost_commits(database: Path, *, indexed: bool = True) -> int:
    """Return the number of commits in the WAL that SQLite's recovery dropped.

    Call it while a connection that has read something is open, so that the index exists. Without
    *indexed*, it verifies the frames itself, which is slow. Blocks.
    """
    try:
        log = open(f"{database}-wal", "rb")  # noqa: SIM115
    except FileNotFoundError:
        return 0
    with log:
        header = log.read(_HEADER.size)
        if len(header) < _HEADER.size:
            return 0
        magic, _version, page_size, _sequence, salt1, salt2, check1, check2 = _HEADER.unpack(header)
        intact = magic in _MAGIC and _wal_checksum(header[:24], magic & 1 == 1) == (check1, check2)
        if not intact:
            page_size = _read_database_page_size(database)
        used = 0
        if intact:
            used = (
                _count_recovered_wal_frames(database)
                if indexed
                else _count_valid_frames(log, header)
            )
        commits: dict[tuple[int, int], int] = {}
        step = _FRAME.size + page_size
        position = _HEADER.size + used * step
        while True:
            log.seek(position)
            frame = log.read(_FRAME.size)
            if len(frame) < _FRAME.size:
                break
            _page, size, frame_salt1, frame_salt2, _c1, _c2 = _FRAME.unpack(frame)
            if size:
                generation = (frame_salt1, frame_salt2)
                commits[generation] = commits.get(generation, 0) + 1
            position += step
    if intact:
        # Frames of an older generation remain from a log that was checkpointed and restarted.
        lost = commits.get((salt1, salt2), 0)
        return lost if lost >= 2 else 0
    # Without a valid header nothing was recovered. A torn header is followed only by frames already
    # checkpointed, but these are indistinguishable, so err towards reporting.
    return max(commits.values(), default=0)


def _count_recovered_wal_frames(database: Path) -> int:
    try:
        with open(f"{database}-shm", "rb") as index:
            index.seek(_MXFRAME_OFFSET_BYTES)
            field = index.read(4)
    except FileNotFoundError:
        return 0
    return int(struct.unpack("=I", field)[0]) if len(field) == 4 else 0


def _count_valid_frames(log: BinaryIO, header: bytes) -> int:
    """Return the number of frames up to the last valid commit, as SQLite's recovery finds it."""
    magic, _version, page_size, _sequence, salt1, salt2, check1, check2 = _HEADER.unpack(header)
    checksum, frames, committed = (check1, check2), 0, 0
    while len(frame := log.read(_FRAME.size + page_size)) == _FRAME.size + page_size:
        _page, size, *salts_and_checksum = _FRAME.unpack_from(frame)
        checksum = _wal_checksum(frame[:8] + frame[_FRAME.size :], magic & 1 == 1, checksum)
        if salts_and_checksum != [salt1, salt2, *checksum]:
            break
        frames += 1
        committed = frames if size else committed
    return committed


def _read_database_page_size(database: Path) -> int:
    try:
        with open(database, "rb") as file:
            file.seek(16)
            field = file.read(2)
    except FileNotFoundError:
        field = b""
    size: int = struct.unpack(">H", field)[0] if len(field) == 2 else 0
    size = 65536 if size == 1 else size
    return size if size >= 512 and size & (size - 1) == 0 else 4096


def _wal_checksum(
    data: bytes, big_endian: bool, start: tuple[int, int] = (0, 0)
) -> tuple[int, int]:
    words = struct.unpack(f"{'>' if big_endian else '<'}{len(data) // 4}I", data)
    first, second = start
    for index in range(0, len(words), 2):
        first = (first + words[index] + second) & 0xFFFFFFFF
        second = (second + words[index + 1] + first) & 0xFFFFFFFF
    return first, second
