"""Finds a disk's data or changes by their block status, so that nobody reads its holes."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

from novacron.record import Record
from novacron.units import GIB, MIB
from novacron.vm.storage import nbd
from novacron.vm.storage.driver import PoolDriver
from novacron.vm.storage.images.extents import split
from novacron.vm.storage.nbd import DiskReader

WINDOW_BYTES: Final = 4 * GIB - 4 * MIB
"""What one request asks about: NBD's length has 32 bits."""
LONG_CHANGE_BYTES: Final = 8 * MIB
"""A shorter change is read sooner than it is asked about."""


class DiskView(Protocol):
    """A disk as it was at one instant, whether or not its guest keeps writing."""

    @property
    def size_bytes(self) -> int: ...

    async def bitmaps(self) -> set[str]: ...

    def open_export(
        self, bitmap: str = ""
    ) -> contextlib.AbstractAsyncContextManager[DiskReader]: ...


class _IdleDisk(Record):
    driver: PoolDriver
    name: str
    size_bytes: int

    async def bitmaps(self) -> set[str]:
        return await self.driver.bitmaps(self.name)

    def open_export(self, bitmap: str = "") -> contextlib.AbstractAsyncContextManager[DiskReader]:
        return self.driver.open_export(self.name, bitmap)


async def idle_disk(driver: PoolDriver, name: str) -> DiskView:
    """Return the view of a volume to which nothing writes."""
    await driver.prepare(name)
    return _IdleDisk(driver, name, (await driver.info(name)).size_bytes)


def windows(size_bytes: int) -> Iterator[tuple[int, int]]:
    """Yield the offset and length of each request for a disk's block status."""
    return split(0, size_bytes, WINDOW_BYTES)


class HoleFinder:
    """Tells which changes are holes now.

    A dirty bitmap also marks what the guest discards, which after ``fstrim`` or ``mkfs`` is all
    of the disk's free space.
    """

    def __init__(
        self,
        stack: contextlib.AsyncExitStack,
        open_content: Callable[[], contextlib.AbstractAsyncContextManager[DiskReader]],
    ) -> None:
        """*open_content* gives a reader whose extents show data; most rounds never need it."""
        self._stack = stack
        self._open_content = open_content
        self._content: DiskReader | None = None

    async def mark(self, changes: Iterable[nbd.Extent]) -> list[nbd.Extent]:
        """Return the dirty extents among *changes*, with the flag ``ZERO`` on long ones' holes."""
        found: list[nbd.Extent] = []
        for extent in changes:
            if not extent.flags & nbd.DIRTY:
                continue
            if extent.length < LONG_CHANGE_BYTES:
                found.append(extent)
                continue
            if self._content is None:
                self._content = await self._stack.enter_async_context(self._open_content())
            found += _with_holes(extent, await self._content.extents(extent.offset, extent.length))
        return found


def _with_holes(change: nbd.Extent, content: Iterable[nbd.Extent]) -> Iterator[nbd.Extent]:
    """A reader may leave its holes out, and list its data in any order."""
    done, end = change.offset, change.offset + change.length
    for offset, length, flags in sorted(content):
        start, stop = max(done, offset), min(end, offset + length)
        if flags & nbd.ZERO or start >= stop:
            continue
        if start > done:
            yield nbd.Extent(done, start - done, nbd.DIRTY | nbd.ZERO)
        yield nbd.Extent(start, stop - start, nbd.DIRTY)
        done = stop
    if done < end:
        yield nbd.Extent(done, end - done, nbd.DIRTY | nbd.ZERO)
