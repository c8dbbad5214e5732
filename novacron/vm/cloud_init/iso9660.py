"""A small ISO 9660 image with Joliet names: a few files in one directory. Pure.

Enough for what a guest reads at its first start, and one program less that a host must have.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping

SECTOR = 2048
PRIMARY, JOLIET, END = 16, 17, 18
"""Sectors of the volume descriptors. Four path tables and two directories follow."""
FIRST_TABLE, PRIMARY_DIRECTORY, JOLIET_DIRECTORY, FIRST_FILE = 19, 23, 24, 25
PADDING = 150
"""Empty sectors at the end, as other programs add them: guests that look for labels read further than
a few files reach, and some give up on a disk that is shorter (busybox)."""
NO_DATE = b"0" * 16 + b"\0"
EPOCH = bytes((70, 1, 1, 0, 0, 0, 0))


def iso_image(volume: str, files: Mapping[str, bytes]) -> bytes:
    """*volume* is its label. Names are up to 30 ASCII characters.

    Raises ValueError: there are more files than fit into one sector's directory.
    """
    places: dict[str, tuple[int, int]] = {}
    sector = FIRST_FILE
    for name, data in files.items():
        places[name] = sector, len(data)
        sector += -(-len(data) // SECTOR)
    sector += PADDING
    image = bytearray(sector * SECTOR)

    def put(at: int, data: bytes) -> None:
        image[at * SECTOR : at * SECTOR + len(data)] = data

    put(PRIMARY, _descriptor(volume, sector, joliet=False))
    put(JOLIET, _descriptor(volume, sector, joliet=True))
    put(END, b"\xffCD001\x01")
    for index, directory in enumerate((PRIMARY_DIRECTORY, JOLIET_DIRECTORY)):
        put(FIRST_TABLE + 2 * index, struct.pack("<BBIHBB", 1, 0, directory, 1, 0, 0))
        put(FIRST_TABLE + 2 * index + 1, struct.pack(">BBIHBB", 1, 0, directory, 1, 0, 0))
        put(directory, _directory(directory, places, joliet=index == 1))
    for name, (at, _) in places.items():
        put(at, files[name])
    return bytes(image)


def _both(value: int) -> bytes:
    """A number in both byte orders, as the format wants most of them."""
    return struct.pack("<I", value) + struct.pack(">I", value)


def _both_short(value: int) -> bytes:
    return struct.pack("<H", value) + struct.pack(">H", value)


def _text(value: str, length: int, joliet: bool) -> bytes:
    if joliet:
        return value.ljust(length // 2).encode("utf-16-be").ljust(length, b"\0")
    return value.ljust(length).encode("ascii")


def _descriptor(volume: str, sectors: int, *, joliet: bool) -> bytes:
    directory = JOLIET_DIRECTORY if joliet else PRIMARY_DIRECTORY
    tables = FIRST_TABLE + (2 if joliet else 0)
    return b"".join(
        (
            b"\x02" if joliet else b"\x01",
            b"CD001\x01\0",
            _text("", 32, joliet),  # system
            _text(volume, 32, joliet),
            bytes(8),
            _both(sectors),
            (b"%/E" if joliet else b"").ljust(32, b"\0"),  # Joliet, level 3
            _both_short(1),  # volumes of the set
            _both_short(1),  # number of this one
            _both_short(SECTOR),
            _both(10),  # bytes of a path table
            struct.pack("<II", tables, 0),
            struct.pack(">II", tables + 1, 0),
            _record(b"\0", directory, SECTOR, directory=True),
            _text("", 128 * 4, joliet),  # set, publisher, preparer, application
            _text("", 37 * 3, joliet),  # copyright, abstract, bibliography
            NO_DATE * 4,
            b"\x01",
        )
    )


def _directory(at: int, places: Mapping[str, tuple[int, int]], *, joliet: bool) -> bytes:
    records = [
        _record(b"\0", at, SECTOR, directory=True),
        _record(b"\1", at, SECTOR, directory=True),
    ]
    for name in sorted(places):
        # Linux shows the first form in small letters and without what follows the name, so that it
        # finds the files also where it cannot read the second.
        identifier = name.encode("utf-16-be") if joliet else f"{name.upper()}.;1".encode("ascii")
        records.append(_record(identifier, *places[name]))
    data = b"".join(records)
    if len(data) > SECTOR:
        raise ValueError("there are too many files")
    return data


def _record(identifier: bytes, at: int, size: int, *, directory: bool = False) -> bytes:
    body = b"".join(
        (
            b"\0",
            _both(at),
            _both(size),
            EPOCH,
            b"\x02" if directory else b"\0",
            b"\0\0",
            _both_short(1),
            bytes((len(identifier),)),
            identifier,
        )
    )
    body += b"\0" * ((len(body) + 1) % 2)
    return bytes((len(body) + 1,)) + body
