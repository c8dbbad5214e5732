"""The sending half of a v1 link: chunks, segments and acknowledgements, over its one stream."""

from __future__ import annotations

import math
from collections import deque
from typing import Final, Protocol, TypeAlias
from weakref import WeakSet

import trio

from novacron.dwcp.amst.links import wire
from novacron.dwcp.amst.links.v1.base import SMALL_CREDIT_BYTES, Key, V1Transmission
from novacron.dwcp.amst.links.v1.objects import Piece, SendingObject
from novacron.dwcp.amst.links.v1.pipes import SendingPipe
from novacron.dwcp.amst.links.wire import Ack, AckKind, ErrorNumber, Frame, FrameType
from novacron.pacing.rates import Bucket
from novacron.record import Record

Sending: TypeAlias = SendingObject | SendingPipe

SEED: Final = 0
"""The header checksum seed; constant because TLS already separates links."""
_MIN_WAIT_SECONDS: Final = 0.0005
_SLICE_BYTES: Final = 256 * 1024  # per TLS write; more makes a link below 8 KiB/s look stalled


class ByteStream(Protocol):
    """The stream under a v1 link; see :class:`novacron.network.tcp_tls.TlsStream`."""

    async def send_all(self, data: bytes) -> None: ...
    async def receive_some(self) -> bytes: ...
    async def aclose(self) -> None: ...


class _InFlight(Record):
    """A frame that is sent but not yet acknowledged."""

    source: Sending
    window_bytes: int
    size: int
    """The size in bytes that its acknowledgement will carry."""
    piece: Piece | None


class _Prefetched(Record):
    source: SendingObject
    piece: Piece
    credit: int


class NodeRateLimit:
    """``dwcp.amst.limit_bps`` for all links of version 1 together. 0: no limit."""

    def __init__(self, limit_bps: int = 0) -> None:
        self.bucket = Bucket(limit_bps, 0.0)
        self.senders: WeakSet[LinkSender] = WeakSet()

    def set_rate(self, limit_bps: int) -> None:
        # Use a new bucket, so that debt from a lower limit does not carry over.
        self.bucket = Bucket(limit_bps, trio.current_time())
        for sender in self.senders:
            sender.wake_sender()


