"""Reads and writes RBD images as files, and reads their changes for backups."""

from __future__ import annotations

import errno
import io
from itertools import groupby
from typing import Any

from novacron.units import MIB
from novacron.vm.errors import VmCapacityError, VmError
from novacron.vm.storage import nbd
from novacron.vm.storage.rbd.client import Connection
from novacron.vm.storage.rbd.index import Entry

CHUNK_BYTES = 4 * MIB
REGION_BYTES = 64 * MIB


class RbdFile(io.RawIOBase):
    """Reads an image, or fills an empty one, from front to back. Blocks, except for closing."""

    def __init__(self, connection: Connection, entry: Entry) -> None:
        self._connection = connection
        self._entry = entry
        self._offset = 0
        self._is_dirty = False

    def _call(self, method: str, *arguments: Any, data: bytes = b"") -> Any:
        try:
            return self._connection.call_blocking(method, self._entry.image, *arguments, data=data)
        except VmError as exc:
            number = errno.ENOSPC if isinstance(exc, VmCapacityError) else errno.EIO
            raise OSError(number, exc.why) from exc

    def readinto(self, buffer: Any) -> int:
        data = self._call("read", self._entry.snapshot, self._offset, len(buffer))
        buffer[: len(data)] = data
        self._offset += len(data)
        return len(data)

    def write(self, buffer: Any) -> int:
        if data := bytes(buffer):
            self._call("write", self._offset, data=data)
        self._offset += len(data)
        self._is_dirty = True
        return len(data)

    def tell(self) -> int:
        return self._offset

    def flush(self) -> None:
        """Make the writes durable, and cut the image to their length."""
        if self._is_dirty:
            self._call("resize", self._offset)
            self._is_dirty = False

    def close(self) -> None:
        self._is_dirty = False
        self._connection.close()
        super().close()


class RbdReader:
    """A disk's content. Its extents are those of ``rbd diff --from-snap`` *since*, or its data."""

    def __init__(self, connection: Connection, entry: Entry, since: str) -> None:
        self._connection = connection
        self._volume = entry.image, entry.snapshot
        self._since = since
        self._regions: frozenset[int] | None = None

    async def read(self, offset: int, length: int) -> memoryview:
        return memoryview(await self._connection.call("read", *self._volume, offset, length))

    async def _filled_regions(self) -> frozenset[int]:
        """Return the regions with objects, now or at *since*. All others were and are zeros."""
        if self._regions is None:
            image, snapshot = self._volume
            found: set[int] = set()
            for one in [snapshot, self._since] if self._since else [snapshot]:
                found.update(await self._connection.call("regions", image, one, REGION_BYTES))
            self._regions = frozenset(found)
        return self._regions

    async def extents(self, offset: int, length: int) -> list[nbd.Extent]:
        # An exact diff asks the OSDs about each object of its range, even if there is none.
        filled, end, found = await self._filled_regions(), offset + length, []
        regions = range(offset // REGION_BYTES, -(-end // REGION_BYTES))
        for is_filled, members in groupby(regions, filled.__contains__):
            if is_filled:
                run = list(members)
                start = max(offset, run[0] * REGION_BYTES)
                size = min(end, (run[-1] + 1) * REGION_BYTES) - start
                found += await self._connection.call(
                    "diff", *self._volume, self._since, start, size
                )
        flags = nbd.DIRTY if self._since else 0
        return [nbd.Extent(at, size, flags) for at, size, exists in found if exists or self._since]
