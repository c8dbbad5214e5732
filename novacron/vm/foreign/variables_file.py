"""The file with a foreign VM's UEFI variables. The command line imports this module. Pure."""

from __future__ import annotations

import base64
import struct
import zlib
from typing import Final

from novacron.units import KIB, MIB

LABEL: Final = "uefi"
"""Names it in ``--disk``."""
MAX_FILE_BYTES: Final = 8 * MIB
"""How much of the file is read. Its storage may have rounded it up to any size."""
MAX_STORE_BYTES: Final = 2 * MIB
MAX_ENCODED_CHARACTERS: Final = 192 * KIB
_VOLUME: Final = struct.Struct("<32xQ4s")  # length, signature
_QCOW2: Final = struct.Struct(">4sIQ4xIQIIQ24xQ")
_ENTRY: Final = struct.Struct(">Q")
_OFFSET_MASK: Final = 0x00FF_FFFF_FFFF_FE00
_COMPRESSED, _ZERO, _DIRTY = 1 << 62, 1, 1
_SECTOR_BYTES: Final = 512


def store_in(content: bytes) -> bytes:
    """Return the firmware volume at the start of a raw or qcow2 file; empty if there is none."""
    try:
        flash = _expanded(content) if content.startswith(b"QFI\xfb") else content
        length, signature = _VOLUME.unpack_from(flash)
    except (struct.error, zlib.error, ValueError):
        return b""
    is_whole = signature == b"_FVH" and length <= min(len(flash), MAX_STORE_BYTES)
    return flash[:length] if is_whole else b""


def _expanded(image: bytes) -> bytes:
    """Read a small qcow2 image. A dry run has it only in memory, where qemu-img cannot."""
    _, version, backing, bits, size, encryption, _, l1_at, features = _QCOW2.unpack_from(image)
    if backing or encryption or not 9 <= bits <= 21 or (version > 2 and features & ~_DIRTY):
        raise ValueError("the image needs more than this file")
    cluster_bytes, clusters = 1 << bits, []
    for number in range(-(-min(size, MAX_STORE_BYTES) // cluster_bytes)):
        table, index = divmod(number, cluster_bytes // _ENTRY.size)
        l2_at = _entry(image, l1_at, table) & _OFFSET_MASK
        entry = _entry(image, l2_at, index) if l2_at else 0
        if entry & _COMPRESSED:
            at = entry & ((1 << (70 - bits)) - 1)
            packed = image[at : at + 2 * cluster_bytes]
            data = zlib.decompressobj(-zlib.MAX_WBITS).decompress(packed, cluster_bytes)
        elif (at := entry & _OFFSET_MASK) and not entry & _ZERO:
            if len(data := image[at : at + cluster_bytes]) < _SECTOR_BYTES:
                raise ValueError("the image is cut short")
        else:
            data = b""
        clusters.append(data.ljust(cluster_bytes, b"\0"))
    return b"".join(clusters)


def _entry(image: bytes, table_at: int, index: int) -> int:
    if (at := table_at + index * _ENTRY.size) >= len(image):
        raise ValueError("the image is cut short")
    return int(_ENTRY.unpack_from(image, at)[0])


def encode(store: bytes) -> str:
    """Return a store for the request of a plan; empty if it is too large for that."""
    text = base64.b64encode(zlib.compress(store)).decode()
    return text if len(text) <= MAX_ENCODED_CHARACTERS else ""


def decode(text: str) -> bytes:
    """Return what :func:`encode` was given; empty if *text* is something else."""
    try:
        return zlib.decompressobj().decompress(base64.b64decode(text), MAX_STORE_BYTES)
    except (zlib.error, ValueError):
        return b""
