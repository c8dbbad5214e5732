"""Reads and writes file chunks, and verifies the chunks that a transfer resumes from.

All functions but the async one block on the disk: call them in a worker thread.
"""

from __future__ import annotations

import errno
import os
import random
import stat
from array import array
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Final, Self, TypeVar
from zlib import crc32

import trio

from novacron.dwcp.runs import Run

VERIFY_ALL_BYTES: Final = 1 << 30
"""Files up to this size are verified in full on resume, which takes a second or two."""
_SAMPLE_EVERY_CHUNKS: Final = 100
"""Larger files are sampled, which detects a disk that lost synced writes but not a bad sector."""
_CHECK_BATCH_BYTES: Final = 64 << 20
"""Bounds each thread call, so that cancellation is quick."""

T = TypeVar("T")


class Descriptor:
    """Owns a file descriptor, and closes it with :meth:`close` or at the end of a ``with``."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor

    def close(self) -> None:
        """Close the file descriptor. Idempotent."""
        descriptor, self.descriptor = self.descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


def open_regular(path: str | bytes, directory: int | None = None) -> Descriptor:
    """Open a regular file for reading; raise OSError for a symlink or special file."""
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    file = Descriptor(os.open(path, flags, dir_fd=directory))
    if not stat.S_ISREG(os.fstat(file.descriptor).st_mode):
        file.close()
        raise OSError(errno.EINVAL, "not a regular file")
    return file


def take(items: Iterator[T], count: int) -> list[T]:
    """Return the next *count* items, so that a blocking iterator needs one thread call."""
    return list(islice(items, count))


def read_exactly(descriptor: int, area: memoryview, offset: int) -> None:
    """Fill *area* from the file at *offset*; raise EOFError if the file is too short."""
    position = 0
    while position < len(area):
        count = os.preadv(descriptor, [area[position:]], offset + position)
        if not count:
            raise EOFError(f"unexpected end of file at offset {offset + position}")
        position += count


def write_exactly(descriptor: int, data: bytes | memoryview, offset: int) -> None:
    view = memoryview(data)
    while view:
        count = os.pwrite(descriptor, view, offset)
        view, offset = view[count:], offset + count


def data_extents(descriptor: int, begin: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield (begin, end) of each data extent in a range of a sparse file."""
    while begin < end:
        try:
            begin = os.lseek(descriptor, begin, os.SEEK_DATA)
        except OSError as exc:
            if exc.errno == errno.ENXIO:  # a hole up to the end of the file
                return
            raise
        stop = min(end, os.lseek(descriptor, begin, os.SEEK_HOLE))
        if begin < stop:
            yield begin, stop
        begin = max(stop, begin + 1)


def sample_chunks(runs: Iterable[Run], size: int) -> list[Run]:
    """Choose the chunks to verify: all up to 1 GiB, else 1 % plus the last of each run."""
    held = list(runs)
    if size <= VERIFY_ALL_BYTES:
        return held
    picked: list[Run] = []
    for first, count in held:
        last = first + count - 1
        chosen = random.sample(range(first, last), (count - 1) // _SAMPLE_EVERY_CHUNKS)
        picked.extend((index, 1) for index in sorted(chosen))
        picked.append((last, 1))
    return picked


def split_batches(runs: Iterable[Run], chunk_bytes: int) -> Iterator[Run]:
    """Split *runs* of chunks into batches of at most 64 MiB."""
    batch_chunks = max(1, _CHECK_BATCH_BYTES // chunk_bytes)
    for first, count in runs:
        for begin in range(first, first + count, batch_chunks):
            yield begin, min(batch_chunks, first + count - begin)


def wrong_chunks(
    descriptor: int, size: int, chunk_bytes: int, run: Run, leaves: array[int]
) -> list[int]:
    """Return the chunks of *run* that are truncated or whose CRC-32 differs from *leaves*."""
    wrong = []
    buffer = memoryview(bytearray(chunk_bytes))
    for index in range(run[0], run[0] + run[1]):
        area = buffer[: min(chunk_bytes, size - index * chunk_bytes)]
        try:
            read_exactly(descriptor, area, index * chunk_bytes)
        except EOFError:
            wrong.append(index)
            continue
        if crc32(area) != leaves[index]:
            wrong.append(index)
    return wrong


async def find_wrong_chunks(
    descriptor: int,
    size: int,
    chunk_bytes: int,
    runs: Iterable[Run],
    leaves: array[int],
    threads: trio.CapacityLimiter,
) -> list[Run]:
    """Verify *runs* of chunks in worker threads; return those with a wrong checksum."""
    check = partial(wrong_chunks, descriptor, size, chunk_bytes)
    wrong = []
    for run in split_batches(runs, chunk_bytes):
        wrong += await trio.to_thread.run_sync(check, run, leaves, limiter=threads)
    return [(index, 1) for index in wrong]
