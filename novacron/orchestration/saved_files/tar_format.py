"""The headers of a POSIX tar archive whose names are any bytes. Pure."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from novacron.vm.file_reader.entries import Entry

BLOCK_BYTES: Final = 512
END: Final = bytes(2 * BLOCK_BYTES)
FILE, HARD_LINK, LINK, FOLDER, _EXTENDED = b"0", b"1", b"2", b"5", b"x"
MAX_RANGES: Final = 100_000
"""Further holes of one file are stored as zeros."""

_HEADER: Final = struct.Struct("100s8s8s8s12s12s8sc100s8s247x")
_NAME_BYTES: Final = 100

Range = tuple[int, int]
"""An offset and a length."""


def padding(size_bytes: int) -> bytes:
    return bytes(-size_bytes % BLOCK_BYTES)


def _number(value: int, width: int) -> bytes:
    if value < 8 ** (width - 1):
        return b"%0*o" % (width - 1, value)
    # Not as a PAX record: Python's tarfile would take that for the length of a sparse file.
    return b"\x80" + value.to_bytes(width - 1)


def _block(name: bytes, kind: bytes, entry: Entry, size_bytes: int, target: bytes = b"") -> bytes:
    numbers = [_number(one, 8) for one in (entry.mode, entry.uid, entry.gid)]
    numbers += [_number(one, 12) for one in (size_bytes, entry.modified)]
    block = _HEADER.pack(name, *numbers, b" " * 8, kind, target, b"ustar\x0000")
    return block[:148] + b"%06o\0 " % sum(block) + block[156:]


def _extended(entry: Entry, records: dict[bytes, bytes]) -> bytes:
    text = b""
    for key, value in records.items():
        rest = b" %s=%s\n" % (key, value)
        # The length counts its own digits.
        digits = len(str(len(rest) + len(str(len(rest)))))
        text += b"%d%s" % (len(rest) + digits, rest)
    return _block(b"PaxHeader", _EXTENDED, entry, len(text)) + text + padding(len(text))


def header(name: bytes, kind: bytes, entry: Entry, target: bytes = b"") -> bytes:
    """Return what precedes a member's content, which only a FILE has."""
    texts = {b"path": name, b"linkpath": target}
    records = {key: text for key, text in texts.items() if len(text) > _NAME_BYTES}
    block = _block(name, kind, entry, entry.size_bytes if kind == FILE else 0, target)
    return _extended(entry, records) + block if records else block


def add_range(ranges: list[Range], offset: int, length: int, size_bytes: int) -> None:
    """Extend *ranges* over a later part of a file, in the whole blocks that GNU tar needs."""
    start = offset - offset % BLOCK_BYTES
    end = min(offset + length + -(offset + length) % BLOCK_BYTES, size_bytes)
    if start >= end:
        return
    if ranges and (start <= sum(ranges[-1]) or len(ranges) == MAX_RANGES):
        start = ranges.pop()[0]
    ranges.append((start, end - start))


def sparse_header(name: bytes, entry: Entry, ranges: Sequence[Range]) -> bytes:
    """Return what precedes the data of *ranges*, in GNU's sparse format 1.0."""
    # Without a last range, GNU tar would not extend the file over a hole at its end.
    listed = [*ranges, (entry.size_bytes, 0)]
    table = b"%d\n" % len(listed) + b"".join(b"%d\n%d\n" % one for one in listed)
    table += padding(len(table))
    records = {
        b"GNU.sparse.major": b"1",
        b"GNU.sparse.minor": b"0",
        b"GNU.sparse.name": name,
        b"GNU.sparse.realsize": b"%d" % entry.size_bytes,
    }
    stored_bytes = len(table) + sum(length for _, length in ranges)
    stand_in = b"GNUSparseFile.0/" + name.rpartition(b"/")[2]
    return _extended(entry, records) + _block(stand_in, FILE, entry, stored_bytes) + table
