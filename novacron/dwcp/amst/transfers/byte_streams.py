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
from typing import Final

import trio

from novacron.dwcp.amst.transfers.client import TransferClient, resolve_node
from novacron.dwcp.amst.transfers.context import TransferContext
from novacron.dwcp.amst.transfers.messages import OpenStream, Outcome
from novacron.dwcp.errors import (
    LinkLostError,
    StreamDeniedError,
    TransferLimitError,
    TransferRefusedError,
)
from novacron.dwcp.link import Link, Transmission
from novacron.errors import DwcpError, NovaCronError

logger = logging.getLogger("novacron.dwcp.streams")

MAX_STREAMS: Final = 64
"""Streams that peers may have open at once; each buffers one window."""
MAX_WINDOW_BYTES: Final = 64 << 20
DEFAULT_WINDOW_BYTES: Final = 4 << 20
_CHUNK_BYTES: Final = 1 << 18
"""The maximum read size, a trade-off between overhead and latency."""
_REASON_TIMEOUT_SECONDS: Final = 1.0
"""How long to wait for the link to report why a stream broke."""
_numbers = itertools.count(1)
_FIRST_REVERSE_NUMBER: Final = 1 << 31
_SERVICE: Final = re.compile(r"[a-z][a-z0-9.-]{0,63}")


def next_object_number() -> int:
    """Allocate the next outgoing object number; wraps after two billion."""
    return next(_numbers) % (_FIRST_REVERSE_NUMBER - 1) + 1


class ByteStream(trio.abc.HalfCloseableStream):
    """One end of a byte stream to *service*; *peer* is the id of the node at the other end."""

    def __init__(self, end: socket.socket, peer: str, service: str) -> None:
        self.peer = peer
        self.service = service
        self.sending: Transmission | None = None
        """The object on the link that carries this end's bytes."""
        self._stream = trio.SocketStream(trio.socket.from_stdlib_socket(end))
        self._failure: DwcpError | None = None
        self._settled = trio.Event()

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
        await self._stream.aclose()

    def _set_outcome(self, failure: DwcpError | None) -> None:
        """Record how the receive direction ended; later calls are ignored."""
        if not self._settled.is_set():
            self._failure = failure
            self._settled.set()


StreamHandler = Callable[[ByteStream], Awaitable[None]]
"""Serves a stream that a peer opened; the stream is closed when the handler returns."""


class ByteStreams:
    def __init__(self, context: TransferContext) -> None:
        self._context = context
        self._handlers: dict[str, StreamHandler] = {}
        self._serving = 0

    def register(self, service: str, handler: StreamHandler) -> None:
        """Register the stream handler of *service*; raise ValueError if taken or invalid."""
        if not _SERVICE.fullmatch(service):
            raise ValueError(f"invalid service name {service!r} for byte streams")
        if service in self._handlers:
            raise ValueError(f"byte stream service {service} already has a handler")
        self._handlers[service] = handler

    def remove_handler(self, service: str) -> None:
        self._handlers.pop(service, None)

    async def open(
        self, node: str, service: str, *, window_bytes: int = DEFAULT_WINDOW_BYTES
    ) -> ByteStream:
        """Open a byte stream to *service* on *node*; the caller must close it.

        At most *window_bytes* are unread per direction, which caps the data per round trip.

        Raises:
          TransferRefusedError: the node does not offer the service.
          NovaCronError: the node is unreachable.
        """
        context = self._context
        peer = await resolve_node(context.network, node)
        link, number = await context.links.link_to(peer), next_object_number()
        id, back = secrets.token_bytes(16), _FIRST_REVERSE_NUMBER + number
        request = OpenStream(id, link.link_id, number, back, window_bytes, service)
        return await self._attach(
            link, request, TransferClient(context.network, context.bodies, peer)
        )

    async def accept(self, link: Link, request: OpenStream) -> None:
        """Accept a peer's byte stream and start its handler; raise DwcpError to refuse it."""
        handler = self._handlers.get(request.service)
        if handler is None:
            raise TransferRefusedError(
                f"this node has no service {request.service!r} for byte streams"
            )
        if request.back < _FIRST_REVERSE_NUMBER or request.window > MAX_WINDOW_BYTES:
            raise StreamDeniedError("invalid byte stream request")
        if self._serving >= MAX_STREAMS:
            raise TransferLimitError(f"too many open byte streams (limit {MAX_STREAMS})")
        stream = await self._attach(link, request, None)
        self._serving += 1
        self._context.start(self._run_stream_handler, handler, stream)

    async def _attach(
        self, link: Link, request: OpenStream, client: TransferClient | None
    ) -> ByteStream:
        """Connect a socket pair to the link; the opener also sends *request* via *client*."""
        out, back = (request.number, request.back) if client else (request.back, request.number)
        ours, links = socket.socketpair()
        with links:
            async with contextlib.AsyncExitStack() as undo:
                undo.callback(ours.close)
                stream = ByteStream(ours, link.peer, request.service)
                receiving = link.receive_pipe(back, links.fileno(), window_bytes=request.window)
                undo.push_async_callback(_close_transmissions, receiving)
                if client is not None:
                    await client.request(request, Outcome)
                chunk_bytes = min(_CHUNK_BYTES, link.max_chunk_bytes)
                stream.sending = link.send_pipe(
                    out, links.fileno(), chunk_bytes=chunk_bytes, window_bytes=request.window
                )
                self._context.start(self._supervise, stream, stream.sending, receiving)
                undo.pop_all()
        return stream

    async def _run_stream_handler(self, handler: StreamHandler, stream: ByteStream) -> None:
        extra = {"peer": stream.peer, "service": stream.service}
        try:
            await handler(stream)
        except (NovaCronError, trio.BrokenResourceError, trio.ClosedResourceError) as exc:
            logger.info("byte stream failed: %s", exc, extra=extra)
        except Exception:
            # One stream's handler must not end the component.
            logger.exception("byte stream handler failed", extra=extra)
        finally:
            self._serving -= 1
            with trio.CancelScope(shield=True), contextlib.suppress(trio.BrokenResourceError):
                await stream.aclose()

    async def _supervise(
        self, stream: ByteStream, sending: Transmission, receiving: Transmission
    ) -> None:
        """Wait for both directions of a stream to end; a failure of one aborts the other."""

        async def wait_for_direction_end(transmission: Transmission, settle: bool) -> None:
            """Wait until the stream's sending or receiving half ends, and record the outcome."""
            try:
                await transmission.wait()
            except DwcpError as exc:
                stream._set_outcome(exc)
                nursery.cancel_scope.cancel()
            else:
                if settle:
                    stream._set_outcome(None)

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait_for_direction_end, sending, False)
                nursery.start_soon(wait_for_direction_end, receiving, True)
        finally:
            stream._set_outcome(
                LinkLostError("the byte stream was aborted", why="the node is shutting down")
            )
            await _close_transmissions(sending, receiving)


async def _close_transmissions(*objects: Transmission) -> None:
    with trio.CancelScope(shield=True):
        for transmission in objects:
            await transmission.aclose()
