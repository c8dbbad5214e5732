"""Reads qcow2 headers and tables, without qemu-img's process and chain per file. Blocking."""

from __future__ import annotations

import errno
import fcntl
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import VmInvalidError
from novacron.vm.storage import direct_io

LINKED_SUFFIX = ".linked.qcow2"
"""Of a backing file that is a hard link into a site's copy: others read it, and nobody writes."""

FEW_TABLES = 16
"""A job that creates no more tables than these holds up the guest only briefly."""

_HEADER = struct.Struct(">4sIQIIQIIQ24xQ")
_BACKING_FIELDS = struct.Struct(">QI")
_BACKING_FIELDS_OFFSET = 8
_REFCOUNT_FIELDS = struct.Struct(">48xQI36xI")  # the table's offset and clusters, and the order
_MAX_REFCOUNT_TABLE_BYTES = 8 * MIB
_EXTENSION = struct.Struct(">II")
_BACKING_FORMAT_EXTENSION = 0xE2792ACA
_BITMAPS_EXTENSION = 0x23852875
_BITMAP_DIRECTORY = struct.Struct(">I4xQQ")  # entries, bytes and offset
_BITMAP_ENTRY = struct.Struct(">12xI2xHI")  # flags, and the lengths of the name and of extra data
_BITMAP_AUTO = 2
_MAX_DIRECTORY_BYTES = 64 * MIB
_DATA_FILE, _EXTENDED_L2 = 4, 16
_OFFSET_MASK = 0x00FF_FFFF_FFFF_FE00
_COMPRESSED, _ZERO = 1 << 62, 1
_MAX_NAME_BYTES = 1023
_MAX_L1_BYTES = 32 * MIB
_SAMPLED_TABLE_BYTES = 2 * MIB
_SAMPLED_PIECES, _PIECE_BYTES = 64, 16 * 1024
LOCK_REQUEST = struct.Struct("hhqqi4x")
QEMU_LOCK_BYTES = (100, 200)  # start and length of the range that QEMU locks in its open files
QEMU_WRITE_BYTE = (101, 1)  # within that range; locked while QEMU may write to the file


class Qcow2Header(Record):
    size_bytes: int
    backing: str  # as this file names it; empty if it has none
    backing_format: str
    backing_offset: int
    cluster_bytes: int
    l1_offset: int
    l1_entries: int
    features: int

    @property
    def has_external_data_file(self) -> bool:
        return bool(self.features & _DATA_FILE)


def read_header(path: Path) -> Qcow2Header:
    """Read a qcow2 file's header. Raises OSError, or VmInvalidError if it is corrupt."""
    with open(path, "rb") as file:
        return parse_header(file, path)


