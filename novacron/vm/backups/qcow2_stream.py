"""Writes a disk, or its changed blocks, as a qcow2 file from front to back.

qemu-img needs to seek, and so a copy in the pool; a raw stream would make restic hash every hole.
The layout: header, L1 table, refcount table, refcount blocks, then each L2 table with its data.
"""

from __future__ import annotations

import itertools
import re
import struct
import zlib
from collections.abc import Callable, Iterator
from typing import Final, Self

from novacron.record import Record
from novacron.vm.backups.restic import Send
from novacron.vm.storage import disk_ranges, nbd
from novacron.vm.storage.nbd import DiskReader

CLUSTER_BITS: Final = 16
CLUSTER_BYTES: Final = 1 << CLUSTER_BITS
L2_ENTRIES: Final = CLUSTER_BYTES // 8
SPAN_BYTES: Final = L2_ENTRIES * CLUSTER_BYTES
WINDOW_BYTES: Final = disk_ranges.WINDOW_BYTES // SPAN_BYTES * SPAN_BYTES
REFCOUNTS_PER_BLOCK: Final = CLUSTER_BYTES // 2

_ABSENT, _ZEROS, _DATA = b"-", b"0", b"d"
_EMPTY_SPAN: Final = _ABSENT * L2_ENTRIES
_READ: Final = re.compile(_DATA + b"{1,16}")
_PRESENT: Final = re.compile(b"%s+|%s+" % (_DATA, _ZEROS))
_HEADER: Final = struct.Struct(">4sIQIIQIIQQI36xII")
_BACKING_FORMAT: Final = struct.pack(">II8s", 0xE2792ACA, 5, b"qcow2")
_BACKING_NAME_OFFSET: Final = 512
_COPIED, _READS_AS_ZEROS = 1 << 63, 1


class _Span(Record):
    """The part of the disk that one L2 table maps."""

    number: int
    data_clusters: int
    packed_kinds: bytes  # a byte for each cluster, deflated


