"""WebSocket streams, on connections that the HTTP/1.1 server hands over.

trio-websocket is imported with the first stream. It is shown a head of our own with what it needs of the
request's, so that nothing a client may send as a header reaches a second parser.
"""

from __future__ import annotations

import base64
import binascii
import json
import os
import socket
import struct
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import trio

from novacron.errors import DeniedError, NetworkError, NovaCronError, TransientError
from novacron.http.asgi import Scope, Send, find_header

if TYPE_CHECKING:
    from trio_websocket import WebSocketConnection

_TCP_NOTSENT_LOWAT = 25
"""Linux's number for it; a Python built against old headers lacks the name."""
MESSAGE = 1024 * 1024
"""Bytes of data in one message, either way."""
MOST = MESSAGE + 4096
"""Bytes of the largest message taken: a client may put a few of its own around the data."""
READ = 256 * 1024
HEARTBEAT = 20.0
"""Seconds between two signs of life: less than what routers on the way forget a quiet connection after."""
SILENCE = 150.0
"""Seconds after which a client is dead whose host acknowledged nothing. One that is alive and has no room
for more does so at least every 120 s."""
CLOSING = 1.0
"""Seconds for a client to agree to the end."""
PATIENCE = 5.0
"""Seconds that one message may wait for a client, where slow readers are cut off."""

NORMAL, GOING_AWAY, DENIED, FAILED, TRY_AGAIN = 1000, 1001, 1008, 1011, 1013
LONGEST_REASON = 123
"""Bytes that a close frame has for it."""


class StreamLostError(NetworkError, TransientError):
    """The client is gone without a word."""

    code = "http.stream_lost"


class SlowReaderError(NetworkError, TransientError):
    """The client does not take what it is sent."""

    code = "http.slow_reader"


class WebSocket:
    """One stream with a client: bytes are data, text is what the two sides tell each other.

    It is not open until :meth:`accept`: what fails before can be answered as any request.
    """

    def __init__(self, scope: Scope, send: Send, nursery: trio.Nursery) -> None:
        self._scope = scope
        self._send = send
        self._nursery = nursery
        self._connection: WebSocketConnection | None = None
        self._torn = False
        self._sent = 0
        self._too_slow = False
        self.patient = True
        """Whether a slow reader is waited for, or cut off. Set it before :meth:`accept`."""

    @property
    def accepted(self) -> bool:
        return self._connection is not None

    async def accept(self) -> None:
        """Switch the connection to WebSocket. It may last as long as it likes from here on."""
        wrap_server_stream = await trio.to_thread.run_sync(_library)
        key = find_header(self._scope["headers"], b"sec-websocket-key") or b""
        # For the metrics and the access log; the connection sends nothing of it.
        await self._send({"type": "http.response.start", "status": 101, "headers": []})
        stream = self._stream = _HandedOver(
            _HEAD % key.strip(), *self._scope["state"]["hand_over"]()
        )
        request = await wrap_server_stream(
            self._nursery, stream, max_message_size=MOST, receive_buffer_size=READ
        )
        self._connection = await request.accept()
        self._nursery.start_soon(self._keep_alive)
        self._nursery.start_soon(_watch, stream)
        if not self.patient:
            self._nursery.start_soon(self._cut_off_if_slow, stream)

    async def receive(self) -> bytes | str | None:
        """The next message; None once the client has closed.

        Raises:
          StreamLostError: it went away without closing.
        """
        from trio_websocket import ConnectionClosed

        assert self._connection is not None
        try:
            message = await self._connection.get_message()
        except ConnectionClosed as exc:
            if exc.reason is not None and exc.reason.code in (NORMAL, GOING_AWAY, 1005):
                return None
            raise _lost(exc) from exc
        return message

    async def send(self, message: bytes | str) -> None:
        """Returns once the client's host has room for more.

        Raises:
          StreamLostError: nobody is there any more.
          SlowReaderError: that took too long; *message* was sent, and last words can follow.
        """
        from trio_websocket import ConnectionClosed

        assert self._connection is not None
        torn, self._torn = self._torn, True
        try:
            await self._connection.send_message(message)
        except ConnectionClosed as exc:
            raise _lost(exc) from exc
        # Not where it was cancelled: half a message may be on its way, and nothing can follow it.
        self._torn = torn
        self._sent += 1
        if self._too_slow:
            self._too_slow = False
            raise SlowReaderError(
                "the client reads too slowly",
                why=f"it took nothing for {PATIENCE:g} s",
                remedy="open the stream again, after the last message that was read",
            )

    def offer(self, frames: bytes) -> bool:
        """Send what :func:`text_frames` made, without waiting. False: not now, use :meth:`send`."""
        assert self._connection is not None
        if self._torn or self._connection.closed or not self._stream.idle():
            return False
        if frames and not self._stream.send_nowait(frames):
            self._nursery.start_soon(self._pong)  # The rest goes out before it.
        return True

    async def tell(self, content: Mapping[str, Any]) -> None:
        """Send *content* as a text."""
        await self.send(json.dumps(content))

    async def close(self, code: int, reason: str) -> None:
        if self._connection is not None and not self._torn:
            shown = reason.encode()[:LONGEST_REASON].decode(errors="ignore")
            with trio.move_on_after(CLOSING):
                await self._connection.aclose(code, shown)

    async def _cut_off_if_slow(self, stream: _HandedOver) -> None:
        while True:
            waiting = self._sent if self._torn else None
            await trio.sleep(PATIENCE)
            if waiting == self._sent:
                self._too_slow = True
                stream.make_room()
                return

    async def _keep_alive(self) -> None:
        while True:
            await trio.sleep(HEARTBEAT)
            # Not a ping: its answer would have to wait until a slow client has read what is before
            # it. That its host acknowledges is enough, see below.
            await self._pong()

    async def _pong(self) -> None:
        from trio_websocket import ConnectionClosed

        assert self._connection is not None
        with suppress(ConnectionClosed):
            await self._connection.pong()


