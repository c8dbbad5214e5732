"""The receiving half of a v1 link: each frame is checked, stored and acknowledged."""

from __future__ import annotations

from collections import deque
from typing import Final, TypeAlias

import trio

from novacron.dwcp.amst.links import wire
from novacron.dwcp.amst.links.v1.base import Key, V1Transmission
from novacron.dwcp.amst.links.v1.objects import ReceivingObject
from novacron.dwcp.amst.links.v1.outbound import SEED, ByteStream, LinkSender
from novacron.dwcp.amst.links.v1.pipes import ReceivingPipe
from novacron.dwcp.amst.links.wire import Ack, AckKind, ErrorNumber, Frame, FrameError, FrameType
from novacron.dwcp.errors import LinkLostError

Receiving: TypeAlias = ReceivingObject | ReceivingPipe

_MAX_QUEUED: Final = 65536
"""Reading pauses when this many frames await storing or ACKs await sending."""


class LinkReceiver:
    def __init__(
        self,
        stream: ByteStream,
        outbound: LinkSender,
        max_chunk_bytes: int,
        window_bytes: int,
        received: bytes,
    ) -> None:
        self.active: dict[Key, Receiving] = {}
        self.is_mid_frame = False
        self.last_received_at = trio.current_time()
        self.received_bytes = 0
        self.duplicate_bytes = 0
        self.wire_bytes = 0
        self._stream = stream
        self._outbound = outbound
        self._max_chunk_bytes = max_chunk_bytes
        self._window_bytes = window_bytes
        self._input = bytearray(received)
        self._sequence = 1
        self._arrived: deque[tuple[ReceivingObject, Frame, bytearray]] = deque()
        self._delivered = trio.lowlevel.ParkingLot()
        self._unwritten_bytes = 0

    def remove_transmission(self, transmission: V1Transmission) -> None:
        if self.active.get(transmission.key) is transmission:
            del self.active[transmission.key]

    async def receive(self) -> None:
        """Read and dispatch frames until an error occurs.

        Raises:
          LinkLostError: the stream or the link ended.
          FrameError, ChecksumError: the peer violated the protocol.
        """
        while True:
            header = await self._read_exactly(wire.HEADER_BYTES)
            frame = wire.read_header(header, SEED, self._max_chunk_bytes)
            if (frame.stream, frame.epoch, frame.sequence) != (0, 0, self._sequence):
                raise FrameError("protocol violation by the peer", why="frame out of order")
            if frame.type != FrameType.DATA and (frame.flags or frame.codec):
                raise FrameError("protocol violation by the peer", why="lanes were not negotiated")
            self._sequence += 1
            await self._wait_for_space(frame)
            payload = await self._read_exactly(frame.wire_size)
            self.wire_bytes += len(header) + len(payload)
            self._dispatch_frame(frame, payload)

    async def _wait_for_space(self, frame: Frame) -> None:
        """Wait for buffer space for *frame*; never blocks if the peer respects the window."""
        size = frame.raw_size if frame.type == FrameType.DATA else 0
        while (
            (size and self._unwritten_bytes and self._unwritten_bytes + size > self._window_bytes)
            or len(self._arrived) >= _MAX_QUEUED
            or len(self._outbound.acks) >= _MAX_QUEUED
        ):
            await self._outbound.acks_taken.park()

    async def _read_exactly(self, size: int) -> bytearray:
        buffer = bytearray(size)
        filled = min(size, len(self._input))
        buffer[:filled] = self._input[:filled]
        del self._input[:filled]
        self.last_received_at = trio.current_time()
        self.is_mid_frame = filled > 0 or size != wire.HEADER_BYTES
        while filled < size:
            data = await self._stream.receive_some()
            if not data:
                raise LinkLostError("the link was lost", why="the peer closed the connection")
            self.last_received_at = trio.current_time()
            self.is_mid_frame = True
            count = min(len(data), size - filled)
            buffer[filled : filled + count] = data[:count]
            self._input += data[count:]
            filled += count
        self.is_mid_frame = False
        return buffer

    def _dispatch_frame(self, frame: Frame, payload: bytearray) -> None:
        match frame.type:
            case FrameType.DATA:
                self._handle_chunk_frame(frame, payload)
            case FrameType.ZERO:
                self._handle_zero_run_frame(frame, payload)
            case FrameType.SEGMENT | FrameType.END:
                self._handle_byte_stream_frame(frame, payload)
            case FrameType.ACK:
                for ack in wire.read_acks(payload):
                    self._outbound.handle_ack(ack)
            case FrameType.BYE:
                raise LinkLostError("the link ended", why="the peer closed the link")
            case _:
                raise FrameError(
                    "protocol violation by the peer", why="unexpected hello on an open link"
                )

    def _find_receiver(self, frame: Frame) -> Receiving | None:
        """Return the transmission that *frame* belongs to, or refuse the frame and return None."""
        transmission = self.active.get((frame.object, frame.generation))
        if transmission is None:
            self._refuse_frame(frame, ErrorNumber.NOT_FOUND)
        elif transmission.error is not None:
            self._refuse_frame(frame, ErrorNumber.SYSTEM)
            return None
        return transmission

    def _handle_chunk_frame(self, frame: Frame, payload: bytearray) -> None:
        transmission = self._find_receiver(frame)
        if transmission is None:
            return
        if not isinstance(transmission, ReceivingObject) or not transmission.expects(
            frame.offset, frame.raw_size
        ):
            self._reject_invalid_frame(transmission, frame)
        elif transmission.claim_chunk(frame.offset):
            self._unwritten_bytes += frame.raw_size
            self._arrived.append((transmission, frame, payload))
            self._delivered.unpark_all()
        else:
            self.duplicate_bytes += frame.raw_size
            self._send_ack(AckKind.CHUNK, frame, frame.raw_size)

    def _handle_zero_run_frame(self, frame: Frame, payload: bytearray) -> None:
        size = wire.read_zero_run(frame, payload)
        transmission = self._find_receiver(frame)
        if transmission is None:
            return
        if not isinstance(transmission, ReceivingObject) or not transmission.is_valid_zero_run(
            frame.offset, size
        ):
            self._reject_invalid_frame(transmission, frame)
            return
        self._arrived.append((transmission, frame, payload))
        self._delivered.unpark_all()

    def _handle_byte_stream_frame(self, frame: Frame, payload: bytearray) -> None:
        content = bytes(wire.check_content(payload)) if frame.type == FrameType.SEGMENT else b""
        transmission = self._find_receiver(frame)
        if transmission is None:
            return
        if not isinstance(transmission, ReceivingPipe):
            self._reject_invalid_frame(transmission, frame)
            return
        transmission.on_segment(frame.offset, content)
        self._send_ack(AckKind.SEGMENT, frame, len(content))

    def _reject_invalid_frame(self, transmission: V1Transmission, frame: Frame) -> None:
        why = "the offset or size does not match the object"
        transmission.finish(FrameError("the peer sent an invalid frame", why=why))
        self._refuse_frame(frame, ErrorNumber.PROTOCOL)

    def _refuse_frame(self, frame: Frame, number: ErrorNumber, os_errno: int = 0) -> None:
        self._outbound.queue_refusal((frame.object, frame.generation), number, os_errno)

    def _send_ack(self, kind: AckKind, frame: Frame, size: int) -> None:
        self._outbound.queue_ack(Ack(kind, frame.object, frame.generation, frame.offset, size))

    async def store_loop(self) -> None:
        """Write received chunks until cancelled; several tasks run this concurrently."""
        while True:
            if not self._arrived:
                await self._delivered.park()
                continue
            transmission, frame, payload = self._arrived.popleft()
            try:
                await self._write_and_ack_chunk(transmission, frame, payload)
            finally:
                if frame.type == FrameType.DATA:
                    self._unwritten_bytes -= frame.raw_size

    async def _write_and_ack_chunk(
        self, transmission: ReceivingObject, frame: Frame, payload: bytearray
    ) -> None:
        if transmission.aborted:
            self._refuse_frame(frame, ErrorNumber.NOT_FOUND)
            return
        if transmission.error is not None:
            self._refuse_frame(frame, ErrorNumber.SYSTEM)
            return
        if frame.type == FrameType.DATA:
            kind, size = AckKind.CHUNK, frame.raw_size
            failure = await transmission.store(frame.offset, payload)
            self.received_bytes += 0 if failure else size
        else:
            kind, size = AckKind.ZERO, wire.read_zero_run(frame, payload)
            failure = await transmission.store_zeros(frame.offset, size)
        if failure:
            self._refuse_frame(frame, ErrorNumber.SYSTEM, failure)
            return
        self._send_ack(kind, frame, size)
        transmission.finish_if_done()
