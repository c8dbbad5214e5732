"""Byte streams between services of two nodes, such as those of a live migration.

The opener picks the object numbers of both directions: its own from the lower half, like its files,
and the reverse one from the upper half, which the peer never allocates. So one request suffices,
and both ends can receive before they send.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import re
import secrets
import socket
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio

from novacron._native.handover import MAX_BUFFER_BYTES, Handover
from novacron.dwcp.amst.links.supervisor import IDLE
from novacron.dwcp.amst.transfers.client import (
    REQUEST_TIMEOUT_SECONDS,
    TransferClient,
    resolve_node,
)
from novacron.dwcp.amst.transfers.messages import OpenLane, OpenStream, Outcome
from novacron.dwcp.errors import (
    LinkLostError,
    StreamDeniedError,
    TransferLimitError,
    TransferRefusedError,
)
from novacron.dwcp.link import LANES, Link, Traffic, Transmission
from novacron.errors import DwcpError, NovaCronError
from novacron.network.starting import retry_while_starting
from novacron.record import Record

if TYPE_CHECKING:
    from novacron.dwcp.amst.transfers.stream_context import StreamContext

logger = logging.getLogger("novacron.dwcp.streams")

MAX_STREAMS: Final = 64
"""Streams that peers may have open at once; each buffers one window."""
MAX_BUFFER_STREAMS: Final = 256
"""The same for streams of buffers, of which one migration opens several."""
MAX_WINDOW_BYTES: Final = 64 << 20
DEFAULT_WINDOW_BYTES: Final = 4 << 20
_CHUNK_BYTES: Final = 1 << 18
"""The maximum read size, a trade-off between overhead and latency."""
_QUEUE_BYTES: Final = 1 << 20
"""Bytes that wait between the engine and the local end of a stream."""
_REASON_TIMEOUT_SECONDS: Final = 1.0
"""How long to wait for the link to report why a stream broke."""
_CLOSE_NOTICE_SECONDS: Final = 5.0
"""How long to wait for the peer to say why it has closed a link."""
_numbers = itertools.count(1)
_FIRST_REVERSE_NUMBER: Final = 1 << 31
_SERVICE: Final = re.compile(r"[a-z][a-z0-9.-]{0,63}")


def next_object_number() -> int:
    """Allocate the next outgoing object number; wraps after two billion."""
    return next(_numbers) % (_FIRST_REVERSE_NUMBER - 1) + 1


class ByteStream(trio.abc.HalfCloseableStream):
    """One end of a byte stream to *service*; *peer* is the id of the node at the other end.

    If the engine works on an attached socket, the stream may only be waited for and closed.
    """

    def __init__(self, end: socket.socket, peer: str, service: str, lane: int = 0) -> None:
        self.peer = peer
        self.service = service
        self.lane = lane
        self.sending: Transmission | None = None
        """The object on the link that carries this end's bytes."""
        self.receiving: Transmission | None = None
        self._buffers: Handover | None = None
        self._stream = trio.SocketStream(trio.socket.from_stdlib_socket(end))
        self._attached = False
        self._broken: DwcpError | None = None
        self._ended = trio.Event()
        self._failure: DwcpError | None = None
        self._settled = trio.Event()

    @property
    def buffers(self) -> Handover:
        """The queue that carries the opener's data, if the stream was opened with *buffers*."""
        assert self._buffers is not None
        return self._buffers

    def yield_to_migrations(self) -> None:
        """Send as bulk data: behind migrations and control traffic, but ahead of most files."""
        if self.sending is not None:
            self.sending.prioritise(Traffic.STATE)

    async def wait_closed(self) -> None:
        """Wait until both directions have ended; raise trio.BrokenResourceError if one broke."""
        await self._ended.wait()
        if self._broken is not None:
            raise trio.BrokenResourceError(str(self._broken)) from self._broken

    def fileno(self) -> int:
        """The socket, to hand to another program. After that the stream may only be closed."""
        return self._stream.socket.fileno()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send *data*; raise trio.BrokenResourceError if the link or the peer's end closed."""
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        """Receive data, or b"" at a clean EOF; raise trio.BrokenResourceError if broken."""
        try:
            data = await self._stream.receive_some(max_bytes)
        except trio.BrokenResourceError:
            with trio.move_on_after(_REASON_TIMEOUT_SECONDS):
                await self._settled.wait()
            self._raise_if_link_failed()
            raise
        if not data:
            # The socket also reports EOF when the link breaks, so check the link's outcome.
            await self._settled.wait()
            self._raise_if_link_failed()
        return data

    def _raise_if_link_failed(self) -> None:
        if self._failure is not None:
            raise trio.BrokenResourceError(str(self._failure)) from self._failure

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        self._hang_up()
        await self._stream.aclose()

    def _hang_up(self) -> None:
        """End what closing this process's socket would leave open."""
        if self._buffers is not None:
            self._buffers.abandon()
        if self._attached:
            with contextlib.suppress(OSError):
                self._stream.socket.shutdown(socket.SHUT_RDWR)

    def _end(self, failure: DwcpError | None) -> None:
        """Record how the whole stream ended."""
        self._set_outcome(failure)
        self._broken = failure
        self._hang_up()
        self._ended.set()

    def _set_outcome(self, failure: DwcpError | None) -> None:
        """Record how the receive direction ended; later calls are ignored."""
        if not self._settled.is_set():
            self._failure = failure
            self._settled.set()


