"""The block stream of one replication round, which synchronises a replica's disks with the VM's.

If QEMU tracked the writes since the last round, only those are sent. Otherwise both sides compare
digests, so the result never depends on the replica's earlier contents. Python chooses the ranges,
and C moves their data.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, TypeVar

import trio

from novacron.dwcp import disk_data
from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.errors import NovaCronError
from novacron.orchestration.availability.replication import frames
from novacron.orchestration.availability.replication.frames import Action, Range
from novacron.units import MIB
from novacron.vm.live.point_in_time import DiskView
from novacron.vm.storage import disk_scan, nbd
from novacron.vm.storage.images.extents import split
from novacron.vm.storage.nbd import DiskReader

SPACE_CHECK_BYTES: Final = 64 * MIB
"""Bytes written to a replica between checks of its pool's free space."""
BATCH_RANGES: Final = 256
"""Each batch costs a thread and a buffer, which a hole of a GiB is not worth."""
ROUND_ERRORS: Final = (NovaCronError, OSError, trio.BrokenResourceError, trio.TooSlowError)

Result = TypeVar("Result")


def describe_failure(failure: Exception) -> str:
    """Return a readable reason for a failed replication round."""
    if isinstance(failure, trio.TooSlowError):
        return f"no data was transferred for {nbd.REQUEST_TIMEOUT_SECONDS:g} s"
    return str(failure) or "connection lost"


class ReplicaSender:
    def __init__(self, stream: ByteStream) -> None:
        self._stream = stream
        self.sent_bytes = 0

    async def send(self, number: int, view: DiskView) -> None:
        """Send the blocks of one disk that the replica lacks."""
        ranges: list[Range] = []
        for window in disk_scan.windows(view.size_bytes):
            extents = await view.export.extents(*window)
            if view.holes is not None:
                extents = await view.holes.mark(extents)
            ranges += _ranges_to_send(extents, tracked=view.tracked)
            if len(ranges) >= BATCH_RANGES:
                self.sent_bytes += await self._send_ranges(view.export, number, ranges)
                ranges = []
        if ranges:
            self.sent_bytes += await self._send_ranges(view.export, number, ranges)

    async def _send_ranges(self, disk: DiskReader, number: int, ranges: Sequence[Range]) -> int:
        # C reads the socket itself, and so would bypass the corrections of a view.
        if not (disk_data.available() and isinstance(disk, nbd.Export)):
            return await frames.send_ranges(self._stream, disk, number, ranges)
        sockets = self._stream.fileno(), disk.fileno()
        return await _run_native(sockets, partial(disk_data.send_replica, *sockets, number, ranges))

    async def end(self) -> None:
        """End the replication round and wait until the receiver has stored it durably."""
        await frames.send_frame(self._stream, frames.END, 0, 0, 0)
        await frames.receive_exactly(self._stream, len(frames.END))


def _ranges_to_send(extents: Iterable[nbd.Extent], *, tracked: bool) -> Iterator[Range]:
    for offset, length, flags in extents:
        if flags & nbd.ZERO:
            for piece in split(offset, length, nbd.MAX_RANGE_BYTES):
                yield *piece, Action.ZERO
        elif not tracked or flags & nbd.DIRTY:
            for piece in split(offset, length, frames.MAX_DATA_BYTES):
                yield *piece, Action.COPY if tracked else Action.COMPARE


async def receive(
    stream: ByteStream, disks: Sequence[nbd.Export], check_room: Callable[[int], Awaitable[None]]
) -> None:
    """Receive a replication round into *disks* and flush. *check_room* raises if one is full."""
    while (number := await _apply_frames(stream, disks)) is not None:
        await disks[number].flush()
        await check_room(number)
    for disk in disks:
        await disk.flush()


async def _apply_frames(stream: ByteStream, disks: Sequence[nbd.Export]) -> int | None:
    if not disk_data.available():
        return await frames.apply_frames(stream, disks, SPACE_CHECK_BYTES)
    wire, nbds = stream.fileno(), [disk.fileno() for disk in disks]
    apply = partial(disk_data.receive_replica, wire, nbds, SPACE_CHECK_BYTES)
    return await _run_native([wire, *nbds], apply)


async def _run_native(sockets: Sequence[int], work: Callable[[float], Result]) -> Result:
    """Call *work* with the timeout in seconds, and raise the errors of :class:`nbd.Export`."""
    try:
        return await disk_data.run_transfer(
            "nc-replica", sockets, partial(work, nbd.REQUEST_TIMEOUT_SECONDS)
        )
    except OSError as exc:
        raise nbd.server_error(exc.strerror or str(exc)) from exc


async def confirm(stream: trio.abc.Stream) -> None:
    """Send the confirmation that :meth:`ReplicaSender.end` waits for."""
    await stream.send_all(frames.END)
