"""The records of a zip file that is written from front to back. Pure."""

from __future__ import annotations

import stat
import struct
import time
from typing import Final

from novacron.record import Record
from novacron.vm.file_reader.entries import Entry, Kind

MAX_NAME_BYTES: Final = 0xFFFF
LARGE_BYTES = 0xF000_0000
"""From here on a size or an offset takes 64 bits. It leaves room for what deflate may add."""

_IN_ZIP64: Final = 0xFFFF_FFFF
_SIZES_FOLLOW, _UTF8 = 0x8, 0x800
_STORED, _DEFLATED = 0, 8
_VERSION, _VERSION_ZIP64, _ON_UNIX = 20, 45, 3 << 8
_DOS_FOLDER: Final = 0x10
_DOS_TIMES: Final = (315_532_800, 4_354_819_198)  # the years 1980 to 2107


class ZipMember(Record):
    name: bytes  # UTF-8; that of a folder ends in a slash
    entry: Entry
    offset: int

    @property
    def is_large(self) -> bool:
        return self.entry.size_bytes >= LARGE_BYTES

    def _common(self) -> bytes:
        """Return the fields from the needed version to the date, which both headers have."""
        is_file = self.entry.kind is Kind.FILE
        at = time.gmtime(min(max(self.entry.modified, _DOS_TIMES[0]), _DOS_TIMES[1]))
        return struct.pack(
            "<5H",
            _VERSION_ZIP64 if self.is_large or self.offset >= LARGE_BYTES else _VERSION,
            _UTF8 | (_SIZES_FOLLOW if is_file else 0),
            _DEFLATED if is_file else _STORED,
            at.tm_hour << 11 | at.tm_min << 5 | at.tm_sec // 2,
            (at.tm_year - 1980) << 9 | at.tm_mon << 5 | at.tm_mday,
        )

    def _unix_time(self) -> bytes:
        return struct.pack("<HHBI", 0x5455, 5, 1, min(self.entry.modified, 0xFFFF_FFFF))

    def header(self) -> bytes:
        extra, size = self._unix_time(), 0
        if self.is_large:
            extra, size = extra + struct.pack("<HHQQ", 1, 16, 0, 0), _IN_ZIP64
        lengths = struct.pack("<IIIHH", 0, size, size, len(self.name), len(extra))
        return b"PK\3\4" + self._common() + lengths + self.name + extra

    def trailer(self, crc: int, stored_bytes: int) -> bytes:
        """Return what follows a file's deflated content."""
        layout = "<IQQ" if self.is_large else "<III"
        return b"PK\7\10" + struct.pack(layout, crc, stored_bytes, self.entry.size_bytes)

    def directory_entry(self, crc: int = 0, stored_bytes: int = 0) -> bytes:
        size_bytes, offset, wide = self.entry.size_bytes, self.offset, []
        if self.is_large:
            wide += [size_bytes, stored_bytes]
            size_bytes = stored_bytes = _IN_ZIP64
        if offset >= LARGE_BYTES:
            wide.append(offset)
            offset = _IN_ZIP64
        extra = self._unix_time()
        if wide:
            extra += struct.pack(f"<HH{len(wide)}Q", 1, 8 * len(wide), *wide)
        is_file, mode = self.entry.kind is Kind.FILE, self.entry.mode & 0o777
        kind = (stat.S_IFREG | mode) << 16 if is_file else (stat.S_IFDIR | mode) << 16 | _DOS_FOLDER
        fields = (crc, stored_bytes, size_bytes, len(self.name), len(extra), 0, 0, 0, kind, offset)
        made_by = struct.pack("<H", _ON_UNIX | _VERSION_ZIP64)
        tail = struct.pack("<III5HII", *fields) + self.name + extra
        return b"PK\1\2" + made_by + self._common() + tail


def end(count: int, offset: int, size_bytes: int) -> bytes:
    """Return what follows a central directory of *count* entries at *offset*."""
    wide = b""
    if count >= 0xFFFF or offset + size_bytes >= LARGE_BYTES:
        fields = (44, _VERSION_ZIP64, _VERSION_ZIP64, 0, 0, count, count, size_bytes, offset)
        wide = b"PK\6\6" + struct.pack("<QHHII4Q", *fields)
        wide += b"PK\6\7" + struct.pack("<IQI", 0, offset + size_bytes, 1)
        count, offset, size_bytes = 0xFFFF, _IN_ZIP64, _IN_ZIP64
    return wide + b"PK\5\6" + struct.pack("<4HIIH", 0, 0, count, count, size_bytes, offset, 0)
