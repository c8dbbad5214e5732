"""The block stream of one replication round, which synchronises a replica's disks with the VM's.

If QEMU tracked the writes since the last round, only those are sent. Otherwise both sides compare
digests, so the result never depends on the replica's earlier contents.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import groupby
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.units import KIB, MIB
from novacron.vm.live.point_in_time import DiskView
from novacron.vm.storage import nbd

BLOCK_BYTES: Final = 64 * KIB
"""The unit that is compared and sent: one qcow2 cluster."""
READ_BYTES: Final = 8 * MIB
SPACE_CHECK_BYTES: Final = 64 * MIB
"""Bytes written to a replica between checks of its pool's free space."""
ROUND_ERRORS: Final = (NovaCronError, OSError, trio.BrokenResourceError, trio.TooSlowError)

_FRAME: Final = struct.Struct(">cBQI")
"""Kind, number of the disk, offset, length."""
_DATA, _ZEROES, _COMPARE, _END = b"D", b"Z", b"C", b"E"
_DIGEST_BYTES: Final = hashlib.sha256().digest_size


def describe_failure(failure: Exception) -> str:
    """Return a readable reason for a failed replication round."""
    if isinstance(failure, trio.TooSlowError):
        return f"no data was transferred for {nbd.REQUEST_TIMEOUT_SECONDS:g} s"
    return str(failure) or "connection lost"


class ReplicaSender:
    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self.sent_bytes = 0

    async def send(self, number: int, view: DiskView) -> None:
        """Send the blocks of one disk that the replica lacks."""
        for span in _split_byte_range(0, view.size_bytes, nbd.MAX_RANGE_BYTES):
            for offset, length, flags in await view.export.extents(*span):
                if not view.tracked and flags & nbd.ZERO:
                    await self._send_frame(_ZEROES, number, offset, length)
                elif not view.tracked or flags & nbd.DIRTY:
                    for piece in _split_byte_range(offset, length, READ_BYTES):
                        await self._send_changed_blocks(number, view, *piece)

    async def end(self) -> None:
        """End the replication round and wait until the receiver has stored it durably."""
        await self._send_frame(_END, 0, 0, 0)
        await _receive_exactly(self._stream, len(_END))

    async def _send_changed_blocks(
        self, number: int, view: DiskView, offset: int, length: int
    ) -> None:
        if not view.tracked:
            # Request the digests first, so that both sides read in parallel.
            await self._send_frame(_COMPARE, number, offset, length)
        data = await view.export.read(offset, length)
        kinds = await trio.to_thread.run_sync(_classify_zero_or_data_blocks, data)
        if not view.tracked:
            own = await trio.to_thread.run_sync(_block_digests, data)
            theirs = await _receive_exactly(self._stream, len(own) * _DIGEST_BYTES)
            for index, digest in enumerate(own):
                if theirs.startswith(digest, index * _DIGEST_BYTES):
                    kinds[index] = b""
        start = 0
        for kind, run in groupby(kinds):
            part = data[start : start + BLOCK_BYTES * len(list(run))]
            if kind:
                content = bytes(part) if kind == _DATA else b""
                await self._send_frame(kind, number, offset + start, len(part), content)
            start += len(part)

    async def _send_frame(
        self, kind: bytes, number: int, offset: int, length: int, data: bytes = b""
    ) -> None:
        with trio.fail_after(nbd.REQUEST_TIMEOUT_SECONDS):
            await self._stream.send_all(_FRAME.pack(kind, number, offset, length) + data)
        self.sent_bytes += len(data)


async def receive(
    stream: trio.abc.Stream,
    disks: Sequence[nbd.Export],
    check_room: Callable[[int], Awaitable[None]],
) -> None:
    """Receive a replication round into *disks* and flush. *check_room* raises if one is full."""
    unflushed = 0
    while True:
        kind, number, offset, length = _FRAME.unpack(await _receive_exactly(stream, _FRAME.size))
        if kind == _END:
            break
        most = {_DATA: READ_BYTES, _COMPARE: READ_BYTES, _ZEROES: nbd.MAX_RANGE_BYTES}.get(kind, 0)
        if number >= len(disks) or not 0 < length <= most:
            raise trio.BrokenResourceError("the peer sent an invalid replication frame")
        disk = disks[number]
        if kind == _COMPARE:
            digests = await trio.to_thread.run_sync(_block_digests, await disk.read(offset, length))
            with trio.fail_after(nbd.REQUEST_TIMEOUT_SECONDS):
                await stream.send_all(b"".join(digests))
        elif kind == _ZEROES:
            # Zeroes in a hole would take space in the file's tables.
            for extent in await disk.extents(offset, length):
                if not extent.flags & nbd.ZERO:
                    await disk.zero(extent.offset, extent.length)
        else:
            await disk.write(offset, await _receive_exactly(stream, length))
            unflushed += length
            if unflushed >= SPACE_CHECK_BYTES:
                unflushed = 0
                await disk.flush()
                await check_room(number)
    for disk in disks:
        await disk.flush()


async def confirm(stream: trio.abc.Stream) -> None:
    """Send the confirmation that :meth:`ReplicaSender.end` waits for."""
    await stream.send_all(_END)


async def _receive_exactly(stream: trio.abc.Stream, count: int) -> bytes:
    with trio.fail_after(nbd.REQUEST_TIMEOUT_SECONDS):
        return await nbd.receive_exactly(stream, count)


def _split_byte_range(offset: int, length: int, most: int) -> Iterator[tuple[int, int]]:
    """Split a byte range into (offset, length) pieces of at most *most* bytes."""
    end = offset + length
    return ((start, min(most, end - start)) for start in range(offset, end, most))


def _split_blocks(data: memoryview) -> Iterator[memoryview]:
    """Split disk *data* into the fixed-size blocks that replication compares."""
    return (data[start : start + BLOCK_BYTES] for start in range(0, len(data), BLOCK_BYTES))


def _block_digests(data: memoryview) -> list[bytes]:
    return [hashlib.sha256(block).digest() for block in _split_blocks(data)]


def _classify_zero_or_data_blocks(data: memoryview) -> list[bytes]:
    zeroes = bytes(BLOCK_BYTES)
    return [_ZEROES if zeroes.startswith(block) else _DATA for block in _split_blocks(data)]
