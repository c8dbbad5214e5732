"""Links of protocol v3: many TCP or RDMA streams, driven by the C engine (``nc_amst.h``).

The engine's threads read, compress, encrypt (``native/src/amst/nc_amst_encryption.c``) and send the chunks.
Python starts objects and waits for events; nothing here runs for each chunk, and no call blocks.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron._native.ffi import NativeNotFoundError, Pointer, native, struct_to_record
from novacron._native.hde import CODECS
from novacron._native.rdma import RdmaChannel
from novacron.dwcp.amst.links.native_objects import (
    EngineFailure,
    EventDispatcher,
    NativeTransmission,
    coding_fields,
    source_fields,
    storage_fields,
)
from novacron.dwcp.amst.links.native_statistics import read_streams
from novacron.dwcp.amst.links.negotiation import MAX_STREAMS
from novacron.dwcp.errors import LinkLostError, StreamDeniedError
from novacron.dwcp.link import (
    LANES,
    Coding,
    Have,
    LinkCounters,
    LinkStatistics,
    Source,
    StreamStatistics,
    Target,
    chunk_count,
)
from novacron.errors import DwcpError, NativeError
from novacron.record import Record

if TYPE_CHECKING:
    from novacron._native.handover import Handover

MAX_EVENTS_PER_POLL: Final = 64
MAX_STREAM_EVENTS: Final = 1024
"""Stream event queue size; overflow is dropped, since :meth:`NativeLink.streams` has the state."""

# Keyed by the enum values in nc_amst.h.
_STREAM_CHANGES: Final = {1: "up", 2: "lost", 3: "closed"}

_LOSS_REASONS: Final = {
    "PROTOCOL": "protocol violation by the peer",
    "INTEGRITY": "a frame was corrupt",
    "DENIED": "the peer failed link authentication",
    "TIMEOUT": "the peer timed out",
    "MEMORY": "out of memory",
    "CLOSED": "the connection was closed",
}


class StreamEvent(Record):
    kind: str
    """``up``, ``lost`` or ``closed``."""
    stream_id: int
    reason: str
    """Why the stream was lost."""


class NativeEngine:
    """The node's C transport engine; create it with :meth:`open`, stop it with :meth:`aclose`."""

    def __init__(self, options: dict[str, int]) -> None:
        self._c = c = native()
        c_options = c.ffi.new("struct nc_amst_options *", options)
        self._pointer = c.result(
            "struct nc_amst *", "cannot start the AMST engine", c.lib.nc_amst_open, c_options
        )
        self._polled = c.ffi.new("struct nc_amst_event[]", MAX_EVENTS_PER_POLL)
        self._events = EventDispatcher(c.lib.nc_amst_event_fd(self._pointer), self._poll_events)
        self._links: dict[int, NativeLink] = {}
        self._dispatching = trio.CancelScope()
        self._closed = False

    @classmethod
    async def open(
        cls, nursery: trio.Nursery, *, threads: int, limit_bps: int = 0, encode_cpu: float = 0.0
    ) -> NativeEngine:
        """Start the engine's threads, and its event dispatch task in *nursery*.

        Args:
          encode_cpu: Cores that encoding may use; 0 for one per thread.

        Raises:
          NativeError: the extension or libcrypto is unusable, or threads cannot be started.
        """
        hundredths = max(1, round(encode_cpu * 100)) if encode_cpu else 0
        options = {"threads": threads, "limit_bps": limit_bps, "encode_cpu": hundredths}
        self = await trio.to_thread.run_sync(cls, options)
        await nursery.start(self._dispatch_events)
        return self

    def set_rate_limit(self, bytes_per_second: int) -> None:
        if not self._closed:
            self._c.lib.nc_amst_limit(self._pointer, bytes_per_second)

    def open_link(
        self,
        *,
        peer: str,
        link_id: bytes,
        secret: bytes | bytearray,
        context: bytes,
        initiator: bool,
        encrypt: bool,
        max_chunk_bytes: int,
        send_window: int,
        receive_window: int,
        codecs: Sequence[str] = ("raw",),
        link_bps: int = 0,
    ) -> NativeLink:
        """Open a link in the engine; the caller must wipe *secret* and close the link.

        Args:
          codecs: The codecs that both ends can decode.
          link_bps: The expected path bandwidth in bytes per second; 0 if unknown.

        Raises:
          NativeError: a size is invalid.
        """
        c = self._c
        options = c.ffi.new("struct nc_amst_link_options *")
        options.tag = tag = next(self._events.tags)
        options.initiator = initiator
        options.encrypt = encrypt
        options.max_chunk = max_chunk_bytes
        options.send_window = send_window
        options.receive_window = receive_window
        options.link_bps = link_bps
        options.codecs = sum(1 << number for number, name in enumerate(CODECS) if name in codecs)
        if "delta" in codecs:
            options.codecs |= c.lib.NC_AMST_DELTA
        if "sealed" in codecs:
            options.codecs |= c.lib.NC_AMST_SEALED
        if LANES in codecs:
            options.codecs |= c.lib.NC_AMST_LANES
        c.ffi.memmove(options.id, link_id, 16)
        c.ffi.memmove(options.context, context, 32)
        c.ffi.memmove(options.secret, secret, 32)
        what = "cannot open the link"
        try:
            pointer = c.result(
                "struct nc_amst_link *", what, c.lib.nc_amst_link_open, self._pointer, options
            )
        finally:
            c.lib.nc_crypto_wipe(options.secret, 32)
        link = NativeLink(self, pointer, options, peer, tuple(codecs))
        self._events.handlers[tag] = link._handle_engine_event
        self._links[tag] = link
        return link

    async def aclose(self) -> None:
        """Close every link, then stop the engine's threads. Idempotent."""
        if self._closed:
            return
        self._closed = True
        with trio.CancelScope(shield=True):
            for link in list(self._links.values()):
                await link.aclose()
            self._dispatching.cancel()
            pointer, self._pointer = self._pointer, None
            await trio.to_thread.run_sync(self._c.lib.nc_amst_close, pointer)

    async def _dispatch_events(self, *, task_status: trio.TaskStatus[None]) -> None:
        with self._dispatching:
            task_status.started()
            await self._events.dispatch_until(trio.Event())

    def _poll_events(self) -> Pointer:
        """Fetch the next batch of pending events from the C transport engine."""
        if not self._pointer:  # the task was woken just before it was cancelled
            return ()
        count = self._c.lib.nc_amst_poll(self._pointer, self._polled, MAX_EVENTS_PER_POLL)
        return self._polled[0:count]


