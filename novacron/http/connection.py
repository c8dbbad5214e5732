"""One HTTP/1.1 connection, by h11, as ASGI; an HTTP/2 preface goes to :mod:`.http2`.

Only :mod:`novacron.http.server` imports this file, and late: h11 costs 8 ms.
"""

from __future__ import annotations

import json
import time
from functools import lru_cache
from http import HTTPStatus
from importlib import import_module
from socket import IPPROTO_TCP, SO_KEEPALIVE, SOL_SOCKET, TCP_KEEPIDLE, TCP_KEEPINTVL
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

import h11
import trio

from novacron.http.asgi import AsgiApp, Message, Server, problem_document
from novacron.http.client_hello import read_client_hello
from novacron.pacing import clock

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from novacron.http.client_hello import ClientHello
    from novacron.http.http2 import Http2Connection

READ_BYTES = 64 * 1024
WRITE_BYTES = 256 * 1024
"""Each such part of a response has its own deadline, so a slow but steady reader gets all."""
CLOSE_TIMEOUT_SECONDS = 1.0
KEEPALIVE_SECONDS = 20
"""TCP keepalive for HTTP/2 clients, whose streams may last for days."""


class HttpConnection:
    """One accepted connection. A client's DER is in ``scope["state"]["client_certificate"]``."""

    def __init__(
        self,
        app: AsgiApp,
        server: Server,
        socket: trio.SocketStream,
        tls: ssl.SSLContext | None,
        choose_tls: Callable[[ClientHello], ssl.SSLContext | None] | None = None,
    ) -> None:
        self._app = app
        self._server = server
        self._socket = socket
        self._tls = tls
        self._choose_tls = choose_tls
        self._stream: trio.abc.Stream = socket
        """The socket, or the TLS stream on it once the handshake has begun."""
        self._http = h11.Connection(
            h11.SERVER, max_incomplete_event_size=server.limits.max_head_bytes
        )
        self._idle: trio.CancelScope | None = None
        """The cancel scope of the wait for a request's head."""
        self._head = b""
        """A response head that is buffered to be written with the first part of the body."""
        self._is_head_request = False
        self._client = ""
        self._disconnected = False
        self._handed_over = False
        self._http2: Http2Connection | None = None
        self._fault: h11.RemoteProtocolError | None = None
        self.established = tls is None
        """Whether the TLS handshake is done; before that, a stop has no request to wait for."""

    async def run(self) -> None:
        """Serve HTTP requests on this connection until it closes."""
        state: dict[str, Any] = {"stopping": self._server.stopping, "hand_over": self.hand_over}
        try:
            raw = self._socket.socket
            ends = {"client": raw.getpeername()[:2], "server": raw.getsockname()[:2]}
            self._client = ends["client"][0]
            if self._tls and not await self._do_tls_handshake(self._tls, state):
                return
            while request := await self._next_request():
                if (
                    request.method == b"PRI"
                    and request.http_version == b"2.0"
                    and self._server.limits.max_streams
                ):
                    await self._serve_http2({**ends, "state": state})
                    return
                if not await self._handle_request(request, {**ends, "state": dict(state)}):
                    return
        except (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
            # The peer disconnected, or the server is stopping.
            return
        finally:
            await self._close_socket()

    def stop(self) -> None:
        """Close the connection now if it is idle, otherwise after the current response."""
        if self._idle is not None:
            self._idle.cancel()
        elif self._http2 is not None:
            self._http2.stop()
        elif not self.established:
            self.abort()

    def abort(self) -> None:
        """Close the socket immediately; tasks that wait on it get an error."""
        self._disconnected = True
        self._socket.socket.close()

    def hand_over(self) -> tuple[bytes, trio.abc.Stream, trio.socket.SocketType]:
        """Lend an upgraded connection's buffered data, stream and socket until the app returns."""
        self._handed_over = True
        read, _ = self._http.trailing_data
        return read, self._stream, self._socket.socket

    async def _serve_http2(self, scope: dict[str, Any]) -> None:
        """Switch to HTTP/2, after h11 has read the first half of the preface as a request."""
        await trio.to_thread.run_sync(import_module, "novacron.http.http2")
        from novacron.http.http2 import PREFACE, Http2Connection

        if self._server.stopping.begun:
            return
        self._socket.setsockopt(SOL_SOCKET, SO_KEEPALIVE, 1)
        for option in (TCP_KEEPIDLE, TCP_KEEPINTVL):
            self._socket.setsockopt(IPPROTO_TCP, option, KEEPALIVE_SECONDS)
        scope["scheme"] = "https" if self._tls else "http"
        self._http2 = Http2Connection(self._app, self._server, self._stream, scope)
        await self._http2.run(PREFACE.partition(b"SM")[0] + self._http.trailing_data[0])

    async def _next_request(self) -> h11.Request | None:
        """Read a request head under one deadline (against slow clients); None if absent or bad."""
        event: Any = None
        if self._server.stopping.begun:
            return None
        with trio.move_on_after(self._server.limits.head_timeout) as self._idle:
            try:
                while (event := self._http.next_event()) is h11.NEED_DATA:
                    self._http.receive_data(await self._read_from_socket())
            except h11.RemoteProtocolError as exc:
                self._fault = exc
        self._idle = None
        if self._fault is not None:
            await self._send_error(self._fault.error_status_hint)
        elif isinstance(event, h11.Request):
            return event
        return None

    async def _handle_request(self, request: h11.Request, scope: dict[str, Any]) -> bool:
        """Run the application on *request*; return whether the connection can be reused."""
        self._is_head_request = request.method == b"HEAD"
        path, _, query = request.target.partition(b"?")
        scope |= {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.4"},
            "http_version": request.http_version.decode(),
            "method": request.method.decode("ascii").upper(),
            "scheme": "https" if self._tls else "http",
            "path": unquote(path.decode("ascii")),
            "raw_path": path,
            "query_string": query,
            "root_path": "",
            "headers": list(request.headers),
        }
        try:
            await self._app(scope, self._receive_asgi_message, self._send_asgi_message)
        except Exception:
            self._server.log.exception("unhandled error in an HTTP request")
            status = 500
        else:
            status = self._fault.error_status_hint if self._fault else 500
        if self._handed_over:
            return False
        if self._http.our_state is h11.SEND_RESPONSE and not self._head:
            await self._send_error(status)
            return False
        return self._start_next_cycle()

    def _start_next_cycle(self) -> bool:
        """Prepare for the next request; return False after a partial response or an unread body."""
        http = self._http
        try:
            if http.their_state is h11.SEND_BODY:
                http.next_event()  # Consume the end of a bodiless request.
        except h11.RemoteProtocolError:
            return False
        if http.our_state is not h11.DONE or http.their_state is not h11.DONE:
            return False
        http.start_next_cycle()
        return True

    async def _receive_asgi_message(self) -> Message:
        if self._http.they_are_waiting_for_100_continue:
            await self._write(
                self._http.send(h11.InformationalResponse(status_code=100, headers=[]))
            )
        try:
            while True:
                event = self._http.next_event()
                if isinstance(event, h11.Data):
                    return {"type": "http.request", "body": bytes(event.data), "more_body": True}
                if isinstance(event, h11.EndOfMessage):
                    return {"type": "http.request", "body": b"", "more_body": False}
                if event is not h11.NEED_DATA:
                    break
                self._http.receive_data(await self._read_from_socket())
            await self._wait_for_disconnect()
        except h11.RemoteProtocolError as exc:
            self._fault = exc
        except (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
            self._disconnected = True
        return {"type": "http.disconnect"}

    async def _wait_for_disconnect(self) -> None:
        """Wait for the client to close the connection after a complete request."""
        while len(self._http.trailing_data[0]) < READ_BYTES:
            data = await self._read_from_socket()
            if not data:
                return
            # A pipelined request.
            self._http.receive_data(data)
        await trio.sleep_forever()

    async def _read_from_socket(self) -> bytes:
        return bytes(await self._stream.receive_some(READ_BYTES))

    async def _send_asgi_message(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            if message["status"] == HTTPStatus.SWITCHING_PROTOCOLS:
                return  # The application writes this response itself.
            headers = [*message["headers"], (b"date", _current_date_header())]
            if self._server.stopping.begun:
                headers.append((b"connection", b"close"))
            response = h11.Response(status_code=message["status"], headers=headers)
            self._head = self._http.send(response) or b""
            return
        data, self._head = self._head, b""
        # h11 rejects a body in response to HEAD.
        if message.get("body") and not self._is_head_request:
            data += self._http.send(h11.Data(data=message["body"])) or b""
        if not message.get("more_body"):
            data += self._http.send(h11.EndOfMessage()) or b""
        await self._write(data)

    async def _send_error(self, status: int) -> None:
        """Send an error response with ``Connection: close``, unless a response has begun."""
        if self._http.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return
        detail = (
            "internal error; see the node's log"
            if status == 500
            else "the request is not valid HTTP/1.1, or its headers are too large"
        )
        code = "http.internal" if status == 500 else "http.malformed"
        problem = problem_document(status, HTTPStatus(status).phrase, detail, code=code)
        body = json.dumps(problem).encode()
        headers = [
            (b"content-type", b"application/problem+json"),
            (b"content-length", b"%d" % len(body)),
            (b"connection", b"close"),
            (b"date", _current_date_header()),
        ]
        parts = (
            h11.Response(status_code=status, headers=headers),
            *(() if self._is_head_request else (h11.Data(data=body),)),
            h11.EndOfMessage(),
        )
        await self._write(b"".join(self._http.send(part) or b"" for part in parts))

    async def _write(self, data: bytes | None) -> None:
        """Write to the client under the write timeout, shielded so that a response is not torn."""
        if self._disconnected or not data:
            return
        seconds = self._server.limits.write_timeout
        with trio.CancelScope(shield=True) as scope:
            try:
                for start in range(0, len(data), WRITE_BYTES):
                    scope.deadline = trio.current_time() + seconds
                    await self._stream.send_all(data[start : start + WRITE_BYTES])
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                self._disconnected = True
        if scope.cancelled_caught:
            self._server.log.warning(
                "a response to %s is incomplete: the client read less than %d KiB in %g s",
                self._client,
                WRITE_BYTES // 1024,
                seconds,
            )
            self.abort()

    async def _do_tls_handshake(self, context: ssl.SSLContext, state: dict[str, Any]) -> bool:
        transport = self._stream
        try:
            with trio.fail_after(self._server.limits.handshake_timeout):
                if self._choose_tls is not None:
                    hello, transport = await read_client_hello(transport)
                    context = self._choose_tls(hello) or context
                stream = trio.SSLStream(transport, context, server_side=True, https_compatible=True)
                self._stream = stream
                await stream.do_handshake()
        except (trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError):
            return False
        self.established = True
        state["client_certificate"] = stream.getpeercert(binary_form=True)
        return True

    async def _close_socket(self) -> None:
        if self._tls and not self._disconnected:
            with trio.move_on_after(CLOSE_TIMEOUT_SECONDS, shield=True):
                await self._stream.aclose()
        self.abort()


def _current_date_header() -> bytes:
    return _format_http_date(int(clock.wall()))


@lru_cache(maxsize=1)
def _format_http_date(second: int) -> bytes:
    # asctime is in English whatever the locale, and email.utils is slow to import.
    weekday, month, day, clock, year = time.asctime(time.gmtime(second)).split()
    return f"{weekday}, {day:0>2} {month} {year} {clock} GMT".encode()
