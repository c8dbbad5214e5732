"""Protocol v1: a link over one TLS stream, in Python alone.

Used by nodes without the C extension or libcrypto, and by their peers. Frames are those of v3
(``wire.py``) with stream, epoch and seed 0, and sequences from 1 in both directions. TLS encrypts
them, and each payload's checksum is verified before it is written. Losing the stream ends the link;
transfers then resume on a new one.

Chunks are read (one ahead), verified and written in worker threads. The link times out if the peer
stops reading, stalls mid-frame or stops acknowledging. Liveness of an idle link is left to the
control session.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Container
from typing import ClassVar, Final, TypeVar

import trio

from novacron._native.handover import Handover
from novacron.dwcp.amst.links.v1.base import Key, V1Transmission
from novacron.dwcp.amst.links.v1.inbound import LinkReceiver
from novacron.dwcp.amst.links.v1.objects import BLOCK_BYTES, ReceivingObject, SendingObject
from novacron.dwcp.amst.links.v1.outbound import ByteStream, LinkSender, NodeRateLimit
from novacron.dwcp.amst.links.v1.pipes import ReceivingPipe, SendingPipe
from novacron.dwcp.amst.links.wire import Frame, FrameType
from novacron.dwcp.errors import LinkLostError
from novacron.dwcp.link import (
    Coding,
    Have,
    LinkCounters,
    LinkStatistics,
    Source,
    StreamStatistics,
    Target,
)
from novacron.errors import DwcpError, LocalProtocolError, NovaCronError

T = TypeVar("T")

STALL_TIMEOUT_SECONDS: Final = 30.0
"""How long the peer may stop reading or stall mid-frame."""
_ACK_TIMEOUT_FACTOR: Final = 4
"""Multiplier for the acknowledgement timeout, since the peer may be waiting for its disk."""
_STORE_TASKS: Final = 4
_BYE_TIMEOUT_SECONDS: Final = 1.0


class LinkMisuseError(DwcpError, LocalProtocolError):
    code: ClassVar[str] = "dwcp.link_misuse"


class V1Link:
    """A :class:`~novacron.dwcp.link.Link` over a single *stream*, which it owns.

    Args:
      send_window: The peer's *receive_window*: the maximum bytes in flight.
      receive_window: The maximum payload bytes buffered here.
      received: Bytes already read from the stream.
      stall_seconds: Time without progress after which the link is lost.
    """

    protocol: int = 1
    transport: str = "tls"
    codecs: tuple[str, ...] = ("raw",)
    encrypted: bool = True

    def __init__(
        self,
        stream: ByteStream,
        *,
        peer: str,
        link_id: bytes = bytes(16),
        max_chunk_bytes: int,
        send_window: int,
        receive_window: int,
        nursery: trio.Nursery,
        received: bytes = b"",
        stall_seconds: float = STALL_TIMEOUT_SECONDS,
        node_limit: NodeRateLimit | None = None,
    ) -> None:
        self.peer = peer
        self.link_id = link_id
        self.max_chunk_bytes = max_chunk_bytes
        self._stream = stream
        self._stall_seconds = stall_seconds
        self._threads = trio.CapacityLimiter(_STORE_TASKS + 1)
        self.outbound = LinkSender(
            stream, max_chunk_bytes, send_window, node_limit or NodeRateLimit()
        )
        self.inbound = LinkReceiver(
            stream, self.outbound, max_chunk_bytes, receive_window, received
        )
        self._nursery = nursery
        self._scope = trio.CancelScope()
        self._reason: DwcpError | None = None
        self._ended = trio.Event()
        self._stopped = trio.Event()
        self._bad_frames = 0
        nursery.start_soon(self._run_io_tasks)

    @property
    def busy(self) -> bool:
        """Whether an object or byte stream is open."""
        return bool(self.outbound.active or self.inbound.active)

    def send_object(
        self,
        number: int,
        generation: int,
        source: Source,
        *,
        chunk_bytes: int,
        priority: int = 1,
        limit_bps: int = 0,
        have: Have | None = None,
    ) -> SendingObject:
        key = self._check_transmission_args((number, generation), self.outbound.active, chunk_bytes)
        transmission = SendingObject(self, key, source, chunk_bytes, have, priority, limit_bps)
        self.outbound.add_transmission(transmission)
        return transmission

    def receive_object(
        self,
        number: int,
        generation: int,
        target: Target,
        *,
        chunk_bytes: int,
        have: Have | None = None,
    ) -> ReceivingObject:
        key = self._check_transmission_args((number, generation), self.inbound.active, chunk_bytes)
        transmission = ReceivingObject(self, key, target, chunk_bytes, have)
        self.inbound.active[key] = transmission
        return transmission

    def send_pipe(
        self,
        number: int,
        fd: int | Handover,
        *,
        chunk_bytes: int,
        priority: int = 0,
        window_bytes: int,
        lane: int = 0,
        coding: Coding | None = None,
    ) -> SendingPipe:
        """Start sending the bytes read from *fd* to the peer as an ordered stream."""
        self._check_transmission_args((number, 0), self.outbound.active, None)
        if not 0 < chunk_bytes <= self.max_chunk_bytes or window_bytes <= 0:
            raise LinkMisuseError("cannot send a byte stream", why="invalid chunk or window size")
        transmission = SendingPipe(
            self, number, _descriptor(fd), chunk_bytes, priority, window_bytes
        )
        self.outbound.add_transmission(transmission)
        self._nursery.start_soon(transmission.run)
        return transmission

    def receive_pipe(
        self, number: int, fd: int | Handover, *, window_bytes: int, lane: int = 0
    ) -> ReceivingPipe:
        """Start writing an ordered byte stream from the peer to *fd*."""
        self._check_transmission_args((number, 0), self.inbound.active, None)
        if window_bytes <= 0:
            raise LinkMisuseError(
                "cannot receive a byte stream", why="the window size must be positive"
            )
        transmission = ReceivingPipe(self, number, _descriptor(fd), window_bytes)
        self.inbound.active[transmission.key] = transmission
        self._nursery.start_soon(transmission.run)
        return transmission

    def limit(self, bytes_per_second: int) -> None:
        """Set the link's sending rate limit; 0 removes it."""
        self.outbound.set_rate_limit(bytes_per_second)

    def statistics(self) -> LinkStatistics:
        """Return the link's traffic counters and the statistics of its single stream."""
        out, idle = self.outbound, self.outbound.idle_seconds
        streams = 0 if self._ended.is_set() else 1
        counters = LinkCounters(
            sent_bytes=out.sent_bytes,
            received_bytes=self.inbound.received_bytes,
            wire_sent_bytes=out.wire_bytes,
            wire_received_bytes=self.inbound.wire_bytes,
            duplicate_bytes=self.inbound.duplicate_bytes,
            bad_frames=self._bad_frames,
            limited_ns=int(idle["limited"] * 1e9),
            starved_ns=int(idle["starved"] * 1e9),
            window_ns=int(idle["window"] * 1e9),
            in_flight_bytes=out.in_flight_bytes,
            streams=streams,
        )
        stream = StreamStatistics(
            id=0,
            state="open",
            mover=self.transport,
            sent_bytes=counters.sent_bytes,
            received_bytes=counters.received_bytes,
            wire_sent_bytes=counters.wire_sent_bytes,
            wire_received_bytes=counters.wire_received_bytes,
            in_flight_bytes=counters.in_flight_bytes,
        )
        return LinkStatistics(counters, [stream] * streams)

    def end(self, reason: DwcpError) -> None:
        """Abort the link with *reason*; the caller must still close it."""
        if self._reason is None:
            self._reason = reason
            self._ended.set()
            self._scope.cancel()
            for transmission in self._active_transmissions():
                transmission.finish(self._link_lost_error())

    async def wait_ended(self) -> DwcpError:
        await self._ended.wait()
        assert self._reason is not None
        return self._reason

    async def aclose(self) -> None:
        self.end(LinkLostError("the link was closed locally"))
        with trio.CancelScope(shield=True):
            await self._stopped.wait()
            for transmission in self._active_transmissions():
                await transmission.aclose()
        await trio.lowlevel.cancel_shielded_checkpoint()

    async def run_in_thread(self, function: Callable[..., T], *arguments: object) -> T:
        return await trio.to_thread.run_sync(function, *arguments, limiter=self._threads)

    def count_received_bytes(self, size: int) -> None:
        self.inbound.received_bytes += size

    def remove_transmission(self, transmission: V1Transmission) -> None:
        """Forget an object or byte stream that was aborted."""
        self.outbound.remove_transmission(transmission)
        self.inbound.remove_transmission(transmission)

    def _active_transmissions(self) -> list[V1Transmission]:
        """Return the sends and receives in progress on this protocol version 1 link."""
        return [*self.outbound.active.values(), *self.inbound.active.values()]

    async def _run_io_tasks(self) -> None:
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    for task in (
                        self.inbound.receive,
                        self.outbound.send_loop,
                        self.outbound.prefetch_loop,
                        self._detect_stalls,
                    ):
                        nursery.start_soon(self._end_link_if_task_fails, task)
                    for _ in range(_STORE_TASKS):
                        nursery.start_soon(self._end_link_if_task_fails, self.inbound.store_loop)
        finally:
            self.end(LinkLostError("the link ended", why="aborted locally"))
            with trio.CancelScope(shield=True):
                await self._send_bye_and_close()
            self._stopped.set()

    async def _end_link_if_task_fails(self, task: Callable[[], Awaitable[None]]) -> None:
        try:
            await task()
        except DwcpError as exc:
            self._bad_frames += not isinstance(exc, LinkLostError)
            self.end(exc)
        except NovaCronError as exc:  # from the underlying stream
            why = f"{exc.what}: {exc.why}" if exc.why else exc.what
            self.end(LinkLostError(f"the link to {self.peer} was lost", why=why))

    async def _send_bye_and_close(self) -> None:
        with trio.move_on_after(_BYE_TIMEOUT_SECONDS):
            # BYE cannot follow a partly sent frame.
            if self.outbound.sending_since is None:
                with contextlib.suppress(NovaCronError):
                    await self.outbound.send_frame(Frame(FrameType.BYE), b"")
        await self._stream.aclose()

    def _check_transmission_args(
        self, key: Key, taken: Container[Key], chunk_bytes: int | None
    ) -> Key:
        if self._reason is not None:
            raise self._link_lost_error()
        if not key[0] or key in taken:
            raise LinkMisuseError(
                "cannot start the transmission", why=f"object number {key[0]} is reserved or in use"
            )
        if chunk_bytes is not None and not (
            BLOCK_BYTES <= chunk_bytes <= self.max_chunk_bytes and chunk_bytes % BLOCK_BYTES == 0
        ):
            raise LinkMisuseError(
                "cannot start the transmission", why=f"invalid chunk size of {chunk_bytes} bytes"
            )
        return key

    def _link_lost_error(self) -> LinkLostError:
        return LinkLostError("the link ended", why=str(self._reason))

    async def _detect_stalls(self) -> None:
        while True:
            await trio.sleep(self._stall_seconds / 4)
            now, since = trio.current_time(), self.outbound.sending_since
            if since is not None and now - since > self._stall_seconds:
                raise self._stalled_error("read no data")
            if (
                self.inbound.is_mid_frame
                and now - self.inbound.last_received_at > self._stall_seconds
            ):
                raise self._stalled_error("stalled mid-frame")
            if (
                self.outbound.has_unacked
                and now - self.outbound.progress_at > self._stall_seconds * _ACK_TIMEOUT_FACTOR
            ):
                raise self._stalled_error("sent no acknowledgement")

    def _stalled_error(self, what: str) -> LinkLostError:
        return LinkLostError(
            f"the link to {self.peer} was lost", why=f"the peer {what} for too long"
        )


def _descriptor(end: int | Handover) -> int:
    if isinstance(end, Handover):
        raise LinkMisuseError("cannot open a byte stream", why="protocol v1 carries no buffers")
    return end
