"""A part's base: a sparse file with each cluster at its own offset, after one for a header.

Tables behind the data turn it into a qcow2 file in place, so that a VM's disk can be an overlay of
a hard link to it. Nothing writes to it while such a link exists. Everything here blocks.
"""

from __future__ import annotations

import contextlib
import errno
import os
import struct
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

import numpy
from numpy.typing import NDArray

from novacron.system.system_calls import punch_hole
from novacron.vm.backups.qcow2_stream import CLUSTER_BITS, L2_ENTRIES, REFCOUNTS_PER_BLOCK
from novacron.vm.site_copies.clusters import CLUSTER_BYTES, ZERO_BLOCK, cluster_count

_HEADER: Final = struct.Struct(">4sIQIIQIIQQI36xII")
_COPIED, _ZEROS = 1 << 63, 1
_QUICKLY_WALKED_CLUSTERS: Final = 1 << 18  # 16 GiB
_MODE: Final = 0o640
_LINKED_MODE: Final = 0o440
"""Under whatever name, QEMU is not given write access to a hard link with this mode."""


def is_linked(path: Path) -> bool:
    try:
        return path.stat().st_nlink > 1
    except FileNotFoundError:
        return False


def can_hold(directory: Path, size_bytes: int) -> bool:
    """Return whether the file system of *directory* allows a base that long; ext4 ends at 16 TiB."""
    with tempfile.TemporaryFile(dir=directory) as file:
        try:
            os.lseek(file.fileno(), (1 + cluster_count(size_bytes)) * CLUSTER_BYTES, os.SEEK_SET)
        except OSError as exc:
            if exc.errno != errno.EINVAL:
                raise
            return False
    return True


def read_cluster(path: Path, cluster: int) -> bytes:
    file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return _read(file, cluster)
    finally:
        os.close(file)


def _read(file: int, cluster: int) -> bytes:
    return os.pread(file, CLUSTER_BYTES, (cluster + 1) * CLUSTER_BYTES).ljust(CLUSTER_BYTES, b"\0")


