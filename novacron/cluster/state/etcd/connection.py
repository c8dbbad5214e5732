"""HTTP/1.1 connections to one etcd member's JSON gateway: one per request, pooled when idle."""

from __future__ import annotations

import contextlib
import json
import socket
import ssl
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import h11
import trio

from novacron.cluster.state.errors import StateUnavailableError, StateUnknownError
from novacron.system.unix_sockets import connect

CONNECT_TIMEOUT_SECONDS: Final = 2.0
RECEIVE_BYTES: Final = 256 * 1024
MAX_IDLE_CONNECTIONS: Final = 64
MAX_QUOTED_BYTES: Final = 300

JsonObject = dict[str, Any]
Headers = Sequence[tuple[bytes, bytes]]


class Address:
    """An etcd client URL: ``unix:PATH``, ``http://HOST:PORT`` or ``https://HOST:PORT``."""

    def __init__(self, url: str, tls: Callable[[], ssl.SSLContext] | None = None) -> None:
        self.url = url
        self._tls = tls

    async def dial(self) -> trio.abc.Stream:
        """Open a stream to the etcd member. Raises OSError or trio.BrokenResourceError."""
        if self.url.startswith("unix:"):
            return await connect(Path(self.url.removeprefix("unix:")))
        parts = urlsplit(self.url)
        assert parts.hostname is not None
        stream = await trio.open_tcp_stream(parts.hostname, parts.port or 2379)
        # A watch can be idle for hours, and its member may vanish without closing it.
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in ((socket.TCP_KEEPIDLE, 5), (socket.TCP_KEEPINTVL, 2)):
            stream.setsockopt(socket.IPPROTO_TCP, option, value)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
        if self._tls is None:
            return stream
        secured = trio.SSLStream(
            stream, self._tls(), server_hostname=parts.hostname, https_compatible=True
        )
        await secured.do_handshake()
        return secured


class EtcdConnection:
    """An HTTP connection for sequential requests; unusable after any failure or cancellation."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._http = h11.Connection(h11.CLIENT)
        self.sent = False
        """Whether the member may have received the last request."""
        self.ended = False
        """Whether the connection cannot be reused."""

    async def post(self, path: str, body: bytes, headers: Headers) -> tuple[int, bytes]:
        """Send a POST request to etcd and return the status code and the whole body."""
        status = await self.send_request(path, body, headers)
        parts = []
        while part := await self.receive():
            parts.append(part)
        if self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
        else:
            # etcd closes the connection after responding to a request that it did not fully read.
            self.ended = True
        return status, b"".join(parts)

    async def send_request(self, path: str, body: bytes, headers: Headers) -> int:
        """Send a POST request and return the response's status code."""
        http = self._http
        self.sent = False
        length = str(len(body)).encode()
        head = h11.Request(
            method="POST",
            target=path,
            headers=[(b"host", b"etcd"), (b"content-length", length), *headers],
        )
        data = http.send(head), http.send(h11.Data(data=body)), http.send(h11.EndOfMessage())
        self.sent = True
        await self._stream.send_all(b"".join(part for part in data if part))
        while True:
            event = await self._next_http_event()
            if isinstance(event, h11.Response):
                return event.status_code

    async def receive(self) -> bytes:
        """Return the next part of the response body, or empty bytes at its end."""
        event = await self._next_http_event()
        return bytes(event.data) if isinstance(event, h11.Data) else b""

    async def aclose(self) -> None:
        await trio.aclose_forcefully(self._stream)

    async def _next_http_event(self) -> h11.Event:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            self._http.receive_data(bytes(await self._stream.receive_some(RECEIVE_BYTES)))
        if isinstance(event, h11.ConnectionClosed):
            raise trio.BrokenResourceError("etcd closed the connection")
        assert isinstance(event, h11.Event)
        return event


CONNECTION_ERRORS: Final = (
    OSError,
    trio.BrokenResourceError,
    trio.ClosedResourceError,
    h11.ProtocolError,
)


def parse_response(url: str, status: int, body: bytes) -> JsonObject:
    """Parse an etcd response body as a JSON object, or raise an error that quotes it.

    Proxies, and etcd for requests that miss its gateway, send plain-text errors. These raise
    StateUnavailableError, or StateUnknownError if the status leaves the outcome open.
    """
    with contextlib.suppress(ValueError):
        response = json.loads(body or b"{}")
        if isinstance(response, dict):
            return response
    text = " ".join(body[:MAX_QUOTED_BYTES].decode(errors="replace").split())
    kind = StateUnavailableError if 300 <= status < 500 else StateUnknownError
    raise kind(
        url,
        why=f"the response is not JSON (HTTP status {status}): {text}",
        remedy="run etcd with --enable-grpc-gateway=true; if etcd authentication is enabled, use a client certificate without a common name",
    )


class EtcdConnectionPool:
    def __init__(self, address: Address, headers: Headers = ()) -> None:
        self.address = address
        self.headers = headers
        self._idle: list[EtcdConnection] = []

    async def post(self, path: str, body: JsonObject) -> tuple[int, JsonObject]:
        """Post a JSON request to etcd and return the status code and parsed response.

        Raises StateUnknownError if the member may have received it, else StateUnavailableError.
        """
        data = json.dumps(body, separators=(",", ":")).encode()
        connection = self._idle.pop() if self._idle else await self.dial()
        try:
            status, response = await connection.post(path, data, self.headers)
        except CONNECTION_ERRORS as exc:
            await connection.aclose()
            # The idle connections lead to the same process, which is gone or exiting.
            await self.aclose()
            kind = StateUnknownError if connection.sent else StateUnavailableError
            raise kind(self.address.url, why=str(exc) or type(exc).__name__) from exc
        except BaseException:
            await connection.aclose()
            raise
        if not connection.ended and len(self._idle) < MAX_IDLE_CONNECTIONS:
            self._idle.append(connection)
        else:
            await connection.aclose()
        return status, parse_response(self.address.url, status, response)

    async def dial(self) -> EtcdConnection:
        """Open a new connection to the etcd member. Raises StateUnavailableError."""
        try:
            with trio.fail_after(CONNECT_TIMEOUT_SECONDS):
                return EtcdConnection(await self.address.dial())
        except (*CONNECTION_ERRORS, trio.TooSlowError) as exc:
            raise StateUnavailableError(
                self.address.url, why=str(exc) or "connection timed out"
            ) from exc

    async def aclose(self) -> None:
        """Close the idle connections; a later request opens a new one."""
        idle, self._idle = self._idle, []
        with trio.CancelScope(shield=True):
            for connection in idle:
                await connection.aclose()
