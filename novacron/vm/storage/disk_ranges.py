"""Finds the ranges in which two disks may differ from NBD's block status, without reading them."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import trio

from novacron.units import GIB, MIB
from novacron.vm.errors import VmCapacityError, VmError, VmUnresponsiveError
from novacron.vm.storage import nbd

WINDOW_BYTES: Final = 4 * GIB - 4 * MIB  # A request's length has 32 bits.

Range = tuple[int, int]  # start and end


async def marked_data(
    marks: nbd.Export, is_marked: Callable[[int], object], disks: Sequence[nbd.Export], offset: int
) -> list[Range]:
    """Return the ranges of the window at *offset* that are marked, and hold data in any of *disks*.

    *is_marked* gets the flags of each extent of *marks*.
    """
    extents = await marks.extents(offset, min(WINDOW_BYTES, marks.size_bytes - offset))
    marked = union((one.offset, one.offset + one.length) for one in extents if is_marked(one.flags))
    if not marked:
        return []
    data: list[Range] = []
    for disk in disks:
        start, end = marked[0][0], min(marked[-1][1], disk.size_bytes)
        extents = await disk.extents(start, end - start)
        data += [
            (one.offset, one.offset + one.length) for one in extents if not one.flags & nbd.ZERO
        ]
    return intersection(marked, union(data))


def union(ranges: Iterable[Range]) -> list[Range]:
    """Return sorted ranges that cover *ranges*, and neither overlap nor touch. Pure."""
    found: list[Range] = []
    for start, end in sorted(ranges):
        if found and start <= found[-1][1]:
            found[-1] = (found[-1][0], max(found[-1][1], end))
        else:
            found.append((start, end))
    return found


def intersection(ours: Sequence[Range], theirs: Sequence[Range]) -> list[Range]:
    """Return what two results of :func:`union` have in common. Pure."""
    found, our_index, their_index = [], 0, 0
    while our_index < len(ours) and their_index < len(theirs):
        (our_start, our_end), (their_start, their_end) = ours[our_index], theirs[their_index]
        if (start := max(our_start, their_start)) < (end := min(our_end, their_end)):
            found.append((start, end))
        our_index += our_end <= their_end
        their_index += their_end <= our_end
    return found


def pieces(ranges: Iterable[Range], most_bytes: int) -> Iterator[tuple[int, int]]:
    """Yield the offset and length of each request that covers *ranges*. Pure."""
    for start, end in ranges:
        for offset in range(start, end, most_bytes):
            yield offset, min(most_bytes, end - offset)


@contextlib.contextmanager
def translate_nbd_errors(what: str) -> Iterator[None]:
    """Turn the failures of NBD requests into errors about the action *what*."""
    try:
        yield
    except trio.TooSlowError:
        raise VmUnresponsiveError(
            f"cannot {what}",
            why="QEMU did not respond to a request for the disk",
            remedy="check the load of this host and of the disk's pool, then try again",
        ) from None
    except (trio.BrokenResourceError, ConnectionError) as exc:
        raise VmUnresponsiveError(f"cannot {what}", why="QEMU closed the NBD connection") from exc
    except VmError as exc:
        if exc.why != os.strerror(errno.ENOSPC):
            raise
        raise VmCapacityError(
            f"cannot {what}", why=exc.why, remedy="free space in the pool and try again"
        ) from exc