class LinkSender:
    """The sending half of a v1 link; only :meth:`prefetch_loop` waits for the disk."""

    def __init__(
        self, stream: ByteStream, max_chunk_bytes: int, window_bytes: int, node_limit: NodeRateLimit
    ) -> None:
        self._node_limit = node_limit
        node_limit.senders.add(self)
        self.active: dict[Key, Sending] = {}
        self.in_flight_bytes = 0
        self.sending_since: float | None = None
        """When the pending stream write began."""
        self.progress_at = trio.current_time()
        """When data was last written or acknowledged."""
        self.acks: deque[Ack] = deque()
        self.acks_taken = trio.lowlevel.ParkingLot()
        self.sent_bytes = 0
        self.wire_bytes = 0
        self.idle_seconds = {"limited": 0.0, "starved": 0.0, "window": 0.0}
        self._stream = stream
        self._max_chunk_bytes = max_chunk_bytes
        self._window_bytes = window_bytes
        self._bucket = Bucket(0, trio.current_time())
        self._queue: list[Sending] = []
        """Ordered by priority, round-robin within one."""
        self._in_flight: dict[tuple[Key, int], _InFlight] = {}
        self._prefetched: _Prefetched | None = None
        self._reads: dict[Key, int] = {}
        """The latest READ offset of each byte stream; it supersedes earlier ones."""
        self._work = trio.lowlevel.ParkingLot()
        self._sequence = 1
        self._objects_turn = False

    @property
    def has_unacked(self) -> bool:
        return bool(self._in_flight)

    def wake_sender(self) -> None:
        self._work.unpark_all()

    def add_transmission(self, source: Sending) -> None:
        self.active[source.key] = source
        self._queue.append(source)
        self.sort_by_priority()

    def remove_transmission(self, source: V1Transmission) -> None:
        """Remove a transmission; its in-flight frames hold window space until acknowledged."""
        for queued in [queued for queued in self._queue if queued is source]:
            self._queue.remove(queued)
            del self.active[queued.key]
        self.wake_sender()

    def sort_by_priority(self) -> None:
        self._queue.sort(key=lambda source: source.priority)
        self.wake_sender()

    def set_rate_limit(self, bytes_per_second: int) -> None:
        self._bucket = Bucket(bytes_per_second, trio.current_time())
        self.wake_sender()

    def queue_ack(self, ack: Ack) -> None:
        self.acks.append(ack)
        self.wake_sender()

    def queue_refusal(self, key: Key, number: ErrorNumber, os_errno: int = 0) -> None:
        """Queue a REFUSED acknowledgement for an incoming object."""
        offset = min(max(os_errno, 0), wire.MAX_ERRNO)
        self.queue_ack(Ack(AckKind.REFUSED, *key, offset, number))

    def queue_read_ack(self, key: Key, offset: int) -> None:
        """Queue an ACK telling the sender that a byte stream was consumed up to *offset*."""
        self._reads[key] = offset
        self.wake_sender()

    def handle_ack(self, ack: Ack) -> None:
        """Process an acknowledgement from the peer; raise FrameError if it is invalid."""
        key = (ack.object, ack.generation)
        source = self.active.get(key)
        if ack.kind == AckKind.READ:
            if isinstance(source, SendingPipe):
                source.on_read_ack(ack.offset)
        elif ack.kind == AckKind.REFUSED:
            for place in [place for place in self._in_flight if place[0] == key]:
                self.in_flight_bytes -= self._in_flight.pop(place).window_bytes
            if source is not None:
                source.on_refused(ack.value, ack.offset)
        else:
            self._mark_frame_acked(key, ack)
        self.progress_at = trio.current_time()
        self.wake_sender()

    def _mark_frame_acked(self, key: Key, ack: Ack) -> None:
        flight = self._in_flight.get((key, ack.offset))
        if flight is None or flight.size != ack.value:
            return
        del self._in_flight[key, ack.offset]
        self.in_flight_bytes -= flight.window_bytes
        if ack.kind != AckKind.ZERO:
            self.sent_bytes += flight.size
        if isinstance(flight.source, SendingPipe):
            flight.source.on_acked(flight.size)
        elif flight.piece is not None:
            flight.source.on_acked(flight.piece)

    def _pick_next(self, pipes: bool) -> tuple[Sending | None, float, str]:
        """Return the next object or byte stream to send, or else how long to wait and why."""
        in_flight = self.in_flight_bytes
        if in_flight and in_flight + self._max_chunk_bytes > self._window_bytes:
            return None, math.inf, "window"
        now = trio.current_time()
        wait = max(self._bucket.wait(now), self._node_limit.bucket.wait(now))
        if wait:
            return None, wait, "limited"
        shortest = math.inf
        for source in self._queue:
            if isinstance(source, SendingPipe) != pipes or not source.has_data_to_send():
                continue
            wait = source.bucket.wait(now)
            if not wait:
                return source, 0.0, ""
            shortest = min(shortest, wait)
        return None, shortest, "starved" if shortest == math.inf else "limited"

    def _charge_rate_and_window(self, source: Sending, size: int, credit: int) -> None:
        """Deduct sent bytes from the rate limits and the flow control window."""
        self.in_flight_bytes += credit
        for bucket in (self._node_limit.bucket, self._bucket, source.bucket):
            bucket.take(size, trio.current_time())

    def _rotate(self, source: Sending) -> None:
        """Move a transmission behind the others of its priority."""
        self._queue.remove(source)
        self._queue.append(source)
        self._queue.sort(key=lambda one: one.priority)

    async def _wait_for_work(self, wait: float, why: str) -> None:
        begun = trio.current_time()
        with trio.move_on_after(max(wait, _MIN_WAIT_SECONDS)):
            await self._work.park()
        if why:
            self.idle_seconds[why] += trio.current_time() - begun

    async def prefetch_loop(self) -> None:
        """Read one chunk ahead of the sender, until cancelled."""
        while True:
            if self._prefetched is not None:
                await self._wait_for_work(math.inf, "")
                continue
            source, wait, why = self._pick_next(pipes=False)
            if not isinstance(source, SendingObject):
                await self._wait_for_work(wait, why)
                continue
            self._rotate(source)
            size = source.next_size
            self._charge_rate_and_window(source, size, size)
            piece = await source.next_piece()
            if piece is None or source.aborted:
                self._charge_rate_and_window(source, -size, -size)
                continue
            if piece.zeros:
                self._charge_rate_and_window(source, -size, SMALL_CREDIT_BYTES - size)
            credit = SMALL_CREDIT_BYTES if piece.zeros else size
            self._prefetched = _Prefetched(source, piece, credit)
            self.wake_sender()

    async def send_loop(self) -> None:
        """Send queued frames, acknowledgements first, until cancelled."""
        while True:
            if self.acks or self._reads:
                await self.send_frame(Frame(FrameType.ACK), wire.write_acks(self._next_ack_batch()))
                self.acks_taken.unpark_all()
                continue
            pipe, wait, _ = self._pick_next(pipes=True)
            loaded = self._prefetched
            if isinstance(pipe, SendingPipe) and self._pipe_outranks_chunk(pipe, loaded):
                self._objects_turn = True
                await self._send_pipe_segment(pipe)
            elif loaded is not None:
                self._objects_turn = False
                await self._send_prefetched_chunk(loaded)
            else:
                await self._wait_for_work(wait, "")

    def _pipe_outranks_chunk(self, pipe: SendingPipe, loaded: _Prefetched | None) -> bool:
        """Return whether the byte stream is sent before the prefetched object chunk."""
        if loaded is None or pipe.priority < loaded.source.priority:
            return True
        return pipe.priority == loaded.source.priority and not self._objects_turn

    def _next_ack_batch(self) -> list[Ack]:
        batch: list[Ack] = []
        while self.acks and len(batch) < wire.MAX_ACKS:
            batch.append(self.acks.popleft())
        while self._reads and len(batch) < wire.MAX_ACKS:
            key, offset = self._reads.popitem()
            batch.append(Ack(AckKind.READ, *key, offset))
        return batch

    async def _send_pipe_segment(self, pipe: SendingPipe) -> None:
        """Send a byte stream's next segment to the peer, or its end if no data is left."""
        self._rotate(pipe)
        offset, segment = pipe.next_segment()
        credit = len(segment) or SMALL_CREDIT_BYTES
        self._charge_rate_and_window(pipe, len(segment), credit)
        self._track_unacked_frame(offset, _InFlight(pipe, credit, len(segment), None))
        if segment:
            frame = _build_frame(FrameType.SEGMENT, pipe.key, offset, len(segment))
            await self.send_frame(frame, segment + wire.content_checksum(segment))
        else:
            await self.send_frame(_build_frame(FrameType.END, pipe.key, offset), b"")

    async def _send_prefetched_chunk(self, loaded: _Prefetched) -> None:
        source, piece, credit = loaded
        self._prefetched = None
        self.wake_sender()
        if source.aborted:
            self.in_flight_bytes -= credit
            return
        offset = piece.first * source.chunk_bytes
        self._track_unacked_frame(
            offset, _InFlight(source, credit, piece.size, piece._replace(frame=bytearray()))
        )
        if piece.zeros:
            frame = _build_frame(FrameType.ZERO, source.key, offset)
            await self.send_frame(frame, wire.write_zero_run(piece.size))
        else:
            frame = _build_frame(FrameType.DATA, source.key, offset, piece.size)
            await self._send_buffer(frame, piece.frame)

    def _track_unacked_frame(self, offset: int, flight: _InFlight) -> None:
        self._in_flight[flight.source.key, offset] = flight

    async def send_frame(self, frame: Frame, payload: bytes) -> None:
        await self._send_buffer(frame, bytearray(wire.HEADER_BYTES) + payload)

    async def _send_buffer(self, frame: Frame, buffer: bytearray) -> None:
        """Write the frame's header into the start of *buffer*, then send the buffer."""
        wire_size = len(buffer) - wire.HEADER_BYTES
        whole = frame._replace(sequence=self._sequence, wire_size=wire_size)
        self._sequence += 1
        buffer[: wire.HEADER_BYTES] = wire.write_header(whole, SEED, self._max_chunk_bytes)
        for begin in range(0, len(buffer), _SLICE_BYTES):
            self.sending_since = self.progress_at = trio.current_time()
            await self._stream.send_all(bytes(buffer[begin : begin + _SLICE_BYTES]))
        self.sending_since = None
        self.wire_bytes += len(buffer)


def _build_frame(kind: FrameType, key: Key, offset: int, raw_size: int = 0) -> Frame:
    return Frame(kind, object=key[0], generation=key[1], offset=offset, raw_size=raw_size)