class BaseFile:
    def __init__(self, path: Path, *, create: bool = False) -> None:
        self._path = path
        self.is_linked = is_linked(path)
        with contextlib.suppress(FileNotFoundError):
            if not self.is_linked and not path.stat().st_mode & 0o200:
                path.chmod(_MODE)
        access = os.O_RDONLY if self.is_linked else os.O_RDWR
        self._file = os.open(path, access | os.O_CLOEXEC | os.O_CREAT * create, _MODE)

    def close(self) -> None:
        os.close(self._file)

    def cluster_count(self) -> int:
        """Return how many whole clusters the file is long enough for."""
        return os.fstat(self._file).st_size // CLUSTER_BYTES - 1

    def read(self, cluster: int) -> bytes:
        return _read(self._file, cluster)

    def write(self, offset: int, data: bytes) -> None:
        if data == ZERO_BLOCK:
            try:
                return punch_hole(self._file, CLUSTER_BYTES + offset, len(data))
            except OSError as exc:
                if exc.errno != errno.EOPNOTSUPP:
                    raise
        return self._put(CLUSTER_BYTES + offset, data)

    def sync(self) -> None:
        os.fsync(self._file)

    def _put(self, position: int, data: bytes) -> None:
        while data:
            written = os.pwrite(self._file, data, position)
            position, data = position + written, data[written:]

    def link(self, target: Path, size_bytes: int, used: Iterable[Sequence[int]]) -> None:
        """Make *target* a qcow2 file with this data.

        *used* has the clusters that it maps: ascending lists, of which no two share an L2 table.
        """
        if not self.is_linked:
            self._write_tables(size_bytes, used)
            os.fchmod(self._file, _LINKED_MODE)
            self.sync()
        os.link(self._path, target)

    def _write_tables(self, size_bytes: int, used: Iterable[Sequence[int]]) -> None:
        count = cluster_count(size_bytes)
        end = first_table = 1 + count
        os.ftruncate(self._file, end * CLUSTER_BYTES)
        l1, taken = numpy.zeros(-(-count // L2_ENTRIES), ">u8"), _TakenClusters()
        for some in used:
            clusters = numpy.array(some, numpy.int64)
            taken.add(clusters + 1)
            for number, places in _by_table(clusters, L2_ENTRIES):
                l2 = numpy.zeros(L2_ENTRIES, ">u8")
                offsets = (number * L2_ENTRIES + places + 1) * CLUSTER_BYTES
                l2[places] = offsets.astype(numpy.uint64) | numpy.uint64(_COPIED)
                self._put(end * CLUSTER_BYTES, l2.tobytes())
                l1[number], end = end * CLUSTER_BYTES | _COPIED, end + 1
        for number in range(self._tables_to_fill(count, taken)):
            if not l1[number]:
                l1[number], end = end * CLUSTER_BYTES | _COPIED, end + 1
            self._fill_table(number, int(l1[number]) ^ _COPIED, taken)
        l1_at, table_at = end, end + cluster_count(l1.nbytes)
        self._put(l1_at * CLUSTER_BYTES, l1.tobytes())
        # Refcounts count their own clusters too, so there is room for a few more blocks.
        table = numpy.zeros(table_at // (REFCOUNTS_PER_BLOCK - 2) + 2, ">u8")
        blocks_at = table_at + cluster_count(table.nbytes)
        end = blocks_at + len(table)
        taken.add(numpy.r_[0, first_table:end])
        table[:] = numpy.arange(blocks_at, end) * CLUSTER_BYTES
        for number, block in taken.refcount_blocks():
            self._put((blocks_at + number) * CLUSTER_BYTES, block)
        self._put(table_at * CLUSTER_BYTES, table.tobytes())
        os.ftruncate(self._file, end * CLUSTER_BYTES)
        header = _HEADER.pack(
            *(b"QFI\xfb", 3, 0, 0, CLUSTER_BITS, size_bytes, 0, len(l1), l1_at * CLUSTER_BYTES),
            *(table_at * CLUSTER_BYTES, blocks_at - table_at, 4, _HEADER.size),
        )
        self._put(0, header)

    def _tables_to_fill(self, count: int, taken: _TakenClusters) -> int:
        """Return how many of the first L2 tables get a cluster for every entry.

        At its first question about the file's holes, which a guest's write can cause, QEMU walks
        the refcounts until it has met a ninth more clusters than the file occupies
        (``qcow2_detect_metadata_preallocation``). For a sparse 8 TiB it would stall for 10 s.
        """
        occupied = cluster_count(os.fstat(self._file).st_blocks * 512) + len(taken)
        tables = occupied * 5 // 4 // L2_ENTRIES + 2
        return tables if count > max(_QUICKLY_WALKED_CLUSTERS, 2 * tables * L2_ENTRIES) else 0

    def _fill_table(self, number: int, position: int, taken: _TakenClusters) -> None:
        """Give each unused entry its cluster, marked to read as zeros whatever that holds."""
        stored = os.pread(self._file, CLUSTER_BYTES, position).ljust(CLUSTER_BYTES, b"\0")
        l2 = numpy.frombuffer(stored, ">u8")
        clusters = numpy.arange(L2_ENTRIES) + number * L2_ENTRIES + 1
        zeros = (clusters * CLUSTER_BYTES).astype(numpy.uint64) | numpy.uint64(_COPIED | _ZEROS)
        self._put(position, numpy.where(l2 != 0, l2, zeros).astype(">u8").tobytes())
        taken.add(clusters)


class _TakenClusters:
    """A bit for each cluster of the file, in the refcount blocks that count any."""

    def __init__(self) -> None:
        self._bits: dict[int, NDArray[numpy.uint8]] = {}

    def __len__(self) -> int:
        """Return the number of refcount blocks."""
        return len(self._bits)

    def add(self, clusters: NDArray[numpy.int64]) -> None:
        for number, places in _by_table(clusters, REFCOUNTS_PER_BLOCK):
            flags = numpy.zeros(REFCOUNTS_PER_BLOCK, bool)
            flags[places] = True
            self._bits[number] = numpy.packbits(flags) | self._bits.get(number, numpy.uint8(0))

    def refcount_blocks(self) -> Iterator[tuple[int, bytes]]:
        for number, bits in self._bits.items():
            yield number, numpy.unpackbits(bits).astype(">u2").tobytes()


def _by_table(
    clusters: NDArray[numpy.int64], entries: int
) -> Iterator[tuple[int, NDArray[numpy.int64]]]:
    """Yield the number of each table that has any of *clusters*, and their places in it."""
    numbers, places = numpy.divmod(clusters, entries)
    for number in sorted(set(numbers.tolist())):
        yield number, places[numbers == number]