def text_frames(texts: Iterable[str]) -> bytes:
    """*texts* as a server sends them: the same bytes for every client."""
    from wsproto.frame_protocol import FrameProtocol

    return b"".join(map(FrameProtocol(client=False, extensions=[]).send_data, texts))


async def _watch(stream: _HandedOver) -> None:
    """End the connection once the client is dead, whatever waits for it."""
    while True:
        await trio.sleep(HEARTBEAT)
        if stream.unacknowledged() > SILENCE:
            stream.abort()
            return


async def converse(
    scope: Scope, send: Send, talk: Callable[[WebSocket], Awaitable[None]], stopped: str
) -> None:
    """Run *talk* with a stream for the request of *scope*, and close it with the reason why it ended.

    Args:
      stopped: What to tell the client where the server stops meanwhile.

    Raises whatever *talk* did; where it had accepted, the client has been told.
    """
    failure: Exception | None = None
    async with trio.open_nursery() as nursery:
        websocket = WebSocket(scope, send, nursery)
        code, reason = NORMAL, ""
        with scope["state"]["stopping"].interrupts() as stop:
            try:
                await talk(websocket)
            except Exception as exc:
                failure = cause_of(exc)
                code = _code(failure)
                reason = _told(failure, scope["state"].get("request_id", ""))
        if stop.cancelled_caught:
            code, reason = GOING_AWAY, stopped
            if not websocket.accepted:
                failure = StoppingError(stopped)
        await websocket.close(code, reason)
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


class StoppingError(NetworkError, TransientError):
    """The server stops."""

    code = "http.stopping"


