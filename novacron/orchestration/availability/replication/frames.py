"""The frames of a replication round, and their Python implementation for nodes without C.

A frame is a kind, the number of a disk, an offset and a length. ``D`` is followed by the data of
that range, ``Z`` zeroes it, ``C`` asks for the SHA-256 of each of its blocks, and ``E`` ends the
round. ``native/src/disks/nc_disk_replica.c`` is the usual implementation.
"""

from __future__ import annotations

import enum
import hashlib
import struct
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final

import trio

from novacron.pacing import stalls
from novacron.units import KIB, MIB
from novacron.vm.storage import nbd
from novacron.vm.storage.nbd import DiskReader

BLOCK_BYTES: Final = 64 * KIB
"""The unit that is compared and sent: one qcow2 cluster."""
MAX_DATA_BYTES: Final = 8 * MIB
END: Final = b"E"

_FRAME: Final = struct.Struct(">cBQI")
_DATA, _ZEROES, _COMPARE = b"D", b"Z", b"C"
_DIGEST_BYTES: Final = hashlib.sha256().digest_size


class Action(enum.IntEnum):
    """How a range is sent; ``enum nc_replica_action``."""

    ZERO = 0
    COPY = 1
    COMPARE = 2


Range = tuple[int, int, Action]
"""Offset, length and action."""


async def send_ranges(
    stream: trio.abc.Stream, disk: DiskReader, number: int, ranges: Sequence[Range]
) -> int:
    """Send *ranges* of the disk *number*, and return the bytes of data."""
    sent_bytes = 0
    for offset, length, action in ranges:
        if action is Action.ZERO:
            await send_frame(stream, _ZEROES, number, offset, length)
            continue
        if action is Action.COMPARE:
            # Request the digests first, so that both sides read in parallel.
            await send_frame(stream, _COMPARE, number, offset, length)
        data = await disk.read(offset, length)
        kinds = await trio.to_thread.run_sync(_classify_zero_or_data_blocks, data)
        if action is Action.COMPARE:
            own = await trio.to_thread.run_sync(_block_digests, data)
            theirs = await receive_exactly(stream, len(own) * _DIGEST_BYTES)
            for index, digest in enumerate(own):
                if theirs.startswith(digest, index * _DIGEST_BYTES):
                    kinds[index] = b""
        start = 0
        for kind, run in groupby(kinds):
            part = data[start : start + BLOCK_BYTES * len(list(run))]
            if kind:
                content = bytes(part) if kind == _DATA else b""
                await send_frame(stream, kind, number, offset + start, len(part), content)
                sent_bytes += len(content)
            start += len(part)
    return sent_bytes


async def send_frame(
    stream: trio.abc.Stream, kind: bytes, number: int, offset: int, length: int, data: bytes = b""
) -> None:
    with stalls.fail_after(nbd.REQUEST_TIMEOUT_SECONDS):
        await stream.send_all(_FRAME.pack(kind, number, offset, length) + data)


async def apply_frames(
    stream: trio.abc.Stream, disks: Sequence[nbd.Export], pause_bytes: int
) -> int | None:
    """Apply frames to *disks*; return the last disk after *pause_bytes*, or None at the end."""
    limits = {_DATA: MAX_DATA_BYTES, _COMPARE: MAX_DATA_BYTES, _ZEROES: nbd.MAX_RANGE_BYTES}
    while True:
        kind, number, offset, length = _FRAME.unpack(await receive_exactly(stream, _FRAME.size))
        if kind == END:
            return None
        if number >= len(disks) or not 0 < length <= limits.get(kind, 0):
            raise trio.BrokenResourceError("the peer sent an invalid replication frame")
        disk = disks[number]
        if kind == _COMPARE:
            digests = await trio.to_thread.run_sync(_block_digests, await disk.read(offset, length))
            with stalls.fail_after(nbd.REQUEST_TIMEOUT_SECONDS):
                await stream.send_all(b"".join(digests))
        elif kind == _ZEROES:
            # Zeroes in a hole would take space in the file's tables.
            for extent in await disk.extents(offset, length):
                if not extent.flags & nbd.ZERO:
                    await disk.zero(extent.offset, extent.length)
        else:
            await disk.write(offset, await receive_exactly(stream, length))
            pause_bytes -= length
            if pause_bytes <= 0:
                return int(number)


async def receive_exactly(stream: trio.abc.Stream, count: int) -> bytes:
    with stalls.fail_after(nbd.REQUEST_TIMEOUT_SECONDS):
        return await nbd.receive_exactly(stream, count)


def _split_blocks(data: memoryview) -> Iterator[memoryview]:
    """Split disk *data* into the fixed-size blocks that replication compares."""
    return (data[start : start + BLOCK_BYTES] for start in range(0, len(data), BLOCK_BYTES))


def _block_digests(data: memoryview) -> list[bytes]:
    return [hashlib.sha256(block).digest() for block in _split_blocks(data)]


def _classify_zero_or_data_blocks(data: memoryview) -> list[bytes]:
    zeroes = bytes(BLOCK_BYTES)
    return [_ZEROES if zeroes.startswith(block) else _DATA for block in _split_blocks(data)]
