"""A minimal, pure ISO 9660 writer with Joliet names: one directory, enough for a cloud-init seed."""

from __future__ import annotations

import struct
from collections.abc import Mapping

SECTOR_BYTES = 2048
PRIMARY, JOLIET, END = 16, 17, 18  # volume descriptor sectors; 4 path tables, 2 directories follow
FIRST_TABLE, PRIMARY_DIRECTORY, JOLIET_DIRECTORY, FIRST_FILE = 19, 23, 24, 25
PADDING_SECTORS = 150  # guests probing for labels read past the files; busybox rejects a short disk
NO_DATE = b"0" * 16 + b"\0"
EPOCH = bytes((70, 1, 1, 0, 0, 0, 0))


def build_iso(volume: str, files: Mapping[str, bytes]) -> bytes:
    """Build an ISO image labelled *volume*. File names are up to 30 ASCII characters.

    Raises ValueError: the directory does not fit into one sector.
    """
    extents: dict[str, tuple[int, int]] = {}
    sector = FIRST_FILE
    for name, data in files.items():
        extents[name] = sector, len(data)
        sector += -(-len(data) // SECTOR_BYTES)
    sector += PADDING_SECTORS
    image = bytearray(sector * SECTOR_BYTES)

    def write_at_sector(at: int, data: bytes) -> None:
        image[at * SECTOR_BYTES : at * SECTOR_BYTES + len(data)] = data

    write_at_sector(PRIMARY, _iso_volume_descriptor(volume, sector, joliet=False))
    write_at_sector(JOLIET, _iso_volume_descriptor(volume, sector, joliet=True))
    write_at_sector(END, b"\xffCD001\x01")
    for index, directory in enumerate((PRIMARY_DIRECTORY, JOLIET_DIRECTORY)):
        write_at_sector(FIRST_TABLE + 2 * index, struct.pack("<BBIHBB", 1, 0, directory, 1, 0, 0))
        write_at_sector(
            FIRST_TABLE + 2 * index + 1, struct.pack(">BBIHBB", 1, 0, directory, 1, 0, 0)
        )
        write_at_sector(directory, _iso_directory_sector(directory, extents, joliet=index == 1))
    for name, (at, _) in extents.items():
        write_at_sector(at, files[name])
    return bytes(image)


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


def _iso_volume_descriptor(volume: str, sectors: int, *, joliet: bool) -> bytes:
    directory = JOLIET_DIRECTORY if joliet else PRIMARY_DIRECTORY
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
            _both_endian_u32(10),  # bytes of a path table
            struct.pack("<II", tables, 0),
            struct.pack(">II", tables + 1, 0),
            _iso_directory_record(b"\0", directory, SECTOR_BYTES, directory=True),
            _pad_iso_text_field("", 128 * 4, joliet),  # set, publisher, preparer, application
            _pad_iso_text_field("", 37 * 3, joliet),  # copyright, abstract, bibliography
            NO_DATE * 4,
            b"\x01",
        )
    )


def _iso_directory_sector(
    at: int, extents: Mapping[str, tuple[int, int]], *, joliet: bool
) -> bytes:
    records = [
        _iso_directory_record(b"\0", at, SECTOR_BYTES, directory=True),
        _iso_directory_record(b"\1", at, SECTOR_BYTES, directory=True),
    ]
    for name in sorted(extents):
        # Without Joliet support, Linux still finds these names, in lower case and without suffix.
        identifier = name.encode("utf-16-be") if joliet else f"{name.upper()}.;1".encode("ascii")
        records.append(_iso_directory_record(identifier, *extents[name]))
    data = b"".join(records)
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
