"""Protocol v1 byte streams: ordered copies from a local descriptor to one on the peer."""

from __future__ import annotations

import contextlib
import os
import socket
import stat
from abc import abstractmethod

import trio

from novacron.dwcp.amst.links.v1.base import TransmissionLink, V1Transmission
from novacron.dwcp.amst.links.wire import ErrorNumber, FrameError
from novacron.dwcp.errors import source_read_error, target_write_error
from novacron.errors import DwcpError


class V1Pipe(V1Transmission):
    """A v1 byte stream, with one task that copies between a descriptor and the link."""

    def __init__(
        self, link: TransmissionLink, number: int, descriptor: int, priority: int, window_bytes: int
    ) -> None:
        super().__init__(link, (number, 0), 0, priority, 0)
        self.window_bytes = window_bytes
        self.signal = trio.lowlevel.ParkingLot()
        self._scope = trio.CancelScope()
        self._descriptor = os.dup(descriptor)
        os.set_blocking(self._descriptor, False)
        # aclose waits for the task, even if the task has not started yet.
        self._users += 1

    async def run(self) -> None:
        """Copy the byte stream until it ends or is aborted, then close the descriptor."""
        try:
            with self._scope:
                await self._pump()
        finally:
            os.close(self._descriptor)
            self._decrement_use_count()

    @abstractmethod
    async def _pump(self) -> None:
        """Copy bytes between the descriptor and the link until end of stream."""

    def abort(self) -> None:
        super().abort()
        self._scope.cancel()

    def finish(self, error: DwcpError | None = None) -> None:
        """Complete the byte stream; an error also stops its copying task."""
        super().finish(error)
        if error is not None:
            self._scope.cancel()


class SendingPipe(V1Pipe):
    def __init__(
        self,
        link: TransmissionLink,
        number: int,
        descriptor: int,
        chunk_bytes: int,
        priority: int,
        window_bytes: int,
    ) -> None:
        super().__init__(link, number, descriptor, priority, window_bytes)
        self._chunk_bytes = chunk_bytes
        self._segment = b""
        self._sent_offset = 0
        self._delivered_offset = 0
        self._ended = False
        self._end_taken = False
        self._end_acknowledged = False

    def has_data_to_send(self) -> bool:
        if self.paused or self.finished or self.aborted:
            return False
        return bool(self._segment) or (self._ended and not self._end_taken)

    def next_segment(self) -> tuple[int, bytes]:
        """Return the next segment with its offset; an empty segment marks end of stream."""
        offset, segment = self._sent_offset, self._segment
        if not segment:
            self._end_taken = True
        self._sent_offset += len(segment)
        self._segment = b""
        self.signal.unpark_all()
        return offset, segment

    def on_acked(self, size: int) -> None:
        """Handle the acknowledgement of a segment, or of end of stream if *size* is 0."""
        if size:
            self._moved_bytes += size
        else:
            self._end_acknowledged = True
            self._finish_if_done()

    def on_read_ack(self, offset: int) -> None:
        """Advance the window after a READ ack; raise FrameError if *offset* was never sent."""
        if offset > self._sent_offset:
            raise FrameError(
                "protocol violation by the peer", why="acknowledged more data than was sent"
            )
        self._delivered_offset = max(self._delivered_offset, offset)
        self._done_bytes = self._delivered_offset
        self.signal.unpark_all()
        self._finish_if_done()

    def _finish_if_done(self) -> None:
        if self._end_acknowledged and self._delivered_offset == self._sent_offset:
            self.finish()

    async def _pump(self) -> None:
        """Read segments from the descriptor for the link to send, within the window."""
        while not self._ended:
            room = self.window_bytes - (self._sent_offset - self._delivered_offset)
            if self._segment or room <= 0:
                await self.signal.park()
                continue
            await trio.lowlevel.checkpoint()
            try:
                self._segment = os.read(self._descriptor, min(self._chunk_bytes, room))
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self._descriptor)
                continue
            except OSError as exc:
                self.finish(source_read_error(exc.strerror or str(exc)))
                return
            self._ended = not self._segment
            self._link.outbound.wake_sender()


class ReceivingPipe(V1Pipe):
    def __init__(
        self, link: TransmissionLink, number: int, descriptor: int, window_bytes: int
    ) -> None:
        super().__init__(link, number, descriptor, 0, window_bytes)
        self._waiting = bytearray()
        """Received data awaiting a write; one buffer, so tiny segments add no overhead."""
        self._arrived = 0
        self._written = 0
        self._acked_offset = 0
        self._end: int | None = None

    def on_segment(self, offset: int, segment: bytes) -> None:
        """Buffer a received segment; raise FrameError if out of order or beyond the window."""
        if self._end is not None or offset != self._arrived:
            raise FrameError(
                "protocol violation by the peer", why=f"unexpected segment at offset {offset}"
            )
        if self._arrived + len(segment) - self._written > self.window_bytes:
            raise FrameError(
                "protocol violation by the peer", why="the byte stream's window was exceeded"
            )
        if segment:
            self._waiting += segment
            self._arrived += len(segment)
        else:
            self._end = offset
        self.signal.unpark_all()

    async def _pump(self) -> None:
        """Write received segments to the descriptor and acknowledge them, until end of stream."""
        try:
            while self._end is None or self._waiting:
                if not self._waiting:
                    await self.signal.park()
                    continue
                segment, self._waiting = self._waiting, bytearray()
                await self._write_to_descriptor(segment)
                self._ack_written_bytes()
        except OSError as exc:
            self.finish(target_write_error(exc.strerror or str(exc), exc.errno))
            self._link.outbound.queue_refusal(self.key, ErrorNumber.SYSTEM, exc.errno or 0)
            return
        if stat.S_ISSOCK(os.fstat(self._descriptor).st_mode):
            with (
                socket.socket(fileno=os.dup(self._descriptor)) as sock,
                contextlib.suppress(OSError),
            ):
                sock.shutdown(socket.SHUT_WR)
        self.finish()
        self._link.outbound.queue_read_ack(self.key, self._written)

    async def _write_to_descriptor(self, segment: bytearray) -> None:
        view = memoryview(segment)
        while view:
            await trio.lowlevel.checkpoint()
            try:
                count = os.write(self._descriptor, view)
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._descriptor)
                continue
            view = view[count:]
            self._written += count
            self._done_bytes += count
            self._moved_bytes += count
            self._link.count_received_bytes(count)
            if self._written - self._acked_offset >= self.window_bytes // 4:
                self._ack_written_bytes()

    def _ack_written_bytes(self) -> None:
        if self._written != self._acked_offset:
            self._acked_offset = self._written
            self._link.outbound.queue_read_ack(self.key, self._written)