class Qcow2Stream:
    def __init__(self, disk: DiskReader, disk_bytes: int, backing: str, spans: list[_Span]) -> None:
        self._disk = disk
        self._disk_bytes = disk_bytes
        self._backing = backing.encode()
        self._spans = spans
        self._l1_entries = _divide_up(disk_bytes, SPAN_BYTES)
        self._l1_clusters = _divide_up(self._l1_entries, L2_ENTRIES)
        data_clusters = sum(span.data_clusters for span in spans)
        self._clusters = content = 1 + self._l1_clusters + len(spans) + data_clusters
        # Refcounts count their own clusters too.
        self._blocks = self._table_clusters = 0
        while self._blocks * REFCOUNTS_PER_BLOCK < self._clusters:
            self._blocks = _divide_up(self._clusters, REFCOUNTS_PER_BLOCK)
            self._table_clusters = _divide_up(self._blocks, L2_ENTRIES)
            self._clusters = content + self._blocks + self._table_clusters
        self.data_bytes = data_clusters * CLUSTER_BYTES
        self.file_bytes = self._clusters * CLUSTER_BYTES

    @classmethod
    async def plan(
        cls, disk: DiskReader, disk_bytes: int, changes: DiskReader | None, backing: str
    ) -> Self:
        """Plan a copy of *disk*, or with the bitmap *changes* an overlay of the file *backing*."""
        spans = []
        for start in range(0, disk_bytes, WINDOW_BYTES):
            window = await _classify(disk, changes, start, min(WINDOW_BYTES, disk_bytes - start))
            for number, first in enumerate(range(0, len(window), L2_ENTRIES), start // SPAN_BYTES):
                if (kinds := window[first : first + L2_ENTRIES]) != _EMPTY_SPAN:
                    spans.append(_Span(number, kinds.count(_DATA), zlib.compress(kinds, 1)))
        return cls(disk, disk_bytes, backing, spans)

    async def write(self, send: Send, progress: Callable[[int, int], None]) -> None:
        position = read_bytes = 0
        for part in self._metadata():
            await send(part + bytes(-len(part) % CLUSTER_BYTES))
            position += _divide_up(len(part), CLUSTER_BYTES)
        for span in self._spans:
            kinds = zlib.decompress(span.packed_kinds)
            await send(_l2_table(kinds, position + 1))
            position += 1 + span.data_clusters
            for run in _READ.finditer(kinds):
                offset = span.number * SPAN_BYTES + run.start() * CLUSTER_BYTES
                whole = len(run[0]) * CLUSTER_BYTES
                length = min(whole, self._disk_bytes - offset)
                await send(await self._disk.read(offset, length))
                if length < whole:
                    await send(bytes(whole - length))
                read_bytes += whole
                progress(read_bytes, self.data_bytes)

    def _metadata(self) -> Iterator[bytes]:
        table = 1 + self._l1_clusters
        first_block = table + self._table_clusters
        header = _HEADER.pack(
            *(b"QFI\xfb", 3, _BACKING_NAME_OFFSET if self._backing else 0, len(self._backing)),
            *(CLUSTER_BITS, self._disk_bytes, 0, self._l1_entries, CLUSTER_BYTES),
            *(table * CLUSTER_BYTES, self._table_clusters, 4, _HEADER.size),
        )
        header += _BACKING_FORMAT if self._backing else b""
        yield header.ljust(_BACKING_NAME_OFFSET, b"\0") + self._backing
        l1, position = [0] * self._l1_entries, first_block + self._blocks
        for span in self._spans:
            l1[span.number] = position * CLUSTER_BYTES | _COPIED
            position += 1 + span.data_clusters
        yield _pack_table(l1)
        yield _pack_table([(first_block + one) * CLUSTER_BYTES for one in range(self._blocks)])
        for left in range(self._clusters, 0, -REFCOUNTS_PER_BLOCK):
            yield b"\0\1" * min(left, REFCOUNTS_PER_BLOCK)


async def _classify(
    disk: DiskReader, changes: DiskReader | None, start: int, length: int
) -> bytearray:
    """Return what the file must say about each cluster of the spans in a range, if anything."""

    def clusters(extent: nbd.Extent) -> slice:
        offset = extent.offset - start
        return slice(offset // CLUSTER_BYTES, _divide_up(offset + extent.length, CLUSTER_BYTES))

    wanted = [slice(None)]
    if changes is not None:
        extents = await changes.extents(start, length)
        wanted = [clusters(one) for one in extents if one.flags & nbd.DIRTY]
    extents = await disk.extents(start, length) if wanted else []
    data = [clusters(one) for one in extents if not one.flags & nbd.ZERO]
    if not (data if changes is None else wanted):
        return bytearray()
    count = _divide_up(length, SPAN_BYTES) * L2_ENTRIES
    # In an overlay, zeros must hide the backing file's data.
    content = bytearray((_ABSENT if changes is None else _ZEROS) * count)
    for part in data:
        content[part] = _DATA * (part.stop - part.start)
    kinds = bytearray(_ABSENT * count)
    for part in wanted:
        kinds[part] = content[part]
    return kinds


def _l2_table(kinds: bytes, first_cluster: int) -> bytes:
    offsets = itertools.count(first_cluster * CLUSTER_BYTES | _COPIED, CLUSTER_BYTES)
    table = bytearray(CLUSTER_BYTES)
    for run in _PRESENT.finditer(kinds):
        count = len(run[0])
        is_data = run[0].startswith(_DATA)
        entries = [*itertools.islice(offsets, count)] if is_data else [_READS_AS_ZEROS] * count
        table[8 * run.start() : 8 * run.end()] = _pack_table(entries)
    return bytes(table)


def _pack_table(entries: list[int]) -> bytes:
    return struct.pack(f">{len(entries)}Q", *entries)


def _divide_up(number: int, divisor: int) -> int:
    return -(-number // divisor)