def parse_header(file: BinaryIO, path: Path) -> Qcow2Header:
    head = direct_io.read(file.fileno(), 4096, 0).ljust(4096, b"\0")
    magic, version, offset, length, bits, size, _, l1_entries, l1_offset, features = (
        _HEADER.unpack_from(head)
    )
    if (
        magic != b"QFI\xfb"
        or version not in (2, 3)  # Version 1 has the same magic, but another layout.
        or not 9 <= bits <= 21
        or (offset and (offset > 1 << bits or length > _MAX_NAME_BYTES))
        or l1_entries * 8 > _MAX_L1_BYTES
    ):
        raise VmInvalidError(
            f"cannot read the disk file {path}",
            why="the qcow2 header is corrupt",
            remedy="restore the file from a backup; `novacron pool check` names the VM",
        )
    backing = os.fsdecode(direct_io.read(file.fileno(), length, offset)) if offset else ""
    format, at = "", int.from_bytes(head[100:104]) if version >= 3 else 72
    while backing and at + _EXTENSION.size <= min(offset, len(head)):
        kind, count = _EXTENSION.unpack_from(head, at)
        at += _EXTENSION.size
        if kind == _BACKING_FORMAT_EXTENSION:
            format = head[at : at + count].decode(errors="replace")  # QEMU takes the last, too.
        if kind == 0:
            break
        at += -(-count // 8) * 8
    features = features if version >= 3 else 0
    return Qcow2Header(size, backing, format, offset, 1 << bits, l1_offset, l1_entries, features)


def used_bytes(path: Path) -> int:
    """Return the space that a qcow2 file takes; on a block device, up to its last cluster in use."""
    with open(path, "rb") as file:
        return _used_bytes(file, path)


def _used_bytes(file: BinaryIO, path: Path) -> int:
    if direct_io.is_device(file.fileno()):
        return _stored_bytes(file, path)
    return os.fstat(file.fileno()).st_blocks * 512


def _stored_bytes(file: BinaryIO, path: Path) -> int:
    """Return the length of a qcow2 file. A device is longer, so there the refcounts tell."""
    if not direct_io.is_device(descriptor := file.fileno()):
        return os.fstat(descriptor).st_size
    cluster = parse_header(file, path).cluster_bytes
    device_bytes = os.lseek(descriptor, 0, os.SEEK_END)
    head = direct_io.read(descriptor, _REFCOUNT_FIELDS.size, 0)
    offset, clusters, order = _REFCOUNT_FIELDS.unpack(head)
    bits = 1 << min(order, 6) if int.from_bytes(head[4:8]) >= 3 else 16
    per_block = cluster * 8 // bits
    table_bytes = min(clusters * cluster, _MAX_REFCOUNT_TABLE_BYTES)
    entries = min(table_bytes // 8, -(-device_bytes // (per_block * cluster)))
    for number, block in reversed([*enumerate(_read_qcow2_table(file, offset, entries))]):
        place = block & _OFFSET_MASK
        if place and (counts := direct_io.read(descriptor, cluster, place).rstrip(b"\0")):
            end = number * per_block + -(-len(counts) * 8 // bits)
            return min(end * cluster, device_bytes)
    return cluster


def stored_bitmaps(path: Path) -> dict[str, bool]:
    """Return a qcow2 file's dirty bitmaps, and whether each is enabled and not marked as in use.

    ``qemu-img info`` would load them all, 16 MiB each for 8 TiB. Raises as :func:`read_header`.
    """
    with open(path, "rb") as file:
        head = direct_io.read(file.fileno(), 4096, 0)
        # Bit 0 of the autoclear features: a program that does not know bitmaps clears it.
        if int.from_bytes(head[4:8]) < 3 or not int.from_bytes(head[88:96]) & 1:
            return {}
        try:
            return dict(_bitmap_entries(file, parse_header(file, path).cluster_bytes))
        except (struct.error, ValueError, OverflowError):
            raise VmInvalidError(
                f"cannot read the disk file {path}",
                why="the qcow2 bitmap directory is corrupt",
                remedy="restore the file from a backup; `novacron pool check` names the VM",
            ) from None


def _bitmap_entries(file: BinaryIO, cluster_bytes: int) -> Iterator[tuple[str, bool]]:
    head = direct_io.read(file.fileno(), cluster_bytes, 0)
    at = int.from_bytes(head[100:104])
    while (extension := _EXTENSION.unpack_from(head, at))[0] != _BITMAPS_EXTENSION:
        if extension[0] == 0:
            return
        at += _EXTENSION.size + -(-extension[1] // 8) * 8
    count, size_bytes, offset = _BITMAP_DIRECTORY.unpack_from(head, at + _EXTENSION.size)
    directory, at = direct_io.read(file.fileno(), min(size_bytes, _MAX_DIRECTORY_BYTES), offset), 0
    for _ in range(count):
        flags, name_bytes, extra_bytes = _BITMAP_ENTRY.unpack_from(directory, at)
        at += _BITMAP_ENTRY.size + extra_bytes
        (name,) = struct.unpack_from(f"{name_bytes}s", directory, at)
        yield name.decode(errors="replace"), flags == _BITMAP_AUTO
        at = -(-(at + name_bytes) // 8) * 8


def strip_backing_prefix(path: Path, prefix: str) -> bool:
    """Strip *prefix* from the backing file name in one crash-safe write; False if QEMU has it open."""
    with open(path, "r+b") as file:
        if _is_locked_by_qemu(file, fcntl.F_OFD_SETLK):
            return False
        header = parse_header(file, path)
        if header.backing.startswith(prefix):
            skipped = len(os.fsencode(prefix))
            length = len(os.fsencode(header.backing)) - skipped
            fields = _BACKING_FIELDS.pack(header.backing_offset + skipped, length)
            os.pwrite(file.fileno(), fields, _BACKING_FIELDS_OFFSET)
            os.fdatasync(file.fileno())
    return True


def is_in_use(path: Path) -> bool:
    """Return whether a QEMU process, on any host that shares locks, has the file open.

    If a dead NFS client has a delegation of the file, this blocks until its lease ends.
    """
    if path.name.endswith(LINKED_SUFFIX):
        return False  # The lock may be another VM's; this VM's shows on the overlay.
    try:
        # Only a writer recalls a read delegation, under which a host keeps its locks to itself.
        with open(path, "r+b" if os.access(path, os.W_OK) else "rb") as file:
            return _is_locked_by_qemu(file, fcntl.F_OFD_GETLK)
    except FileNotFoundError:
        return False


def has_writer(path: Path) -> bool:
    """Return whether a QEMU has the file open for writing, which bars every other QEMU."""
    with open(path, "rb") as file:
        return _is_locked_by_qemu(file, fcntl.F_OFD_GETLK, QEMU_WRITE_BYTE)


def _is_locked_by_qemu(
    file: BinaryIO, command: int, locked: tuple[int, int] = QEMU_LOCK_BYTES
) -> bool:
    request = LOCK_REQUEST.pack(fcntl.F_WRLCK, os.SEEK_SET, *locked, 0)
    try:
        found = fcntl.fcntl(file, command, request)
    except OSError as exc:
        # Any other error: the file system has no locks, and QEMU holds none either.
        return exc.errno in (errno.EAGAIN, errno.EACCES)
    return command == fcntl.F_OFD_GETLK and LOCK_REQUEST.unpack(found)[0] != fcntl.F_UNLCK


def growth_bytes(source: Path, target: Path, *, overwrite: bool) -> int:
    """Return how much qcow2 *target* grows by a stream from *source*, or a commit (*overwrite*)."""
    with open(source, "rb") as source_file, open(target, "rb") as target_file:
        ours, theirs = (
            parse_header(source_file, source),
            parse_header(target_file, target),
        )
        cluster = ours.cluster_bytes
        if cluster != theirs.cluster_bytes or (ours.features | theirs.features) & _EXTENDED_L2:
            return _stored_bytes(source_file, source)
        target_tables = _read_qcow2_table(target_file, theirs.l1_offset, theirs.l1_entries)
        clusters = 0
        for index, entry in enumerate(
            _read_qcow2_table(source_file, ours.l1_offset, ours.l1_entries)
        ):
            if not (offset := entry & _OFFSET_MASK):
                continue
            other = target_tables[index] & _OFFSET_MASK if index < len(target_tables) else 0
            clusters += not other
            new = _read_qcow2_table(source_file, offset, cluster // 8)
            old = _read_qcow2_table(target_file, other, cluster // 8) if other else (0,) * len(new)
            clusters += sum(
                _cluster_has_data(one)
                and not (_is_cluster_writable_in_place(there) if overwrite else there)
                for one, there in zip(new, old, strict=True)
            )
        return clusters * cluster


def locate_tables(path: Path) -> dict[int, int]:
    """Map the offset in the disk at which each table's range begins to the table's place."""
    with open(path, "rb") as file:
        header = parse_header(file, path)
        entries = _read_qcow2_table(file, header.l1_offset, header.l1_entries)
    mapped_bytes = header.cluster_bytes**2 // _entry_bytes(header)
    return {
        index * mapped_bytes: entry & _OFFSET_MASK
        for index, entry in enumerate(entries)
        if entry & _OFFSET_MASK
    }


def changes_nothing(overlay: Path, backing: Path) -> bool:
    """Return whether a plain *overlay* has no tables, and the size of its *backing* file."""
    header = read_header(overlay)
    return (
        not header.features
        and header.size_bytes == read_header(backing).size_bytes
        and not locate_tables(overlay)
    )


def tables_with_data(path: Path) -> list[int]:
    """Return those offsets of :func:`locate_tables` whose table refers to stored data."""
    with open(path, "rb") as file:
        header = parse_header(file, path)
        step = _entry_bytes(header)
        # The first byte of such an entry has the flag "copied" or "compressed".
        return [
            offset
            for offset, place in locate_tables(path).items()
            if direct_io.read(file.fileno(), header.cluster_bytes, place)[::step].strip(b"\0")
        ]


def _entry_bytes(header: Qcow2Header) -> int:
    return 16 if header.features & _EXTENDED_L2 else 8


class Qcow2Sample(Record):
    data_bytes: int
    zero_bytes: int
    """In clusters that are marked as zero."""
    mapped_bytes: int
    """How much of the disk has L2 tables."""
    pieces: list[bytes]
    """Taken evenly from the data."""


def sample(path: Path) -> Qcow2Sample:
    """Estimate a qcow2 file's content from some of its tables. QEMU may be writing to it."""
    with open(path, "rb") as file:
        header = parse_header(file, path)
        cluster = header.cluster_bytes
        used_bytes = _used_bytes(file, path)
        if header.features & (_EXTENDED_L2 | _DATA_FILE):
            return Qcow2Sample(used_bytes, 0, 0, [])
        entries = _read_qcow2_table(file, header.l1_offset, header.l1_entries)
        tables = [entry for entry in entries if entry & _OFFSET_MASK]
        chosen = _evenly(tables, _SAMPLED_TABLE_BYTES // cluster)
        stored: list[int] = []
        zeroes = compressed = 0
        for table in chosen:
            for entry in filter(None, _read_qcow2_table(file, table, cluster // 8)):
                if entry & _COMPRESSED:
                    compressed += 1
                elif entry & _ZERO:
                    zeroes += 1
                else:
                    stored.append(entry & _OFFSET_MASK)
        pieces = [
            direct_io.read(file.fileno(), min(cluster, _PIECE_BYTES), offset)
            for offset in _evenly(stored, _SAMPLED_PIECES)
        ]
    scale = cluster * len(tables) / max(1, len(chosen))
    # The file's size also has data that the sample missed, or whose tables QEMU has yet to write.
    data_bytes = max(used_bytes - len(tables) * cluster, round(compressed * scale))
    mapped_bytes = min(header.size_bytes, len(tables) * cluster * cluster // 8)
    return Qcow2Sample(data_bytes, round(zeroes * scale), mapped_bytes, pieces)


def _evenly(items: list[int], most: int) -> list[int]:
    count = min(most, len(items))
    return [items[number * len(items) // count] for number in range(count)]


def _read_qcow2_table(file: BinaryIO, offset: int, entries: int) -> tuple[int, ...]:
    data = direct_io.read(file.fileno(), entries * 8, offset & _OFFSET_MASK).ljust(
        entries * 8, b"\0"
    )
    return struct.unpack(f">{entries}Q", data)


def _cluster_has_data(entry: int) -> bool:
    """Return whether a qcow2 L2 entry refers to stored data, not a hole or zeros."""
    return bool(entry & _COMPRESSED or (entry & _OFFSET_MASK and not entry & _ZERO))


def _is_cluster_writable_in_place(entry: int) -> bool:
    return bool(entry & _OFFSET_MASK and not entry & _COMPRESSED)
