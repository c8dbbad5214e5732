"""One object or byte stream in the C engine: its C descriptor, progress and errors."""

from __future__ import annotations

import itertools
import os
from array import array
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Protocol

import trio

from novacron._native.ffi import Pointer, native, struct_to_record
from novacron._native.hde import CODECS
from novacron.dwcp.errors import (
    REFUSALS,
    SOURCE_TRUNCATED,
    LinkLostError,
    ObjectRefusedError,
    source_read_error,
    target_write_error,
)
from novacron.dwcp.hde.report import (
    CODEC_LEVELS,
    EMPTY_REPORT,
    REASONS,
    CodecTotals,
    CompressionReport,
    Decision,
    StageSeconds,
)
from novacron.dwcp.link import Coding, Have, Progress, Source, Target
from novacron.errors import DwcpError
from novacron.pacing import clock
from novacron.record import Record

_POLICIES: Final = ("off", "adaptive", "fixed")
"""In the order of ``enum nc_amst_policy``."""


class EngineFailure(Record):
    """The error in a ``struct nc_amst_event``, copied before the next event overwrites it."""

    code: str
    os_errno: int = 0
    refused: bool = False
    """The error code came from the peer."""
    why: str = ""

    @classmethod
    def from_event(cls, event: Pointer) -> EngineFailure:
        """Build a failure description from an event of the C transport engine."""
        c = native()
        return struct_to_record(
            cls, event, code=c.text(c.lib.nc_err_name(event.code)), why=c.text(event.why)
        )

    def reason(self, known: Mapping[str, str]) -> str:
        """Return the most specific failure text; *known* maps error codes to messages."""
        if self.why or self.os_errno:
            return self.why or os.strerror(self.os_errno)
        return known.get(self.code, self.code.lower().replace("_", " "))


class EventDispatcher:
    """Dispatches the C engine's events to their links and objects; *fd* signals new events."""

    def __init__(self, fd: int, poll: Callable[[], Iterable[Pointer]]) -> None:
        self.tags = itertools.count(1)
        """Source of the numbers that identify links and objects in events."""
        self.handlers: dict[int, Callable[[Pointer], None]] = {}
        self._fd = fd
        self._poll = poll
        self._polling = False
        self._waiters = trio.lowlevel.ParkingLot()

    async def dispatch_until(self, done: trio.Event) -> None:
        """Dispatch engine events until a handler sets *done*.

        Any waiter can dispatch, so objects can be closed after the engine's task is cancelled.
        """
        while not done.is_set():
            if self._polling:
                await self._waiters.park()
                continue
            self._polling = True
            try:
                await trio.lowlevel.wait_readable(self._fd)
                for event in self._poll():
                    if handler := self.handlers.get(event.object or event.link):
                        handler(event)
            finally:
                self._polling = False
                # Wake all: the events may concern any of them, and one has to poll next.
                self._waiters.unpark_all()


class ObjectOwner(Protocol):
    """What a transmission needs of its link."""

    _events: EventDispatcher
    _objects: set[NativeTransmission]

    def _link_lost_error(self) -> LinkLostError: ...

    def _count_lanes(self) -> None: ...


