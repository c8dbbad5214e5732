"""How long a move would take, from what can be measured before it."""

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
"""Seconds of sending that tell the rate of a link."""
FIRST, MOST = 64 * KIB, 32 * MIB
SIZE = 8
"""Bytes that say how many follow."""
SAMPLE = 1
"""Seconds in which QEMU looks at what a guest writes."""
BEGIN = 2.0
"""Seconds until everything is prepared at the other node."""
SWITCH = 0.1
"""Seconds that a guest stands still for besides the last of its memory."""
TRIAL = 5.5
"""Seconds of load that give a link its first samples."""
ENDLESS = 1 << 50
DOUBT = 1.5
"""By which factor a link may differ from what a moment of sending showed."""
PIECES, PIECE = 512, 12 * KIB
"""Three pages, so that the pieces do not all lie alike in blocks of a power of two."""


class Case(Record):
    """The inputs of a forecast, apart from the link."""

    begin: float
    """Seconds before the first byte and after the last."""
    packed: float
    """Bytes on the wire for one that :func:`packed_size` expects."""
    written: float
    """Part of what the guest writes that is sent: a page that changes little travels as a difference."""
    pages_per_second: float
    """Bytes of memory that the hosts get through, however fast the link."""


CASES = (
    Case(0.2, 0.85, 0.0, 4096 * MIB),
    Case(1.0, 1.0, 0.5, 1024 * MIB),
    Case(BEGIN, 1.1, 1.0, 256 * MIB),
)
"""The good, the likely and the bad one."""


class Forecast(Record):
    seconds: float | None
    """None: it may never end by itself, since the guest writes faster than the link carries."""
    downtime_seconds: float


def forecast(
    memory: int, files: int, per_second: float, written: float, downtime: float
) -> Forecast:
    """Pure.

    Args:
      memory: bytes that a running guest has in use; 0: it does not run.
      files: bytes of disks, images and snapshots.
      written: bytes of its memory that the guest changes in a second.
      downtime: seconds that it may stand still.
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
    """The bytes that a move has to send."""

    files: int
    memory: int
    """The memory that a running guest uses; 0: it does not run."""
    packed: int
    """The size of that memory on the wire."""

    @property
    def size(self) -> int:
        return self.files + self.packed


def duration(
    load: Load, rate: Band, *, written: float = 0.0, limit: int = 0
) -> tuple[float | None, ...]:
    """Seconds at best, most likely and at worst; each None where it may never end by itself. Pure.

    Args:
      rate: bytes a second that the move gets of its link.
      written: as for :func:`forecast`.
      limit: most bytes a second for the memory; 0: no limit.
    """
    found = []
    for case, per_second in zip(CASES, reversed(rate), strict=True):
        shrunk = min(1.0, case.packed * max(load.packed, 1) / max(load.memory, 1))
        pages = min(min(per_second, limit or per_second) / shrunk, case.pages_per_second)
        seconds = forecast(load.memory, 0, pages, written * case.written, 0.0).seconds
        found.append(seconds and seconds - BEGIN + case.begin + load.files / per_second)
    return tuple(found)


async def link_band(peers: Peers, node: str, size: int, *, patient: bool) -> tuple[Band, bool]:
    """Bytes a second of the link while it carries *size* bytes, and whether that is predicted from its
    samples. A link without any is tried; *patient*: for long enough to have some, unless the move itself
    would be over by then."""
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
    """Estimate the compressed size of the file *memory* from samples all over it. Blocks."""
    size = os.fstat(memory).st_size
    step = max(1, size // PIECES // PIECE) * PIECE
    pieces = (os.pread(memory, PIECE, offset) for offset in range(0, size, step))
    packed = sum(len(zlib.compress(piece, 1)) for piece in pieces if piece != bytes(PIECE))
    return packed * step // PIECE


async def link_rate(peers: Peers, node: str) -> float:
    """Bytes a second that reach the other node, which must serve :data:`SERVICE`."""
    data = os.urandom(MIB)
    size = FIRST
    async with await peers.open_stream(node, SERVICE) as stream:
        while True:
            began = trio.current_time()
            # A link may collapse under a piece that was sized for its good moment.
            with trio.move_on_after(TRIAL):
                await stream.send_all(size.to_bytes(SIZE, "big"))
                for start in range(0, size, MIB):
                    await stream.send_all(data[: size - start])
                if not await stream.receive_some(1):
                    raise VmError("the other node hung up")
            took = trio.current_time() - began
            if took >= ENOUGH or size >= MOST:
                return size / took
            size *= 8


async def serve_rate(stream: trio.abc.HalfCloseableStream) -> None:
    """Answer each piece once all of it is there."""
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
    """Bytes of its memory that the guest changes in a second. Not while it moves: both would be slower."""
    await guest.execute("calc-dirty-rate", {"calc-time": SAMPLE})
    while True:
        await trio.sleep(SAMPLE / 4)
        found = await guest.execute("query-dirty-rate")
        if found["status"] == "measured":
            return float(found["dirty-rate"]) * MIB