def fault_of(scope: Scope) -> str | None:
    """Why the request of *scope* cannot open a WebSocket; None if it can."""
    headers = scope["headers"]
    if find_header(headers, b"sec-websocket-version") != b"13":
        return "Sec-WebSocket-Version is not 13"
    try:
        key = base64.b64decode(find_header(headers, b"sec-websocket-key") or b"", validate=True)
    except binascii.Error:
        key = b""
    return None if len(key) == 16 else "Sec-WebSocket-Key is not 16 bytes in Base64"


_HEAD = (
    b"GET / HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %s\r\n\r\n"
)


class _HandedOver(trio.abc.Stream):
    """The rest of a connection, behind a head and what had been read of it already."""

    def __init__(self, head: bytes, read: bytes, stream: trio.abc.Stream, raw: Any) -> None:
        self._first = head + read
        self._stream = stream
        self._socket = raw
        self._sending = False
        self._unsent = b""
        self._tls: Any = stream if isinstance(stream, trio.SSLStream) else None
        # Trio has no public way to write TLS without waiting. In a release without these, all wait.
        self._direct = (
            self._tls is None
            or {"_ssl_object", "_outgoing", "_inner_send_lock"} <= vars(stream).keys()
        )

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        if self._first:
            first, self._first = self._first, b""
            return first
        return await self._stream.receive_some(max_bytes)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        unsent, self._unsent = self._unsent, b""
        self._sending = True
        await self._stream.send_all(unsent + data if unsent else data)
        self._sending = False

    def idle(self) -> bool:
        """Whether the kernel has all that was sent, so that :meth:`send_nowait` may follow."""
        if self._sending or self._unsent or not self._direct:
            return False
        tls = self._tls
        return tls is None or not (tls._outgoing.pending or tls._inner_send_lock.locked())

    def send_nowait(self, data: bytes) -> bool:
        """Whether the kernel took all of *data*. The next :meth:`send_all` sends the rest, or finds
        the connection broken."""
        if self._tls is not None:
            try:
                self._tls._ssl_object.write(data)
            except OSError:
                self.abort()
                return False
            data = self._tls._outgoing.read()
        with suppress(OSError):
            data = data[os.write(self._socket.fileno(), data) :]
        if self._tls is None:
            self._unsent = data
        elif data:
            self._tls._outgoing.write(data)
        return not data

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()

    def unacknowledged(self) -> float:
        """Seconds since the client's host acknowledged anything."""
        try:
            found = self._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)
        except OSError:
            return float("inf")
        # tcpi_last_ack_recv, in milliseconds: behind 8 bytes and 12 numbers.
        milliseconds: int = struct.unpack_from("=I", found, 8 + 12 * 4)[0]
        return milliseconds / 1000

    def make_room(self) -> None:
        """Have the kernel take the last words for a client that does not read: it finds them later."""
        with suppress(OSError):
            held = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)
            if held < READ:
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, READ)
            # Trio holds what is unsent to 16 KiB.
            self._socket.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, MESSAGE)

    def abort(self) -> None:
        self._socket.close()


def _library() -> Any:
    """In a worker thread: importing it takes 40 ms."""
    from trio_websocket import wrap_server_stream

    return wrap_server_stream


def _lost(exc: Any) -> StreamLostError:
    reason = exc.reason
    said = reason.reason if reason is not None else None
    return StreamLostError(
        "the client ended the stream", why=said or "it went away without closing it"
    )


def cause_of(exc: Exception) -> Exception:
    """The original exception, out of the groups that nurseries wrap it in."""
    while isinstance(exc, ExceptionGroup):
        known = exc.subgroup(NovaCronError)
        exc = (known or exc).exceptions[0]
    return exc


def _code(failure: Exception) -> int:
    if isinstance(failure, SlowReaderError):
        return TRY_AGAIN
    return DENIED if isinstance(failure, DeniedError) else FAILED


def _told(failure: Exception, request_id: str) -> str:
    if isinstance(failure, NovaCronError):
        return f"{failure.what}: {failure.why}" if failure.why else failure.what
    return f"an unexpected error; the node's log has it as incident {request_id}"
