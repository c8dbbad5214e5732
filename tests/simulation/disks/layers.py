"""The content of one disk file, and how it is stored.

The header, the tables and the list of bitmaps are qcow2's, because the product reads those itself.
The data is a marshalled dictionary, so that a file has a few pages and one call reads it.
"""

from __future__ import annotations

import errno
import marshal
import os
import posix
import struct
from dataclasses import dataclass, field

BLOCK_BYTES = 1 << 16
PAGE_BYTES = 4096

_HEADER = struct.Struct(">4sIQIIQIIQQIIQQQQII")
_BACKING_AT, _L1_AT, _BITMAPS_AT, _DATA_AT = 256, 1536, 2048, 2 * PAGE_BYTES
_TABLE_ENTRIES = BLOCK_BYTES // 8
_ZEROS = bytes(BLOCK_BYTES)
_COPIED = 1 << 63
_SIGNATURE = b"simulated disk\0\0"


class BlockError(Exception):
    """What QEMU or one of its tools says when it fails."""

    def __init__(self, text, number=errno.EINVAL):
        super().__init__(text)
        self.errno = number

    @classmethod
    def of(cls, number):
        return cls(os.strerror(number), number)


@dataclass
class Bitmap:
    blocks: set[int] = field(default_factory=set)
    is_recording: bool = True
    is_persistent: bool = True
    is_inconsistent: bool = False
    """In a file: a writer has it open, or was killed."""

    def copy(self, **changes):
        return Bitmap(**vars(self) | {"blocks": set(self.blocks)} | changes)


@dataclass
class Layer:
    size_bytes: int
    backing: str = ""
    backing_format: str = ""
    blocks: dict[int, bytes] = field(default_factory=dict)
    """By number, without their trailing zeros."""
    bitmaps: dict[str, Bitmap] = field(default_factory=dict)
    round: int = 0
    """The number of the last replication round that the file has received."""


def trimmed(block):
    """Return a block without its trailing zeros. ``rstrip`` alone would take most of a run's time."""
    if _ZEROS.startswith(block[64:]):
        block = block[:64]
    return bytes(block).rstrip(b"\0")


def load(descriptor, format):
    return decode(os.pread(descriptor, posix.fstat(descriptor).st_size, 0), format)


def decode(data, format):
    if format == "raw":
        found = (data[at : at + BLOCK_BYTES] for at in range(0, len(data), BLOCK_BYTES))
        blocks = {number: trimmed(one) for number, one in enumerate(found)}
        return Layer(len(data), blocks={number: one for number, one in blocks.items() if one})
    if not data.startswith(_SIGNATURE, _DATA_AT):
        raise BlockError("Image is not in qcow2 format")
    *fields, bitmaps, round = marshal.loads(memoryview(data)[_DATA_AT + len(_SIGNATURE) :])
    stored = {name: Bitmap(set(blocks), *flags) for name, (blocks, *flags) in bitmaps.items()}
    return Layer(*fields, stored, round)


def store(descriptor, format, layer):
    data = _raw(layer) if format == "raw" else _qcow2(layer)
    os.pwrite(descriptor, data, 0)
    os.ftruncate(descriptor, len(data))


def _raw(layer):
    data = bytearray(layer.size_bytes)
    for number, block in layer.blocks.items():
        data[number * BLOCK_BYTES : number * BLOCK_BYTES + len(block)] = block
    return data


def _qcow2(layer):
    bitmaps = {
        name: (sorted(one.blocks), one.is_recording, True, one.is_inconsistent)
        for name, one in layer.bitmaps.items()
    }
    fields = layer.size_bytes, layer.backing, layer.backing_format, layer.blocks
    # Version 2 shares no objects, so equal content has equal bytes.
    content = _SIGNATURE + marshal.dumps((*fields, bitmaps, layer.round), 2)
    # A page for each block, because a merge chooses its direction by the files' sizes.
    pages = max(-(-len(content) // PAGE_BYTES), len(layer.blocks))
    table_at = _DATA_AT + pages * PAGE_BYTES
    table = [0] * min(max(layer.blocks, default=-1) + 1, _TABLE_ENTRIES)
    for number, block in layer.blocks.items():
        table[number % _TABLE_ENTRIES] = _COPIED | _DATA_AT if block else 1
    data = bytearray(table_at) + struct.pack(f">{len(table)}Q", *table)
    parts = {
        0: _header(layer),
        _BACKING_AT: layer.backing.encode(),
        _L1_AT: (_COPIED | table_at if table else 0).to_bytes(8),
        _BITMAPS_AT: _bitmap_directory(layer),
        _DATA_AT: content,
    }
    for at, part in parts.items():
        data[at : at + len(part)] = part
    return data


def _header(layer):
    backing = (_BACKING_AT if layer.backing else 0), len(layer.backing.encode())
    sizes, tables = (16, layer.size_bytes), (0, 1, _L1_AT, 0, 0, 0, 0)
    header = _HEADER.pack(b"QFI\xfb", 3, *backing, *sizes, *tables, 0, 0, 1, 4, _HEADER.size)
    directory = len(layer.bitmaps), len(_bitmap_directory(layer)), _BITMAPS_AT
    extensions = {
        0xE2792ACA: layer.backing_format.encode(),
        0x23852875: struct.pack(">I4xQQ", *directory),
    }
    return header + b"".join(
        _aligned(struct.pack(">II", kind, len(data)) + data) for kind, data in extensions.items()
    )


def _bitmap_directory(layer):
    return b"".join(
        _aligned(
            struct.pack(">12xI2xHI", 2 * one.is_recording + one.is_inconsistent, len(name), 0)
            + name.encode()
        )
        for name, one in layer.bitmaps.items()
    )


def _aligned(data):
    return data + bytes(-len(data) % 8)
