"""Links of protocol v3: many TCP or RDMA streams, driven by the C engine (``nc_amst.h``).

The engine's threads read, compress, encrypt (``native/src/nc_amst_encryption.c``) and send the chunks.
Python starts objects and waits for events; nothing here runs for each chunk, and no call blocks.
"""

from __future__ import annotations

import contextlib
import itertools
import socket
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import trio

from novacron._native.ffi import NativeNotFoundError, Pointer, native, record_of
from novacron._native.hde import CODECS
from novacron._native.rdma import Channel
from novacron.dwcp.amst.links.native_objects import (
    Failure,
    NativeTransmission,
    source_fields,
    storage_fields,
)
from novacron.dwcp.amst.links.negotiation import MAX_STREAMS
from novacron.dwcp.errors import LinkLostError, StreamDeniedError
from novacron.dwcp.link import (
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

EVENTS_AT_ONCE: Final = 64
STREAM_EVENTS: Final = 1024
"""Stream events that wait to be read. A link has at most 256 streams, and one that nobody redials
makes no new ones; what does not fit even so is dropped, since :meth:`NativeLink.streams` tells."""

# By the numbers of the enums in nc_amst.h.
_STREAM_CHANGES: Final = {1: "up", 2: "lost", 3: "closed"}
_STREAM_STATES: Final = {1: "greeting", 2: "open", 3: "retiring"}
_TRANSPORTS: Final = {1: "tcp", 2: "rdma"}

_LOSSES: Final = {
    "PROTOCOL": "the peer broke the protocol",
    "INTEGRITY": "a frame did not arrive as it was sent",
    "DENIED": "the peer did not prove the link's keys",
    "TIMEOUT": "the peer did not answer in time",
    "MEMORY": "out of memory",
    "CLOSED": "the connection was closed",
}


class StreamEvent(Record):
    kind: str
    """``up``, ``lost`` or ``closed``."""
    stream_id: int
    reason: str
    """Why it was lost."""


class Events:
    """Passes the engine's events to the links and objects that they concern.

    Args:
      fd: Readable when *poll* has events.
    """

    def __init__(self, fd: int, poll: Callable[[], Iterable[Pointer]]) -> None:
        self.tags = itertools.count(1)
        """The engine names a link or an object in its events by such a number."""
        self.handlers: dict[int, Callable[[Pointer], None]] = {}
        self._fd = fd
        self._poll = poll
        self._polling = False
        self._waiters = trio.lowlevel.ParkingLot()

    async def until(self, done: trio.Event) -> None:
        """Dispatch events until a handler sets *done*. Any waiting task can dispatch, so that objects
        can still be closed when the engine's own task was cancelled."""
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


class NativeEngine:
    """The engine of a node. Made by :meth:`open`, ended by :meth:`aclose`."""

    def __init__(self, options: dict[str, int]) -> None:
        self._c = c = native()
        wanted = c.ffi.new("struct nc_amst_options *", options)
        self._pointer = c.result(
            "struct nc_amst *", "the AMST engine cannot be started", c.lib.nc_amst_open, wanted
        )
        self._polled = c.ffi.new("struct nc_amst_event[]", EVENTS_AT_ONCE)
        self._events = Events(c.lib.nc_amst_event_fd(self._pointer), self._poll)
        self._links: dict[int, NativeLink] = {}
        self._dispatching = trio.CancelScope()
        self._closed = False

    @classmethod
    async def open(
        cls, nursery: trio.Nursery, *, threads: int, limit_bps: int = 0, encode_cpu: float = 0.0
    ) -> NativeEngine:
        """Start the threads, and the task that listens to them in *nursery*.

        Args:
          encode_cpu: Cores that encoding may use; 0: as many as there are threads.

        Raises:
          NativeError: the extension or libcrypto cannot be used, or there are no threads to be had.
        """
        hundredths = max(1, round(encode_cpu * 100)) if encode_cpu else 0
        options = {"threads": threads, "limit_bps": limit_bps, "encode_cpu": hundredths}
        self = await trio.to_thread.run_sync(cls, options)
        await nursery.start(self._dispatch)
        return self

    def limit(self, bytes_per_second: int) -> None:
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
        """The caller wipes its *secret*, and closes the link.

        Args:
          codecs: What both ends can decode.
          link_bps: Bytes a second that the path is expected to take; 0: not known.

        Raises:
          NativeError: sizes that make no sense.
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
        c.ffi.memmove(options.id, link_id, 16)
        c.ffi.memmove(options.context, context, 32)
        c.ffi.memmove(options.secret, secret, 32)
        what = "the link cannot be opened"
        try:
            pointer = c.result(
                "struct nc_amst_link *", what, c.lib.nc_amst_link_open, self._pointer, options
            )
        finally:
            c.lib.nc_crypto_wipe(options.secret, 32)
        link = NativeLink(self, pointer, options, peer, tuple(codecs))
        self._events.handlers[tag] = link._handle
        self._links[tag] = link
        return link

    async def aclose(self) -> None:
        """End every link, then the threads. Harmless when repeated."""
        if self._closed:
            return
        self._closed = True
        with trio.CancelScope(shield=True):
            for link in list(self._links.values()):
                await link.aclose()
            self._dispatching.cancel()
            pointer, self._pointer = self._pointer, None
            await trio.to_thread.run_sync(self._c.lib.nc_amst_close, pointer)

    async def _dispatch(self, *, task_status: trio.TaskStatus[None]) -> None:
        with self._dispatching:
            task_status.started()
            await self._events.until(trio.Event())

    def _poll(self) -> Pointer:
        if not self._pointer:  # the task was woken just before it was cancelled
            return ()
        count = self._c.lib.nc_amst_poll(self._pointer, self._polled, EVENTS_AT_ONCE)
        return self._polled[0:count]


class NativeLink:
    """A :class:`~novacron.dwcp.link.Link`; made by :meth:`NativeEngine.open_link`."""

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
        self._c = native()
        self._engine = engine
        self._events = engine._events
        self._tag: int = options.tag
        self._pointer = pointer
        self._objects: set[NativeTransmission] = set()
        self._over = trio.Event()
        self._gone = trio.Event()
        self._closing = False
        self._reason: DwcpError | None = None
        self._say, self.stream_events = trio.open_memory_channel[StreamEvent](STREAM_EVENTS)

    @property
    def busy(self) -> bool:
        """Whether an object or byte stream is open."""
        return bool(self._objects)

    @property
    def sends(self) -> bool:
        """Whether this end has anything left to send."""
        return any(moving.sends for moving in self._objects)

    # Streams -------------------------------------------------------------------------------

    def add_dialled(self, sock: socket.socket, stream_id: int) -> None:
        """Take over a connected socket; the link's initiator says its greeting on it.

        Raises:
          LinkLostError: the link has ended. The socket is closed all the same.
        """
        if why := self._adopt(self._c.lib.nc_amst_link_dialled, sock, stream_id):
            raise LinkLostError("a connection cannot be used", why=why)

    def add_accepted(self, sock: socket.socket, hello: bytes) -> None:
        """Take over a connection and the greeting that was read from it.

        Raises:
          StreamDeniedError: it does not prove this link's keys. The socket is closed all the same.
        """
        if why := self._adopt(self._c.lib.nc_amst_link_accepted, sock, hello, len(hello)):
            raise StreamDeniedError("a connection was refused", why=why)

    def add_rdma(self, channel: Channel, stream_id: int) -> None:
        """Take over a connected RDMA channel; the initiator's end says its greeting on it.

        Raises:
          LinkLostError: the link has ended, or the stream's id was used before. The channel is closed
            all the same.
        """
        if why := self._adopt(self._c.lib.nc_amst_link_rdma, channel, stream_id):
            raise LinkLostError("an RDMA channel cannot be used", why=why)

    def _adopt(self, function: Pointer, connection: socket.socket | Channel, *more: Any) -> str:
        """Give *connection* to the engine; returns why it was refused, or nothing."""
        if self._closing:
            connection.close()
            raise self._lost()
        try:
            self._c.call("cannot add a stream", function, self._pointer, connection.detach(), *more)
        except NativeError as exc:
            return exc.why
        return ""

    def retire(self, stream_id: int) -> None:
        """Let a stream end when what it carries has arrived; one that is gone already is no error."""
        if not self._closing:
            self._c.lib.nc_amst_link_retire(self._pointer, stream_id, self._c.ffi.NULL)

    def streams(self) -> list[StreamStatistics]:
        if self._gone.is_set():
            return []
        c = self._c
        found, count = c.ffi.new("struct nc_amst_stream_info[]", MAX_STREAMS), c.ffi.new("size_t *")
        c.lib.nc_amst_link_streams(self._pointer, found, MAX_STREAMS, count)
        return [
            record_of(
                StreamStatistics,
                info,
                state=_STREAM_STATES[info.state],
                mover=_TRANSPORTS[info.mover],
                congestion=c.text(info.congestion),
                ecn=bool(info.ecn),
                app_limited=bool(info.app_limited),
                epoch=info.epoch_sent,
            )
            for info in found[0 : min(count[0], MAX_STREAMS)]
        ]

    def counters(self) -> LinkCounters:
        if self._gone.is_set():
            return LinkCounters()
        info = self._c.ffi.new("struct nc_amst_link_info *")
        self._c.lib.nc_amst_link_info(self._pointer, info)
        return record_of(LinkCounters, info)

    # The seam ------------------------------------------------------------------------------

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
        return self._start_object(self._c.lib.nc_amst_send, fields, sending=True)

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
        return self._start_object(self._c.lib.nc_amst_receive, fields, sending=False)

    def send_pipe(
        self, number: int, fd: int, *, chunk_bytes: int, priority: int = 0, window_bytes: int
    ) -> NativeTransmission:
        tag = next(self._events.tags)
        arguments = tag, number, fd, chunk_bytes, priority, window_bytes
        return self._start(tag, self._c.lib.nc_amst_pipe_send, arguments, sending=True)

    def receive_pipe(self, number: int, fd: int, *, window_bytes: int) -> NativeTransmission:
        tag = next(self._events.tags)
        arguments = tag, number, fd, window_bytes
        return self._start(tag, self._c.lib.nc_amst_pipe_receive, arguments, sending=False)

    def limit(self, bytes_per_second: int) -> None:
        if not self._closing:
            self._c.lib.nc_amst_link_limit(self._pointer, bytes_per_second)

    def pace(self, bytes_per_second: int) -> None:
        """Spread what this end sends over its TCP streams, and over time; 0: do not."""
        if not self._closing:
            self._c.lib.nc_amst_link_pace(self._pointer, bytes_per_second)

    def senders(self, most: int) -> None:
        """Send content on at most so many of the streams; 0: on all."""
        if not self._closing:
            self._c.lib.nc_amst_link_senders(self._pointer, most)

    def weigh(self, priority: int, weight: int) -> None:
        """Set the share of traffic class 1, 2 or 3: a weight of 1 to 1000."""
        c = self._c
        c.call("cannot set a weight", c.lib.nc_amst_link_weight, self._pointer, priority, weight)

    def use_congestion(self, stream_id: int, name: str) -> str:
        """Change the congestion control of a live stream; returns why that failed, or nothing.
        A stream that is gone already is no failure."""
        if self._closing:
            return ""
        c, what = self._c, f"stream {stream_id} cannot use {name!r}"
        try:
            c.call(what, c.lib.nc_amst_link_congestion, self._pointer, stream_id, name.encode())
        except NativeError as exc:
            gone = isinstance(exc, NativeNotFoundError) and not self._has(stream_id)
            return "" if gone else exc.why or exc.what
        return ""

    def _has(self, stream_id: int) -> bool:
        return any(stream.id == stream_id for stream in self.streams())

    def statistics(self) -> LinkStatistics:
        return LinkStatistics(self.counters(), self.streams())

    def end(self, reason: DwcpError) -> None:
        """Give the link up; :meth:`wait_ended` tells *reason*. Still to be closed."""
        if self._reason is None:
            self._reason = reason
            self._over.set()
            self._c.lib.nc_amst_link_abort(self._pointer)

    @property
    def over(self) -> bool:
        """Whether it was given up; :meth:`wait_ended` returns at once."""
        return self._over.is_set()

    async def wait_ended(self) -> DwcpError:
        await self._over.wait()
        assert self._reason is not None
        return self._reason

    async def aclose(self) -> None:
        if self._closing:
            await self._gone.wait()
            return
        self._closing = True
        self.end(LinkLostError("the link was closed here"))
        with trio.CancelScope(shield=True):
            await self._events.until(self._gone)
            for moving in list(self._objects):
                await moving.aclose()
        self._c.lib.nc_amst_link_free(self._pointer)
        self._pointer = None
        del self._engine._links[self._tag], self._events.handlers[self._tag]
        self._say.close()

    # Underneath ----------------------------------------------------------------------------

    def _lost(self) -> LinkLostError:
        why = str(self._reason) if self._reason is not None else ""
        return LinkLostError("the link ended", why=why)

    def _start_object(
        self, function: Pointer, fields: dict[str, Any], *, sending: bool
    ) -> NativeTransmission:
        tag = fields["tag"] = next(self._events.tags)
        struct = self._c.ffi.new(f"struct nc_amst_{'source' if sending else 'target'} *", fields)
        chunks = chunk_count(fields["size"], fields["chunk"])
        pinned = fields["memory"], fields["base_memory"]  # the engine copies everything else
        return self._start(tag, function, (struct,), sending=sending, chunks=chunks, pinned=pinned)

    def _start(
        self,
        tag: int,
        function: Pointer,
        arguments: tuple[Any, ...],
        *,
        sending: bool,
        chunks: int = 0,
        pinned: object = None,
    ) -> NativeTransmission:
        if self._reason is not None:
            raise self._lost()
        what = "the object cannot be moved" if pinned else "the byte stream cannot be opened"
        try:
            pointer = self._c.result(
                "struct nc_amst_object *", what, function, self._pointer, *arguments
            )
        except NativeError as exc:
            raise LinkLostError(what, why=exc.why) from exc
        moving = NativeTransmission(
            self, tag, pointer, sending=sending, chunks=chunks, pinned=pinned
        )
        self._events.handlers[tag] = moving._handle
        self._objects.add(moving)
        return moving

    def _handle(self, event: Pointer) -> None:
        if event.kind == self._c.lib.NC_AMST_LINK_ENDED:
            self._gone.set()
            return
        kind = _STREAM_CHANGES[event.kind]
        reason = Failure.of(event).reason(_LOSSES) if kind == "lost" else ""
        with contextlib.suppress(
            trio.WouldBlock, trio.BrokenResourceError, trio.ClosedResourceError
        ):
            self._say.send_nowait(StreamEvent(kind, event.stream, reason))
