"""The format of a backup file, version 1.

    8 bytes    MAGIC
    u16        format version
    u16        reserved, 0
    u32        length of the header
    header     MessagePack: see :class:`BackupHeader`
    frames     each a u32 length, not 0, and one Zstandard frame that states its content's size:
               MessagePack ``[index of the table in the header, [row, …]]``, at most MAX_ITEMS rows
    u32        0
    32 bytes   SHA-256 of everything before

Integers are big-endian. A row is an array of as many values as its table has columns: nil, integer
of 64 bits, float of 64 bits, string (UTF-8) or binary. Tables come in the header's order.

Both engines share the format, so a backup of one can be restored on the other. ``pg_dump`` does not
cover SQLite, has no final checksum, and must be installed and as new as the server.
"""

from __future__ import annotations

import re
import struct
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]

from novacron.database.copies.tables import KINDS, Column, Owner, Table
from novacron.record import Record
from novacron.units import MIB

MAGIC: Final = b"NCBACKUP"
VERSION: Final = 1
PREFIX: Final = struct.Struct(">8sHHI")
LENGTH: Final = struct.Struct(">I")
DIGEST_BYTES: Final = 32

MAX_HEADER_BYTES: Final = 4 * MIB
"""Enough for tens of thousands of columns."""

MAX_FRAME_BYTES: Final = 64 * MIB
"""A frame's uncompressed content, which a reader holds in memory. One row must fit."""

MAX_ITEMS: Final = 4096
"""The longest array of rows, columns or tables. MessagePack preallocates the declared length, at up
to 1,024 nesting levels: 32 MiB at worst."""

BATCH_BYTES: Final = MIB // 4
"""Target content size of a frame: large enough to compress well, small in memory."""

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,62}")
"""An identifier that both engines accept; PostgreSQL truncates longer ones."""

_DIGITS: Final = re.compile(r"[0-9]{1,8}")
_OWNERS: Final = ("node", "cluster")
_ENGINES: Final = ("sqlite", "postgresql")


class BackupHeader(Record):
    version: str
    """The release that wrote the backup."""
    revision: str
    engine: str
    owner: Owner | None
    created: float  # seconds since the epoch
    tables: tuple[Table, ...]

    @property
    def total_rows(self) -> int:
        return sum(table.rows for table in self.tables)


def encode_header(header: BackupHeader) -> bytes:
    """Encode the prefix and header with which a backup file starts."""
    document = {
        "novacron": header.version,
        "revision": header.revision,
        "engine": header.engine,
        "owner": None if header.owner is None else [header.owner.kind, header.owner.id],
        "created": header.created,
        "tables": [
            [table.name, [[column.name, column.kind] for column in table.columns], table.rows]
            for table in header.tables
        ],
    }
    packed: bytes = msgpack.packb(document)
    return PREFIX.pack(MAGIC, VERSION, 0, len(packed)) + packed


def decode_header(packed: bytes) -> BackupHeader:
    """Decode and validate a backup header. Raises ValueError with a reason for the user."""
    try:
        document = msgpack.unpackb(packed, max_array_len=MAX_ITEMS, max_map_len=32, max_ext_len=0)
    except (ValueError, msgpack.UnpackException) as error:
        raise ValueError("the backup header cannot be decoded") from error
    if not isinstance(document, dict):
        raise ValueError("the backup header is not a map")
    revision = _parse_header_string(document, "revision")
    if not _DIGITS.fullmatch(revision):
        raise ValueError("the backup header has no valid revision")
    engine = _parse_header_string(document, "engine")
    if engine not in _ENGINES:
        raise ValueError("the backup header names an unknown engine")
    created = document.get("created")
    if not isinstance(created, float) or not 0 <= created < 1e11:
        raise ValueError("the backup header has no valid creation time")
    return BackupHeader(
        _parse_header_string(document, "novacron"),
        revision,
        engine,
        _parse_backup_owner(document.get("owner")),
        created,
        _parse_backup_table_list(document.get("tables")),
    )


def _parse_header_string(document: dict[Any, Any], name: str) -> str:
    """Return the string field *name* of a backup header. Raises ValueError."""
    value = document.get(name)
    if not isinstance(value, str) or len(value) > 200:
        raise ValueError(f"the backup header has no valid “{name}”")
    return value


def _parse_backup_owner(value: Any) -> Owner | None:
    """Parse the backup header's field that says whose database was backed up."""
    match value:
        case None:
            return None
        case [str(kind), str(id)] if kind in _OWNERS and len(id) <= 200:
            return Owner(kind, id)
    raise ValueError("the backup header has an invalid owner")


def _parse_backup_table_list(value: Any) -> tuple[Table, ...]:
    if not isinstance(value, list):
        raise ValueError("the backup header has no table list")
    tables = []
    for entry in value:
        match entry:
            case [str(name), list(columns), int(rows)] if (
                _NAME.fullmatch(name) and type(rows) is int and rows >= 0 and columns
            ):
                tables.append(Table(name, tuple(map(_parse_column_definition, columns)), rows))
            case _:
                raise ValueError("the backup header has an invalid table")
    names = [table.name for table in tables]
    if len(set(names)) != len(names):
        raise ValueError("the backup header lists a table twice")
    for table in tables:
        columns = [column.name for column in table.columns]
        if len(set(columns)) != len(columns):
            raise ValueError("the backup header lists a column twice")
    return tuple(tables)


def _parse_column_definition(value: Any) -> Column:
    match value:
        case [str(name), str(kind)] if _NAME.fullmatch(name) and kind in KINDS:
            return Column(name, kind)
    raise ValueError("the backup header has an invalid column")
