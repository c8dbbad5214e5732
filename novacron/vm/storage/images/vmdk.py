"""Checks which files a VMDK refers to, and that they are whole. Everything here blocks."""

from __future__ import annotations

import os
import re
import struct
from collections.abc import Mapping
from pathlib import Path

from novacron.record import Record
from novacron.units import KIB, MIB
from novacron.vm.errors import VmInvalidError
from novacron.vm.storage.images.formats import (
    SECTOR_BYTES,
    delta_disk_error,
    import_error,
    truncated_image_error,
)

MAX_DESCRIPTOR_BYTES = 256 * KIB
MAX_GRAIN_TABLES = MIB // 8  # 4 TiB, twice what a sparse extent can address
_HEADER = struct.Struct("<8xIQQQQI8xQ")
"""Flags, capacity, grain size, descriptor offset and size, entries per table, directory offset."""
_COMPRESSED = 1 << 16
_DIRECTORY_IN_FOOTER = 2**64 - 1
_EXTENT = re.compile(
    r'\w+\s+(\d{1,15})\s+(FLAT|VMFS|SPARSE)\s+"([^"]+)"(?:\s+(\d{1,15}))?\s*(?:#.*)?', re.I
)
_PACK_TOGETHER = "pack the descriptor and its extents into one tar or zip archive, and import that"


class Extent(Record):
    sectors: int
    sparse: bool
    file: str
    offset_sectors: int


def _decode(data: bytes) -> str:
    if data[:2] in (b"\xff\xfe", b"\xfe\xff"):
        return data.decode("utf-16", "replace").rstrip("\0")
    try:
        return data.decode("utf-8-sig").rstrip("\0")
    except UnicodeDecodeError:
        return data.decode("cp1252", "replace").rstrip("\0")  # VMware on Windows


def is_descriptor(head: bytes) -> bool:
    """Return whether a file that starts with *head* is a text descriptor."""
    text = _decode(head[: 4 * KIB]).partition("\0")[0]
    return bool(re.search(r"^[ \t]*(# Disk DescriptorFile|createType *=)", text, re.I | re.M))


def read_extents(path: Path, name: str) -> list[Extent]:
    """Return the extents that a descriptor lists; none for other files. Raises VmInvalidError."""
    with open(path, "rb") as file:
        data = file.read(MAX_DESCRIPTOR_BYTES + 1)
    if not is_descriptor(data):
        return []
    if len(data) > MAX_DESCRIPTOR_BYTES:
        raise _invalid(name, f"the descriptor exceeds {MAX_DESCRIPTOR_BYTES // KIB} KiB")
    text, extents = _decode(data), []
    _reject_parent(text, name)
    for line in map(str.strip, text.splitlines()):
        if not re.match(r"(RW|RDONLY|NOACCESS)\s", line, re.I):
            continue
        if not (found := _EXTENT.fullmatch(line)):
            raise _invalid(name, f"unsupported extent {line[:100]!r}")
        sparse = found[2].upper() == "SPARSE"
        extents.append(
            Extent(int(found[1]), sparse, found[3].removeprefix("./"), int(found[4] or 0))
        )
    if not extents:
        raise _invalid(name, "the descriptor lists no extent")
    if len({extent.file for extent in extents}) < len(extents):
        raise _invalid(name, "the descriptor lists a file twice")
    return extents


def locate(extent: Extent, siblings: Mapping[str, Path], name: str) -> Path:
    """Return an extent's file. Raises VmInvalidError unless it is one of *siblings*."""
    if extent.file not in siblings:
        why = f"the VMDK refers to {extent.file[:200]!r}, which is outside the import"
        raise import_error(name, why, _PACK_TOGETHER)
    return siblings[extent.file]


def write_descriptor(
    path: Path, extents: list[Extent], siblings: Mapping[str, Path], name: str
) -> list[Path]:
    """Write a descriptor that holds no text of the imported one; return its extents' files."""
    lines = ["version=1", "CID=fffffffe", "parentCID=ffffffff", 'createType="monolithicFlat"']
    for extent in extents:
        file = locate(extent, siblings, name)
        location = os.path.relpath(file.resolve(), path.parent.resolve())
        if extent.sparse:
            check_sparse(file, extent.file, alone=False)
            lines.append(f'RW {extent.sectors} SPARSE "./{location}"')
        elif file.stat().st_size < (extent.offset_sectors + extent.sectors) * SECTOR_BYTES:
            raise truncated_image_error(name, f"{extent.file} is shorter than the descriptor says")
        else:
            lines.append(f'RW {extent.sectors} FLAT "./{location}" {extent.offset_sectors}')
    path.write_bytes(os.fsencode("\n".join(["# Disk DescriptorFile", *lines, ""])))
    return [siblings[extent.file] for extent in extents]


def check_sparse(path: Path, name: str, *, alone: bool) -> None:
    """Raise VmInvalidError unless a sparse extent is whole and, if *alone*, a disk by itself."""
    with open(path, "rb") as file:
        size_bytes = os.fstat(file.fileno()).st_size

        def read(sector: int, length: int) -> bytes:
            if sector * SECTOR_BYTES + length > size_bytes:
                raise truncated_image_error(name, "the VMDK's tables point beyond its end")
            return os.pread(file.fileno(), length, sector * SECTOR_BYTES)

        header = read(0, _HEADER.size)
        if header.startswith(b"COWD"):
            raise delta_disk_error(name)
        flags, capacity, grain, text_at, text_sectors, entries, directory = _HEADER.unpack(header)
        if not capacity:  # QEMU would open whatever the embedded descriptor names.
            raise import_error(name, "the VMDK refers to files outside the import", _PACK_TOGETHER)
        if not header.startswith(b"KDMV") or not grain or entries != 512:
            raise _invalid(name, "the header is corrupt")
        text = _decode(read(text_at, min(text_sectors * SECTOR_BYTES, MAX_DESCRIPTOR_BYTES)))
        # QEMU looks for a parent in these sectors, wherever the header puts the descriptor.
        _reject_parent(text + _decode(os.pread(file.fileno(), 10 * KIB, SECTOR_BYTES)), name)
        if alone and "createtype" not in text.lower():
            raise import_error(name, "the file is one extent of a split VMDK", _PACK_TOGETHER)
        if (tables := -(-capacity // (grain * entries))) > MAX_GRAIN_TABLES:
            raise _invalid(name, f"more than {MAX_GRAIN_TABLES} grain tables")
        if directory == _DIRECTORY_IN_FOOTER and flags & _COMPRESSED:
            return  # qemu-img notices that the footer is missing.
        listed = struct.unpack(f"<{tables}I", read(directory, 4 * tables))
        for table, number in {
            table: number for number, table in enumerate(listed) if table
        }.items():
            grains = struct.unpack(f"<{entries}I", read(table, 4 * entries))
            # qemu-img notices a cut compressed grain, but reads others as zeros.
            if (last := max(grains)) > 1 and not flags & _COMPRESSED:
                start = (number * entries + grains.index(last)) * grain
                read(last + max(0, min(grain, capacity - start)), 0)


def _reject_parent(text: str, name: str) -> None:
    if re.search(r'parentFileNameHint(?!="")|parentCID\s*=\s*(?!f{8}|0+\b)\w', text, re.I):
        raise delta_disk_error(name)


def _invalid(name: str, why: str) -> VmInvalidError:
    return import_error(name, f"invalid VMDK: {why}", "export the disk again")