class NativeTransmission:
    """A transmission on a native link; the engine uses the *pinned* buffers until it ends."""

    def __init__(
        self,
        link: ObjectOwner,
        tag: int,
        pointer: Pointer,
        *,
        sending: bool,
        chunks: int,
        pinned: object,
    ) -> None:
        self._c = native()
        self._link = link
        self._tag = tag
        self._pointer = pointer
        """None once it is freed."""
        self._sending = sending
        self._chunks = chunks
        self._pinned = pinned
        self.lane = 0
        self._finished = trio.Event()
        self._ended = trio.Event()
        self._closing = False
        self._failure: EngineFailure | None = None
        # Cached results, returned after the object is freed.
        self._progress = Progress(0, 0, 0, 0, 0, chunks)
        self._coding_report = EMPTY_REPORT
        self._bitmap = b""
        self._leaves = array("I")

    @property
    def is_sending(self) -> bool:
        return self._sending and not self._finished.is_set()

    async def wait(self) -> None:
        """Wait until the transmission finishes; raise its error if it failed."""
        await self._finished.wait()
        if self._failure is not None:
            raise self._failure_to_exception(self._failure)

    def progress(self) -> Progress:
        if self._pointer:
            info = self._c.ffi.new("struct nc_amst_object_info *")
            self._c.lib.nc_amst_object_info(self._pointer, info)
            self._progress = struct_to_record(Progress, info)
        return self._progress

    def coding(self) -> CompressionReport:
        """Return the transmission's compression statistics."""
        if self._pointer:
            info = self._c.ffi.new("struct nc_amst_coding_info *")
            self._c.lib.nc_amst_object_coding(self._pointer, info)
            self._coding_report = _read_compression_report(info)
        return self._coding_report

    def pause(self, paused: bool) -> None:
        if self._pointer:
            self._c.lib.nc_amst_object_pause(self._pointer, paused)

    def limit(self, bytes_per_second: int) -> None:
        """Set the transmission's rate limit; 0 removes it."""
        if self._pointer:
            self._c.lib.nc_amst_object_limit(self._pointer, bytes_per_second)

    def prioritise(self, priority: int) -> None:
        if self._pointer:
            self._c.lib.nc_amst_object_priority(self._pointer, priority)

    def set_precedence(self, precedes: bool) -> None:
        if self._pointer:
            self._c.lib.nc_amst_pipe_precedence(self._pointer, precedes)

    def bitmap(self) -> bytes:
        """Return the bitmap of this transmission's completed chunks."""
        if not self._pointer:
            return self._bitmap
        c, size = self._c, -(-self._chunks // 8)
        bits = c.ffi.new("uint8_t[]", max(size, 1))
        c.call("cannot list the chunks", c.lib.nc_amst_object_bitmap, self._pointer, bits, size)
        return bytes(c.ffi.buffer(bits, size))

    def leaves(self, first: int, count: int) -> array[int]:
        """Return the checksums of *count* chunks, starting at chunk *first*."""
        if not self._pointer:
            return self._leaves[first : first + count]
        c, found = self._c, array("I", bytes(4 * count))
        with c.ffi.from_buffer("uint32_t[]", found) as into:
            what = "cannot read the chunk checksums"
            c.call(what, c.lib.nc_amst_object_leaves, self._pointer, first, count, into)
        return found

    async def aclose(self) -> None:
        if not self._closing:
            self._closing = True
            self._c.lib.nc_amst_object_abort(self._pointer)
        with trio.CancelScope(shield=True):
            await self._link._events.dispatch_until(self._ended)
        if not self._pointer:
            return
        progress = self.progress()
        self.coding()
        if not self._sending and progress.done_chunks < self._chunks:
            # A link that ends closes its objects before their owners can save what has arrived.
            self._bitmap, self._leaves = self.bitmap(), self.leaves(0, self._chunks)
        self._c.lib.nc_amst_object_free(self._pointer)
        self._pointer = self._pinned = None
        self._link._objects.discard(self)
        if self.lane:
            self._link._count_lanes()
        del self._link._events.handlers[self._tag]
        if not self._finished.is_set():
            self._failure = EngineFailure("CLOSED")
            self._finished.set()

    def _handle_engine_event(self, event: Pointer) -> None:
        """Mark the transmission finished, failed or ended on an event from the C engine."""
        if event.kind == self._c.lib.NC_AMST_OBJECT_ENDED:
            self._ended.set()
            return
        if event.kind == self._c.lib.NC_AMST_OBJECT_FAILED:
            self._failure = EngineFailure.from_event(event)
        self._finished.set()

    def _failure_to_exception(self, failure: EngineFailure) -> DwcpError:
        if failure.refused and failure.code == "CLOSED":
            # The peer refuses objects with CLOSED when it ends the link, so this is retryable.
            return LinkLostError("the link ended", why="the peer closed the link")
        if failure.refused:
            return ObjectRefusedError("the peer refused the object", why=failure.reason(REFUSALS))
        if failure.code == "CLOSED":
            return self._link._link_lost_error()
        if self._sending:
            return source_read_error(failure.reason({"LIMIT": SOURCE_TRUNCATED}))
        return target_write_error(failure.reason(REFUSALS), failure.os_errno)


def storage_fields(storage: Source | Target, have: Have | None) -> dict[str, Any]:
    """Build the fields shared by ``struct nc_amst_source`` and ``struct nc_amst_target``."""
    ffi, base = native().ffi, storage.base
    fields: dict[str, Any] = {"size": storage.size, "sparse": storage.sparse}
    for prefix, place in (("", storage), ("base_", base)):
        fd, memory = (None, None) if place is None else (place.fd, place.memory)
        fields[f"{prefix}fd"] = -1 if fd is None else fd
        # An empty buffer still has an address, which distinguishes it from a file.
        fields[f"{prefix}memory"] = ffi.NULL if memory is None else ffi.from_buffer(memory)
    if base is not None:
        fields["base_id"] = base.id
    if have is not None:
        fields["have"] = ffi.from_buffer("uint8_t[]", have.bits)
        fields["leaves"] = ffi.from_buffer("uint32_t[]", have.leaves)
    return fields


def source_fields(source: Source, have: Have | None) -> dict[str, Any]:
    """Build the fields of ``struct nc_amst_source``, including its encoding policy."""
    fields = storage_fields(source, have)
    held = [tuple(part) for part in source.base.held] if source.base is not None else []
    ranges = native().ffi.new("struct nc_amst_range[]", held)
    fields.update(stable=source.stable, held=ranges, held_count=len(held))
    return fields | coding_fields(source.coding)


def coding_fields(coding: Coding | None) -> dict[str, Any]:
    """Build the ``coding`` field of a source or pipe."""
    if coding is None:
        return {}
    numbers = {"policy": _POLICIES.index(coding.policy), "codec": CODECS.index(coding.codec)}
    return {"coding": coding._asdict() | numbers}


def _read_compression_report(info: Pointer) -> CompressionReport:
    raw, lz4, zstd = map(CodecTotals, info.chunks, info.bytes, info.wire_bytes)
    epoch = clock.wall() - clock.monotonic()
    ring = len(info.changes)
    changes = [info.changes[number % ring] for number in range(info.change_count)[-ring:]]
    return struct_to_record(
        CompressionReport,
        info,
        zero=CodecTotals(info.zero_chunks, info.zero_bytes, 0),
        raw=raw,
        lz4=lz4,
        zstd=zstd,
        delta=CodecTotals(info.delta_chunks, info.delta_bytes, info.delta_wire_bytes),
        cpu_seconds=StageSeconds(*(ns / 1e9 for ns in info.cpu_ns)),
        decisions=tuple(
            struct_to_record(
                Decision,
                change,
                at=epoch + change.at_ns / 1e9,
                before=CODEC_LEVELS[getattr(change, "from")],
                after=CODEC_LEVELS[change.to],
                why=REASONS[change.why],
            )
            for change in changes
        ),
    )