StreamHandler = Callable[[ByteStream], Awaitable[None]]
"""Serves a stream that a peer opened; the stream is closed when the handler returns."""
SocketSupplier = Callable[[str], Awaitable[socket.socket]]
"""Returns the socket to attach to a stream of the given node; raises NovaCronError to refuse it."""


class _Service(Record):
    handler: StreamHandler
    compress: bool
    attach: SocketSupplier | None
    buffers: bool


class ByteStreams:
    def __init__(self, context: StreamContext) -> None:
        self._context = context
        self._services: dict[str, _Service] = {}
        self._serving = {False: 0, True: 0}
        """Streams that peers have open, by whether they carry buffers."""

    def register(
        self,
        service: str,
        handler: StreamHandler,
        *,
        compress: bool = False,
        attach: SocketSupplier | None = None,
        buffers: bool = False,
    ) -> None:
        """Register the stream handler of *service*; raise ValueError if taken or invalid.

        The options are those of :meth:`open`, for this end.
        """
        if not _SERVICE.fullmatch(service):
            raise ValueError(f"invalid service name {service!r} for byte streams")
        if service in self._services:
            raise ValueError(f"byte stream service {service} already has a handler")
        self._services[service] = _Service(handler, compress, attach, buffers)

    def remove_handler(self, service: str) -> None:
        self._services.pop(service, None)

    async def supports_lanes(self, node: str) -> bool:
        """Return whether the link to *node* carries buffers; raise NovaCronError if unreachable."""
        peer = await resolve_node(self._context.network, node)
        return LANES in (await self._link_once_started(peer)).codecs

    async def _link_once_started(self, peer: str) -> Link:
        links = self._context.links
        return await retry_while_starting(lambda _: links.link_to(peer), REQUEST_TIMEOUT_SECONDS)

    async def open(
        self,
        node: str,
        service: str,
        *,
        window_bytes: int = DEFAULT_WINDOW_BYTES,
        compress: bool = False,
        lane: int = 0,
        attach: socket.socket | None = None,
        buffers: bool = False,
    ) -> ByteStream:
        """Open a byte stream to *service* on *node*; the caller must close it.

        Args:
          window_bytes: The most bytes unread per direction, which caps the data per round trip.
          compress: Encode what this end sends as ``dwcp.hde`` says, if the node can decode it.
          lane: Streams on different lanes use different connections and threads.
          attach: A socket for the engine to read and write. The stream owns it, even on failure.
          buffers: Send through :attr:`ByteStream.buffers`; see :meth:`supports_lanes`.

        Raises:
          TransferRefusedError: the node does not offer the service.
          NovaCronError: the node is unreachable, or is still starting at the timeout.
        """
        context = self._context

        async def open_on(link: Link) -> ByteStream:
            if buffers and LANES not in link.codecs:
                raise TransferRefusedError(f"the link to node {peer} does not support lanes")
            id, number = secrets.token_bytes(16), next_object_number()
            back = _FIRST_REVERSE_NUMBER + number
            plain = OpenStream(id, link.link_id, number, back, window_bytes, service)
            request = OpenLane(plain, lane if LANES in link.codecs else 0, buffers)
            client = TransferClient(context.network, context.bodies, peer)
            # A failed attempt closes its socket.
            own = None if attach is None else attach.dup()
            return await self._connect(link, request, client, own, compress=compress)

        with attach or contextlib.nullcontext():
            peer = await resolve_node(context.network, node)
            link = await self._link_once_started(peer)
            try:
                return await open_on(link)
            except LinkLostError:
                # The peer may close an unused link while the request is on its way.
                if not await _was_closed_as_idle(link):
                    raise
            return await open_on(await self._link_once_started(peer))

    async def accept(self, link: Link, request: OpenLane) -> None:
        """Accept a peer's byte stream and start its handler; raise DwcpError to refuse it."""
        stream, buffers = request.stream, request.buffers
        service = self._services.get(stream.service)
        if service is None:
            # Components register their services until the node is READY.
            self._context.network.defer_unless_ready()
            raise TransferRefusedError(
                f"this node has no service {stream.service!r} for byte streams"
            )
        if (
            stream.back < _FIRST_REVERSE_NUMBER
            or stream.window > MAX_WINDOW_BYTES
            or buffers != service.buffers
            or (buffers and LANES not in link.codecs)
        ):
            raise StreamDeniedError("invalid byte stream request")
        limit = MAX_BUFFER_STREAMS if buffers else MAX_STREAMS
        if self._serving[buffers] >= limit:
            raise TransferLimitError(f"too many open byte streams (limit {limit})")
        self._serving[buffers] += 1
        try:
            attach = await service.attach(link.peer) if service.attach is not None else None
            accepted = await self._connect(link, request, None, attach, compress=service.compress)
            self._context.start(self._run_stream_handler, service, accepted)
        except BaseException:
            self._serving[buffers] -= 1
            raise

    async def _connect(
        self,
        link: Link,
        request: OpenLane,
        client: TransferClient | None,
        attach: socket.socket | None,
        *,
        compress: bool,
    ) -> ByteStream:
        """Connect this end to the link; the opener also sends *request* via *client*."""
        plain, lane = request.stream, request.lane
        out, back = (plain.number, plain.back) if client else (plain.back, plain.number)
        ours, links = socket.socketpair() if attach is None else (attach, None)
        async with contextlib.AsyncExitStack() as undo:
            with links or contextlib.nullcontext():
                undo.callback(ours.close)
                source: int | Handover = (links or ours).fileno()
                target = source
                if attach is not None:
                    # The engine then writes larger pieces, and is woken less often.
                    attach.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _QUEUE_BYTES)
                stream = ByteStream(ours, link.peer, plain.service, lane)
                stream._attached = attach is not None
                if request.buffers:
                    queue = Handover(min(MAX_BUFFER_BYTES, link.max_chunk_bytes), _QUEUE_BYTES)
                    stream._buffers = queue
                    source, target = (queue, target) if client else (source, queue)
                stream.receiving = link.receive_pipe(
                    back, target, window_bytes=plain.window, lane=lane
                )
                undo.push_async_callback(_close_transmissions, stream.receiving)
                if client is not None:
                    message = request if lane or request.buffers else plain
                    await retry_while_starting(
                        lambda seconds: client.request(message, Outcome, timeout_seconds=seconds),
                        REQUEST_TIMEOUT_SECONDS,
                    )
                stream.sending = link.send_pipe(
                    out,
                    source,
                    chunk_bytes=min(_CHUNK_BYTES, link.max_chunk_bytes),
                    window_bytes=plain.window,
                    lane=lane,
                    coding=self._context.coding if compress else None,
                )
                undo.push_async_callback(_close_transmissions, stream.sending)
                self._context.start(self._supervise, stream, stream.sending, stream.receiving)
                undo.pop_all()
        return stream

    async def _run_stream_handler(self, service: _Service, stream: ByteStream) -> None:
        extra = {"peer": stream.peer, "service": stream.service}
        try:
            await service.handler(stream)
        except (NovaCronError, trio.BrokenResourceError, trio.ClosedResourceError) as exc:
            logger.info("byte stream failed: %s", exc, extra=extra)
        except Exception:
            # One stream's handler must not end the component.
            logger.exception("byte stream handler failed", extra=extra)
        finally:
            self._serving[service.buffers] -= 1
            with trio.CancelScope(shield=True), contextlib.suppress(trio.BrokenResourceError):
                await stream.aclose()

    async def _supervise(
        self, stream: ByteStream, sending: Transmission, receiving: Transmission
    ) -> None:
        """Wait for both directions of a stream to end; a failure of one aborts the other."""
        failure: DwcpError | None = None

        async def wait_for_direction_end(transmission: Transmission, settle: bool) -> None:
            """Wait until the stream's sending or receiving half ends, and record the outcome."""
            nonlocal failure
            try:
                await transmission.wait()
            except DwcpError as exc:
                failure = failure or exc
                stream._set_outcome(exc)
                nursery.cancel_scope.cancel()
            else:
                if settle:
                    stream._set_outcome(None)

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait_for_direction_end, sending, False)
                nursery.start_soon(wait_for_direction_end, receiving, True)
        except BaseException:
            failure = LinkLostError("the byte stream was aborted", why="the node is shutting down")
            raise
        finally:
            await _close_transmissions(sending, receiving)
            stream._end(failure)


async def _was_closed_as_idle(link: Link) -> bool:
    with trio.move_on_after(_CLOSE_NOTICE_SECONDS):
        return (await link.wait_ended()).why.endswith(IDLE)
    return False


async def _close_transmissions(*objects: Transmission) -> None:
    with trio.CancelScope(shield=True):
        for transmission in objects:
            await transmission.aclose()
