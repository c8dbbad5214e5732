"""Copies the data of a disk at a source, across a link that the guest's own reads share.

Several requests are under way at once, so that the link's round trips do not limit the rate. A read
of the guest queues behind them, so they are few and small while the guest waits for its disks.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from pathlib import Path
from typing import Final

import trio

from novacron.pacing import stalls
from novacron.record import Record
from novacron.units import KIB, MIB
from novacron.vm.live import source_scan
from novacron.vm.live.sparse_copy import SparseCopy, check_copied
from novacron.vm.spec import Disk, SourceExport
from novacron.vm.storage import backup_chains, disk_ranges, nbd
from novacron.vm.storage.disk_ranges import Range
from novacron.vm.storage.table_cache import CLUSTER_BYTES

log = logging.getLogger("novacron.vm")

CHECKPOINT_SECONDS = 30.0
"""A killed node or QEMU repeats at most so much of the copy."""
DETAIL_BYTES: Final = 16 * MIB
"""QEMU asks the source about each extent in turn, so a fragmented range is mapped in such steps."""
BURST_SECONDS: Final = 0.25  # of the rate limit, which makes up for the pause between two slices
LIMITED_REQUESTS_PER_SECOND: Final = 8
MIN_SCAN_WAIT_SECONDS: Final = 0.25


class Pace(Record):
    request_bytes: int
    """QEMU stores no data for a request that reads only zeros, and all of any other."""
    requests: int


FULL_PACE: Final = Pace(512 * KIB, 12)
FULL_PACE_SLICES: Final = 2
YIELDING_PACE: Final = Pace(256 * KIB, 2)
BOOT_PACE: Final = Pace(256 * KIB, 1)


class RemoteCopy(SparseCopy):
    """The caller sets :attr:`pace`, and records :attr:`durable`."""

    def __init__(self, directory: Path, disk: Disk, export: SourceExport) -> None:
        super().__init__(directory, disk)
        self._export = directory / backup_chains.import_socket(disk)
        self._has_warned = False
        self.pace = FULL_PACE
        self._limit_bytes_per_second = 0
        self.durable = export
        """How far the disk's file has been copied and flushed."""
        self._next_request_at = -math.inf
        self._begin_pass()

    def set_limit(self, bytes_per_second: int) -> None:
        """Limit the rate of the copy; 0 for no limit."""
        if bytes_per_second != self._limit_bytes_per_second:
            self._limit_bytes_per_second, self._next_request_at = bytes_per_second, -math.inf

    @property
    def reached(self) -> SourceExport:
        """How far the present QEMU has come."""
        counts = {"position_bytes": self.position_bytes, "copied_bytes": self._copied_bytes}
        return self.durable.model_copy(update=counts)

    def _slice_seconds(self) -> float:
        """The link idles between two slices, so they are longer while the guest reads little."""
        is_unhindered = self.pace == FULL_PACE and not self._limit_bytes_per_second
        return super()._slice_seconds() * (FULL_PACE_SLICES if is_unhindered else 1)

    def _begin_pass(self) -> None:
        self.position_bytes = self._mapped_bytes = self.durable.position_bytes
        self._copied_bytes = self.durable.copied_bytes
        self._data: deque[Range] = deque()
        """What is left to copy before ``_mapped_bytes``."""
        self._checkpoint_at = trio.current_time() + CHECKPOINT_SECONDS

    async def _copy_until(self, until: float, source: nbd.Export, target: nbd.Export) -> bool:
        size_bytes = min(source.size_bytes, self.disk.size_bytes)
        try:
            copied = await self._request_data(until, source, target, size_bytes)
            for offset, length in disk_ranges.pieces(copied, nbd.MAX_RANGE_BYTES):
                await check_copied(target, offset, length)
        except BaseException:
            self._data.clear()
            self._mapped_bytes = self.position_bytes
            raise
        self.position_bytes = self._data[0][0] if self._data else self._mapped_bytes
        self._copied_bytes += sum(end - start for start, end in copied)
        if trio.current_time() >= self._checkpoint_at:
            await target.flush()
            self.durable = self.reached
            self._checkpoint_at = trio.current_time() + CHECKPOINT_SECONDS
        return self.position_bytes >= size_bytes

    async def _request_data(
        self, until: float, source: nbd.Export, target: nbd.Export, size_bytes: int
    ) -> list[Range]:
        """Have QEMU copy data until the time *until*, and return the ranges."""
        requested: list[Range] = []
        under_way = 0
        while self._data or self._mapped_bytes < size_bytes:
            if not self._data:
                await self._map_next(until, source, size_bytes)
            elif under_way >= self.pace.requests:
                await target.wait_copied()
                under_way -= 1
            elif self._next_request_at > trio.current_time():
                await trio.sleep_until(min(until, self._next_request_at))
            else:
                requested.append(piece := self._take_piece())
                await target.begin_copy_on_read(piece[0], piece[1] - piece[0])
                under_way += 1
            if trio.current_time() >= until:
                break
        for _ in range(under_way):
            await target.wait_copied()
        return disk_ranges.union(requested)

    def _take_piece(self) -> Range:
        """Remove the next request's range from what is left, and charge it to the rate limit."""
        length, limit = self.pace.request_bytes, self._limit_bytes_per_second
        if limit:
            clusters = limit // LIMITED_REQUESTS_PER_SECOND // CLUSTER_BYTES
            length = min(length, max(1, clusters) * CLUSTER_BYTES)
        start, end = self._data.popleft()
        if start + length < end:
            self._data.appendleft((start + length, end))
            end = start + length
        if limit:
            earliest = max(self._next_request_at, trio.current_time() - BURST_SECONDS)
            self._next_request_at = earliest + (end - start) / limit
        return start, end

    async def _map_next(self, until: float, source: nbd.Export, size_bytes: int) -> None:
        """Find out where the data of the next part of the disk is, in whole clusters."""
        start, left_bytes = self._mapped_bytes, size_bytes - self._mapped_bytes
        extents = [await source.first_extent(start, min(disk_ranges.WINDOW_BYTES, left_bytes))]
        is_short = extents[0].length < min(DETAIL_BYTES, left_bytes)
        if (is_short or not extents[0].flags & nbd.ZERO) and await self._scan(until, size_bytes):
            return
        if is_short:
            extents = await source.extents(start, min(DETAIL_BYTES, left_bytes))
        end = extents[-1].offset + extents[-1].length
        # The rest of a cluster may hold data, so the next part begins with that cluster.
        self._mapped_bytes = end = end if end == size_bytes else end - end % CLUSTER_BYTES
        clusters = disk_ranges.union(
            (one.offset - one.offset % CLUSTER_BYTES, _cluster_end(one.offset + one.length))
            for one in extents
            if not one.flags & nbd.ZERO
        )
        self._data.extend(disk_ranges.intersection(clusters, [(start, end)]))

    async def _scan(self, until: float, size_bytes: int) -> bool:
        """Take the next part's data from the source's scan; return False if the disk has none.

        The scan may outlast this slice, and the next one then asks again.
        """
        start = self._mapped_bytes
        with stalls.move_on_after(max(until - trio.current_time(), MIN_SCAN_WAIT_SECONDS)):
            if (window := await source_scan.window_at(self._export, start)) is None:
                return False
            if window.problem and not self._has_warned:
                self._has_warned = True
                log.warning(
                    "the source cannot scan disk %s for zeros, so they cross the link: %s",
                    self.disk.name,
                    window.problem,
                )
            self._mapped_bytes = end = min(window.end, size_bytes)
            self._data.extend(disk_ranges.intersection(window.data, [(start, end)]))
        return True


def _cluster_end(offset: int) -> int:
    return offset + -offset % CLUSTER_BYTES
