"""Estimates a migration's duration from measurements taken beforehand."""

from __future__ import annotations

import contextlib
import os
import zlib

import trio

from novacron.dwcp.pba.outlook import Band
from novacron.orchestration.peers import Peers
from novacron.record import Record
from novacron.units import KIB, MIB
from novacron.vm.errors import VmError
from novacron.vm.live.migration import FIRST_DOWNTIME
from novacron.vm.qemu.guest import Guest

SERVICE = "vm.rate"
ENOUGH = 0.1
FIRST, MOST = 64 * KIB, 32 * MIB
SIZE = 8
SAMPLE = 1
BEGIN = 2.0
SWITCH = 0.1
"""Downtime in addition to sending the last dirty pages."""
TRIAL = 5.5
"""Duration of the load that gives a link its first bandwidth samples."""
ENDLESS = 1 << 50
DOUBT = 1.5
PIECES, PIECE = 512, 12 * KIB
"""Three pages, so that samples do not align with power-of-two blocks."""


class Case(Record):
    """The inputs of a forecast, apart from the link."""

    begin: float
    packed: float
    """Actual wire bytes per byte that :func:`compressed_size` predicts."""
    written: float
    """Fraction of dirtied memory that is sent: small page changes travel as deltas."""
    pages_per_second: float
    """Memory throughput of the hosts, however fast the link."""


CASES = (
    Case(0.2, 0.85, 0.0, 4096 * MIB),
    Case(1.0, 1.0, 0.5, 1024 * MIB),
    Case(BEGIN, 1.1, 1.0, 256 * MIB),
)
"""Best, likely and worst case."""


class Forecast(Record):
    seconds: float | None
    """None if the migration may not converge: the dirty rate exceeds the bandwidth."""
    downtime_seconds: float


def forecast(
    memory: int, files: int, per_second: float, written: float, downtime: float
) -> Forecast:
    """Estimate the duration and downtime of a migration.

    Args:
      memory: Bytes that the guest uses; 0 if it is not running.
      files: Bytes of disks, images and snapshots.
      written: The guest's dirty rate, in bytes per second.
      downtime: Maximum downtime in seconds.
    """
    seconds = BEGIN + files / per_second
    if not memory:
        return Forecast(seconds, 0.0)
    again = written / per_second
    if again >= 1:
        return Forecast(None, downtime + SWITCH)
    # What is written during a round is sent in the next one.
    last = min(downtime * FIRST_DOWNTIME, again * memory / per_second)
    return Forecast(seconds + memory / per_second / (1 - again), last + SWITCH)


class Load(Record):
    """The bytes that a migration has to send."""

    files: int
    memory: int
    """Memory that the guest uses; 0 if it is not running."""
    packed: int
    """The size of that memory on the wire."""

    @property
    def size(self) -> int:
        return self.files + self.packed


def duration(
    load: Load, rate: Band, *, written: float = 0.0, limit: int = 0
) -> tuple[float | None, ...]:
    """Return the best, likely and worst duration in seconds; None if it may not converge.

    Args:
      rate: The migration's share of the link, in bytes per second.
      written: The guest's dirty rate, in bytes per second.
      limit: Rate limit for memory, in bytes per second; 0 for none.
    """
    found = []
    for case, per_second in zip(CASES, reversed(rate), strict=True):
        shrunk = min(1.0, case.packed * max(load.packed, 1) / max(load.memory, 1))
        pages = min(min(per_second, limit or per_second) / shrunk, case.pages_per_second)
        seconds = forecast(load.memory, 0, pages, written * case.written, 0.0).seconds
        found.append(seconds and seconds - BEGIN + case.begin + load.files / per_second)
    return tuple(found)


async def link_band(peers: Peers, node: str, size: int, *, patient: bool) -> tuple[Band, bool]:
    """Return a link's bytes per second for a transfer of *size*, and whether that is predicted.

    A link without samples is probed; with *patient*, for long enough to collect samples, unless the
    migration would finish sooner.
    """
    pba = peers.pba
    if pba is not None and (band := await pba.rate(node, size)):
        return band, True
    rate = await link_rate(peers, node)
    if pba is not None and patient and size > rate * TRIAL:
        await _fill(peers, node)
        if band := await pba.rate(node, size):
            return band, True
    return Band(rate / DOUBT, rate, rate * DOUBT), False


async def _fill(peers: Peers, node: str) -> None:
    data = os.urandom(MIB)
    async with await peers.open_stream(node, SERVICE) as stream:
        with trio.move_on_after(TRIAL), contextlib.suppress(trio.BrokenResourceError):
            await stream.send_all(ENDLESS.to_bytes(SIZE, "big"))
            while True:
                await stream.send_all(data)


def packed_size(memory: int) -> int:
    """Estimate the compressed size of the file *memory* by sampling it. Blocks."""
    size = os.fstat(memory).st_size
    step = max(1, size // PIECES // PIECE) * PIECE
    pieces = (os.pread(memory, PIECE, offset) for offset in range(0, size, step))
    packed = sum(len(zlib.compress(piece, 1)) for piece in pieces if piece != bytes(PIECE))
    return packed * step // PIECE


async def link_rate(peers: Peers, node: str) -> float:
    """Measure the bytes per second to a *node*, which must serve :data:`SERVICE`."""
    data = os.urandom(MIB)
    size = FIRST
    async with await peers.open_stream(node, SERVICE) as stream:
        while True:
            began = trio.current_time()
            # The link may collapse during a chunk that was sized for its best rate.
            with trio.move_on_after(TRIAL):
                await stream.send_all(size.to_bytes(SIZE, "big"))
                for start in range(0, size, MIB):
                    await stream.send_all(data[: size - start])
                if not await stream.receive_some(1):
                    raise VmError("the destination closed the connection")
            took = trio.current_time() - began
            if took >= ENOUGH or size >= MOST:
                return size / took
            size *= 8


async def serve_rate(stream: trio.abc.HalfCloseableStream) -> None:
    """Serve a bandwidth probe: acknowledge each chunk once it is fully received."""
    left = 0
    head = b""
    while data := await stream.receive_some(MIB):
        while data:
            if not left:
                missing = SIZE - len(head)
                head, data = head + data[:missing], data[missing:]
                if len(head) == SIZE:
                    left, head = int.from_bytes(head, "big"), b""
                continue
            taken = min(left, len(data))
            left, data = left - taken, data[taken:]
            if not left:
                await stream.send_all(b"\0")


async def written_rate(guest: Guest) -> float:
    """Measure the guest's memory dirty rate in bytes per second.

    Do not call during a migration: each would slow the other down.
    """
    await guest.execute("calc-dirty-rate", {"calc-time": SAMPLE})
    while True:
        await trio.sleep(SAMPLE / 4)
        found = await guest.execute("query-dirty-rate")
        if found["status"] == "measured":
            return float(found["dirty-rate"]) * MIB