class NativeLink:
    """A :class:`~novacron.dwcp.link.Link` driven by the C engine."""

    protocol: int = 3

    def __init__(
        self,
        engine: NativeEngine,
        pointer: Pointer,
        options: Pointer,
        peer: str,
        codecs: tuple[str, ...],
    ) -> None:
        self.peer = peer
        self.codecs = codecs
        self.link_id = bytes(options.id)
        self.encrypted = bool(options.encrypt)
        self.max_chunk_bytes: int = options.max_chunk
        self.transport = "tcp"
        self.lanes = 1
        """The connections that the open byte streams need, to have one for each lane."""
        self.on_lanes_changed: Callable[[], None] = lambda: None
        self._c = native()
        self._engine = engine
        self._events = engine._events
        self._tag: int = options.tag
        self._pointer = pointer
        self._objects: set[NativeTransmission] = set()
        self._ended = trio.Event()
        self._stopped = trio.Event()
        self._closing = False
        self._reason: DwcpError | None = None
        self._event_sender, self.stream_events = trio.open_memory_channel[StreamEvent](
            MAX_STREAM_EVENTS
        )

    @property
    def busy(self) -> bool:
        """Whether an object or byte stream is open."""
        return bool(self._objects)

    @property
    def is_sending(self) -> bool:
        return any(transmission.is_sending for transmission in self._objects)

    def add_dialled(self, sock: socket.socket, stream_id: int) -> None:
        """Take ownership of a dialled socket, even on failure, and send the hello on it.

        Raises:
          LinkLostError: the link has ended.
        """
        if why := self._adopt_connection(self._c.lib.nc_amst_link_dialled, sock, stream_id):
            raise LinkLostError("cannot add a connection to the link", why=why)

    def add_accepted_socket(self, sock: socket.socket, hello: bytes) -> None:
        """Take ownership of an accepted socket, even on failure, and verify its *hello*.

        Raises:
          StreamDeniedError: the hello fails authentication.
        """
        if why := self._adopt_connection(
            self._c.lib.nc_amst_link_accepted, sock, hello, len(hello)
        ):
            raise StreamDeniedError("data connection refused", why=why)

    def add_rdma(self, channel: RdmaChannel, stream_id: int) -> None:
        """Take ownership of a connected RDMA channel, even on failure, and add it as a stream.

        Raises:
          LinkLostError: the link has ended, or the stream id was already used.
        """
        if why := self._adopt_connection(self._c.lib.nc_amst_link_rdma, channel, stream_id):
            raise LinkLostError("cannot add an RDMA channel to the link", why=why)

    def _adopt_connection(
        self, function: Pointer, connection: socket.socket | RdmaChannel, *more: Any
    ) -> str:
        """Hand *connection* to the engine; return the refusal reason, or "" on success."""
        if self._closing:
            connection.close()
            raise self._link_lost_error()
        try:
            self._c.call("cannot add a stream", function, self._pointer, connection.detach(), *more)
        except NativeError as exc:
            return exc.why
        return ""

    def retire_stream(self, stream_id: int) -> None:
        """Close a stream once its in-flight data has arrived; ignore an unknown stream."""
        if not self._closing:
            self._c.lib.nc_amst_link_retire(self._pointer, stream_id, self._c.ffi.NULL)

    def drop_stream(self, stream_id: int) -> None:
        """Close a stream at once, and resend its chunks on the others; ignore an unknown stream."""
        if not self._closing:
            self._c.lib.nc_amst_link_drop(self._pointer, stream_id)

    def streams(self) -> list[StreamStatistics]:
        if self._stopped.is_set():
            return []
        return read_streams(self._pointer, MAX_STREAMS)

    def counters(self) -> LinkCounters:
        """Return the link's cumulative traffic counters; all zero once it has stopped."""
        if self._stopped.is_set():
            return LinkCounters()
        info = self._c.ffi.new("struct nc_amst_link_info *")
        self._c.lib.nc_amst_link_info(self._pointer, info)
        return struct_to_record(LinkCounters, info)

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
    ) -> NativeTransmission:
        fields = source_fields(source, have)
        fields.update(number=number, generation=generation, chunk=chunk_bytes)
        fields.update(priority=priority, limit_bps=limit_bps)
        return self._start_object_transfer(self._c.lib.nc_amst_send, fields, sending=True)

    def receive_object(
        self,
        number: int,
        generation: int,
        target: Target,
        *,
        chunk_bytes: int,
        have: Have | None = None,
    ) -> NativeTransmission:
        fields = storage_fields(target, have)
        fields.update(number=number, generation=generation, chunk=chunk_bytes)
        return self._start_object_transfer(self._c.lib.nc_amst_receive, fields, sending=False)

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
    ) -> NativeTransmission:
        """Start sending the bytes read from *fd* to the peer as an ordered stream."""
        fields = coding_fields(coding) | {"number": number, "window": window_bytes, "lane": lane}
        fields.update(chunk=chunk_bytes, priority=priority)
        return self._start_pipe(fd, fields, sending=True)

    def receive_pipe(
        self, number: int, fd: int | Handover, *, window_bytes: int, lane: int = 0
    ) -> NativeTransmission:
        """Start writing an ordered byte stream from the peer to *fd*."""
        fields = {"number": number, "window": window_bytes, "lane": lane}
        return self._start_pipe(fd, fields, sending=False)

    def limit(self, bytes_per_second: int) -> None:
        """Set the link's sending rate limit; 0 removes it."""
        if not self._closing:
            self._c.lib.nc_amst_link_limit(self._pointer, bytes_per_second)

    def set_pacing_rate(self, bytes_per_second: int) -> None:
        """Set the total pacing rate of the link's TCP streams; 0 disables pacing."""
        if not self._closing:
            self._c.lib.nc_amst_link_pace(self._pointer, bytes_per_second)

    def set_max_senders(self, count: int) -> None:
        """Limit the number of streams that send payload; 0 for no limit."""
        if not self._closing:
            self._c.lib.nc_amst_link_senders(self._pointer, count)

    def set_weight(self, priority: int, weight: int) -> None:
        """Set the scheduling weight (1 to 1000) of traffic class 1, 2 or 3."""
        c = self._c
        c.call("cannot set a weight", c.lib.nc_amst_link_weight, self._pointer, priority, weight)

    def set_congestion(self, stream_id: int, name: str) -> str:
        """Set an open stream's congestion control; return the error text, or "" if none."""
        if self._closing:
            return ""
        c, what = self._c, f"stream {stream_id} cannot use {name!r}"
        try:
            c.call(what, c.lib.nc_amst_link_congestion, self._pointer, stream_id, name.encode())
        except NativeError as exc:
            stream_closed = isinstance(exc, NativeNotFoundError) and not self._has_stream(stream_id)
            return "" if stream_closed else exc.why or exc.what
        return ""

    def _has_stream(self, stream_id: int) -> bool:
        return any(stream.id == stream_id for stream in self.streams())

    def statistics(self) -> LinkStatistics:
        return LinkStatistics(self.counters(), self.streams())

    def end(self, reason: DwcpError) -> None:
        """Abort the link with *reason*; the caller must still close it."""
        if self._reason is None:
            self._reason = reason
            self._ended.set()
            self._c.lib.nc_amst_link_abort(self._pointer)

    @property
    def has_ended(self) -> bool:
        return self._ended.is_set()

    async def wait_ended(self) -> DwcpError:
        await self._ended.wait()
        assert self._reason is not None
        return self._reason

    async def aclose(self) -> None:
        if self._closing:
            await self._stopped.wait()
            return
        self._closing = True
        self.end(LinkLostError("the link was closed locally"))
        with trio.CancelScope(shield=True):
            await self._events.dispatch_until(self._stopped)
            for transmission in list(self._objects):
                await transmission.aclose()
        self._c.lib.nc_amst_link_free(self._pointer)
        self._pointer = None
        del self._engine._links[self._tag], self._events.handlers[self._tag]
        self._event_sender.close()

    def _link_lost_error(self) -> LinkLostError:
        if self._reason is None:
            return LinkLostError("the transmission was aborted")
        return LinkLostError("the link ended", why=str(self._reason))

    def _count_lanes(self) -> None:
        self.lanes = 1 + max((transmission.lane for transmission in self._objects), default=0)
        self.on_lanes_changed()

    def _start_pipe(
        self, end: int | Handover, fields: dict[str, Any], *, sending: bool
    ) -> NativeTransmission:
        c = self._c
        tag = fields["tag"] = next(self._events.tags)
        fields |= {"fd": end} if isinstance(end, int) else {"handover": end.pointer}
        function = c.lib.nc_amst_pipe_send if sending else c.lib.nc_amst_pipe_receive
        struct = c.ffi.new("struct nc_amst_pipe *", fields)
        transmission = self._start_transmission(tag, function, struct, sending=sending)
        transmission.lane = fields["lane"]
        if transmission.lane:
            self._count_lanes()
        return transmission

    def _start_object_transfer(
        self, function: Pointer, fields: dict[str, Any], *, sending: bool
    ) -> NativeTransmission:
        tag = fields["tag"] = next(self._events.tags)
        struct = self._c.ffi.new(f"struct nc_amst_{'source' if sending else 'target'} *", fields)
        chunks = chunk_count(fields["size"], fields["chunk"])
        pinned = fields["memory"], fields["base_memory"]  # the engine copies everything else
        return self._start_transmission(
            tag, function, struct, sending=sending, chunks=chunks, pinned=pinned
        )

    def _start_transmission(
        self,
        tag: int,
        function: Pointer,
        struct: Pointer,
        *,
        sending: bool,
        chunks: int = 0,
        pinned: object = None,
    ) -> NativeTransmission:
        if self._reason is not None:
            raise self._link_lost_error()
        what = "cannot transfer the object" if pinned else "cannot open the byte stream"
        try:
            pointer = self._c.result(
                "struct nc_amst_object *", what, function, self._pointer, struct
            )
        except NativeError as exc:
            raise LinkLostError(what, why=exc.why) from exc
        transmission = NativeTransmission(
            self, tag, pointer, sending=sending, chunks=chunks, pinned=pinned
        )
        self._events.handlers[tag] = transmission._handle_engine_event
        self._objects.add(transmission)
        return transmission

    def _handle_engine_event(self, event: Pointer) -> None:
        """Handle the C transport engine's event that the link ended or a TCP stream changed."""
        if event.kind == self._c.lib.NC_AMST_LINK_ENDED:
            self._stopped.set()
            return
        kind = _STREAM_CHANGES[event.kind]
        reason = EngineFailure.from_event(event).reason(_LOSS_REASONS) if kind == "lost" else ""
        with contextlib.suppress(
            trio.WouldBlock, trio.BrokenResourceError, trio.ClosedResourceError
        ):
            self._event_sender.send_nowait(StreamEvent(kind, event.stream, reason))
