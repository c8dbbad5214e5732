"""Connections to one member of etcd, over HTTP/1.1: its gateway takes and gives JSON.

A request has a connection to itself, for as long as it takes; those that are idle are kept.
"""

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

from novacron.cluster.state.errors import StateAwayError, StateUnknownError
from novacron.unix_sockets import connect

CONNECT_WITHIN: Final = 2.0
CHUNK: Final = 256 * 1024
MOST_IDLE: Final = 64
MAX_QUOTED_BYTES: Final = 300

JsonObject = dict[str, Any]
Headers = Sequence[tuple[bytes, bytes]]


class Address:
    """Where a member takes clients: ``unix:PATH``, ``http://HOST:PORT`` or ``https://HOST:PORT``."""

    def __init__(self, url: str, tls: Callable[[], ssl.SSLContext] | None = None) -> None:
        self.url = url
        self._tls = tls

    async def dial(self) -> trio.abc.Stream:
        """Raises OSError, trio.BrokenResourceError."""
        if self.url.startswith("unix:"):
            return await connect(Path(self.url.removeprefix("unix:")))
        parts = urlsplit(self.url)
        assert parts.hostname is not None
        stream = await trio.open_tcp_stream(parts.hostname, parts.port or 2379)
        # A watch says nothing for hours, and its member may be gone without a word.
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


class Connection:
    """One request after the other. Whatever fails or is cancelled, the connection is of no use after it."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._http = h11.Connection(h11.CLIENT)
        self.sent = False
        """Whether a member may have the request that was begun last."""
        self.ended = False
        """Whether it takes no other request."""

    async def ask(self, path: str, body: bytes, headers: Headers) -> tuple[int, bytes]:
        status = await self.begin(path, body, headers)
        parts = []
        while part := await self.receive():
            parts.append(part)
        if self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
        else:
            # It closes behind an answer to what it did not read to the end.
            self.ended = True
        return status, b"".join(parts)

    async def begin(self, path: str, body: bytes, headers: Headers) -> int:
        """Send a request; its status."""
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
            event = await self._next()
            if isinstance(event, h11.Response):
                return event.status_code

    async def receive(self) -> bytes:
        """The next bytes of the answer; none where it has ended."""
        event = await self._next()
        return bytes(event.data) if isinstance(event, h11.Data) else b""

    async def aclose(self) -> None:
        await trio.aclose_forcefully(self._stream)

    async def _next(self) -> h11.Event:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            self._http.receive_data(bytes(await self._stream.receive_some(CHUNK)))
        if isinstance(event, h11.ConnectionClosed):
            raise trio.BrokenResourceError("the member closed the connection")
        assert isinstance(event, h11.Event)
        return event


LOST: Final = (OSError, trio.BrokenResourceError, trio.ClosedResourceError, h11.ProtocolError)
"""The exceptions of a broken connection."""


def read_answer(url: str, status: int, body: bytes) -> JsonObject:
    """The JSON object in *body*. etcd refuses in plain text what does not reach its gateway, and so
    does a proxy.

    Raises:
      StateAwayError: the request was refused in plain text, which the error repeats.
      StateUnknownError: the same, with a status that does not say whether it was carried out.
    """
    with contextlib.suppress(ValueError):
        answer = json.loads(body or b"{}")
        if isinstance(answer, dict):
            return answer
    text = " ".join(body[:MAX_QUOTED_BYTES].decode(errors="replace").split())
    kind = StateAwayError if 300 <= status < 500 else StateUnknownError
    raise kind(
        url,
        why=f"the answer is not JSON (HTTP status {status}): {text}",
        remedy="run etcd with --enable-grpc-gateway=true; with etcd's authentication on, use a "
        "client certificate without a common name",
    )


class Connections:
    """The connections to one member."""

    def __init__(self, address: Address, headers: Headers = ()) -> None:
        self.address = address
        self.headers = headers
        self._idle: list[Connection] = []

    async def ask(self, path: str, body: JsonObject) -> tuple[int, JsonObject]:
        """The status and the answer.

        Raises:
          StateAwayError: the member does not have the request.
          StateUnknownError: it may have it.
        """
        data = json.dumps(body, separators=(",", ":")).encode()
        connection = self._idle.pop() if self._idle else await self.dial()
        try:
            status, answer = await connection.ask(path, data, self.headers)
        except LOST as exc:
            await connection.aclose()
            # The others are to the same process, which has gone or is going.
            await self.aclose()
            kind = StateUnknownError if connection.sent else StateAwayError
            raise kind(self.address.url, why=str(exc) or type(exc).__name__) from exc
        except BaseException:
            await connection.aclose()
            raise
        if not connection.ended and len(self._idle) < MOST_IDLE:
            self._idle.append(connection)
        else:
            await connection.aclose()
        return status, read_answer(self.address.url, status, answer)

    async def dial(self) -> Connection:
        """Raises StateAwayError."""
        try:
            with trio.fail_after(CONNECT_WITHIN):
                return Connection(await self.address.dial())
        except (*LOST, trio.TooSlowError) as exc:
            raise StateAwayError(self.address.url, why=str(exc) or "no connection in time") from exc

    async def aclose(self) -> None:
        """Harmless when repeated; the next request makes a new connection."""
        idle, self._idle = self._idle, []
        with trio.CancelScope(shield=True):
            for connection in idle:
                await connection.aclose()
