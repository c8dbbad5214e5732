"""A minimal, pure ISO 9660 writer with Joliet names: a few small directories, enough for a seed."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from pathlib import PurePosixPath

SECTOR_BYTES = 2048
PRIMARY, JOLIET, END = 16, 17, 18  # volume descriptor sectors; 4 path tables follow
FIRST_TABLE, FIRST_DIRECTORY = 19, 23
"""Each directory has one sector with its primary names, and the next with its Joliet names."""
PADDING_SECTORS = 150  # guests probing for labels read past the files; busybox rejects a short disk
NO_DATE = b"0" * 16 + b"\0"
EPOCH = bytes((70, 1, 1, 0, 0, 0, 0))

_Directories = Mapping[PurePosixPath, int]
"""The sector of each directory, in the order of a path table."""
_Extents = Mapping[PurePosixPath, tuple[int, int]]
"""The first sector and the size of each file."""


def build_iso(volume: str, files: Mapping[str, bytes]) -> bytes:
    """Build an ISO image labelled *volume*. Each part of a path is up to 30 ASCII characters.

    Raises ValueError: a directory does not fit into one sector.
    """
    parents = {PurePosixPath(), *(one for name in files for one in PurePosixPath(name).parents)}
    ordered = sorted(parents, key=lambda path: (len(path.parts), path.parts))
    directories = {path: FIRST_DIRECTORY + 2 * index for index, path in enumerate(ordered)}
    extents: dict[PurePosixPath, tuple[int, int]] = {}
    sector = FIRST_DIRECTORY + 2 * len(directories)
    for name, data in files.items():
        extents[PurePosixPath(name)] = sector, len(data)
        sector += -(-len(data) // SECTOR_BYTES)
    sector += PADDING_SECTORS
    image = bytearray(sector * SECTOR_BYTES)

    def write_at_sector(at: int, data: bytes) -> None:
        image[at * SECTOR_BYTES : at * SECTOR_BYTES + len(data)] = data

    for joliet in (False, True):
        own = {path: at + joliet for path, at in directories.items()}
        tables = [_iso_path_table(own, order, joliet=joliet) for order in "<>"]
        descriptor = _iso_volume_descriptor(volume, sector, len(tables[0]), joliet=joliet)
        write_at_sector(JOLIET if joliet else PRIMARY, descriptor)
        for index, table in enumerate(tables):
            write_at_sector(FIRST_TABLE + 2 * joliet + index, table)
        for path, at in own.items():
            write_at_sector(at, _iso_directory_sector(path, own, extents, joliet=joliet))
    write_at_sector(END, b"\xffCD001\x01")
    for name, data in files.items():
        write_at_sector(extents[PurePosixPath(name)][0], data)
    return bytes(image)


def volume_label(image: bytes) -> str:
    at = PRIMARY * SECTOR_BYTES + 40
    return image[at : at + 32].decode("ascii", "replace").rstrip()


def _both_endian_u32(value: int) -> bytes:
    """Encode *value* in both byte orders, as ISO 9660 requires."""
    return struct.pack("<I", value) + struct.pack(">I", value)


def _encode_both_endian_u16(value: int) -> bytes:
    """Encode a 16-bit integer for ISO 9660: little-endian, then big-endian."""
    return struct.pack("<H", value) + struct.pack(">H", value)


def _pad_iso_text_field(value: str, length: int, joliet: bool) -> bytes:
    if joliet:
        return value.ljust(length // 2).encode("utf-16-be").ljust(length, b"\0")
    return value.ljust(length).encode("ascii")


def _iso_volume_descriptor(volume: str, sectors: int, table_bytes: int, *, joliet: bool) -> bytes:
    directory = FIRST_DIRECTORY + joliet
    tables = FIRST_TABLE + (2 if joliet else 0)
    return b"".join(
        (
            b"\x02" if joliet else b"\x01",
            b"CD001\x01\0",
            _pad_iso_text_field("", 32, joliet),  # system
            _pad_iso_text_field(volume, 32, joliet),
            bytes(8),
            _both_endian_u32(sectors),
            (b"%/E" if joliet else b"").ljust(32, b"\0"),  # Joliet, level 3
            _encode_both_endian_u16(1),  # volumes of the set
            _encode_both_endian_u16(1),  # volume sequence number
            _encode_both_endian_u16(SECTOR_BYTES),
            _both_endian_u32(table_bytes),
            struct.pack("<II", tables, 0),
            struct.pack(">II", tables + 1, 0),
            _iso_directory_record(b"\0", directory, SECTOR_BYTES, directory=True),
            _pad_iso_text_field("", 128 * 4, joliet),  # set, publisher, preparer, application
            _pad_iso_text_field("", 37 * 3, joliet),  # copyright, abstract, bibliography
            NO_DATE * 4,
            b"\x01",
        )
    )


def _iso_identifier(name: str, *, joliet: bool, is_file: bool) -> bytes:
    if joliet:
        return name.encode("utf-16-be")
    # Without Joliet support, Linux still finds these names, in lower case and without suffix.
    suffix = "" if not is_file else ";1" if "." in name else ".;1"
    return f"{name.upper()}{suffix}".encode("ascii")


def _iso_path_table(directories: _Directories, byte_order: str, *, joliet: bool) -> bytes:
    """Linux ignores this table, whereas Windows finds directories through it."""
    numbers = {path: number for number, path in enumerate(directories, 1)}
    table = b""
    for path, at in directories.items():
        name = _iso_identifier(path.name, joliet=joliet, is_file=False) or b"\0"
        table += struct.pack(f"{byte_order}BBIH", len(name), 0, at, numbers[path.parent])
        table += name + b"\0" * (len(name) % 2)
    return table


def _iso_directory_sector(
    path: PurePosixPath, directories: _Directories, extents: _Extents, *, joliet: bool
) -> bytes:
    entries = {b"\0": path, b"\1": path.parent}
    for one in (*directories, *extents):
        if one.parent == path and one != path:
            entries[_iso_identifier(one.name, joliet=joliet, is_file=one in extents)] = one
    # A Joliet name begins with a zero byte, and still comes after the two special entries.
    names = sorted(entries, key=lambda name: (name not in (b"\0", b"\1"), name))
    data = b"".join(
        _iso_directory_record(name, *extents[entries[name]])
        if entries[name] in extents
        else _iso_directory_record(name, directories[entries[name]], SECTOR_BYTES, directory=True)
        for name in names
    )
    if len(data) > SECTOR_BYTES:
        raise ValueError("too many files for one ISO directory sector")
    return data


def _iso_directory_record(
    identifier: bytes, at: int, size: int, *, directory: bool = False
) -> bytes:
    body = b"".join(
        (
            b"\0",
            _both_endian_u32(at),
            _both_endian_u32(size),
            EPOCH,
            b"\x02" if directory else b"\0",
            b"\0\0",
            _encode_both_endian_u16(1),
            bytes((len(identifier),)),
            identifier,
        )
    )
    body += b"\0" * ((len(body) + 1) % 2)
    return bytes((len(body) + 1,)) + body
