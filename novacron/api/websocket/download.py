"""Sends a stream as the body of a plain ``GET``, which a browser or curl can save to a file."""

from __future__ import annotations

import math
import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Any
from urllib.parse import quote

import trio

from novacron.api.errors import UpgradeRequiredError
from novacron.api.rest.call import Disconnected
from novacron.http.asgi import Receive, Scope, Send
from novacron.http.websocket import unwrap_group

_UNSAFE_IN_QUOTES = re.compile(r"[^A-Za-z0-9._ -]")


def _headers(name: str = "", size_bytes: int | None = None) -> list[tuple[bytes, bytes]]:
    """Whatever the name and the content are, a browser saves the file, and never renders it."""
    disposition = "attachment"
    if name:
        plain, encoded = _UNSAFE_IN_QUOTES.sub("_", name), quote(name, safe="")
        disposition += f"; filename=\"{plain}\"; filename*=UTF-8''{encoded}"
    headers = [
        (b"content-type", b"application/octet-stream"),
        (b"content-disposition", disposition.encode()),
    ]
    return headers if size_bytes is None else [*headers, (b"content-length", b"%d" % size_bytes)]


class HttpDownload:
    """An HTTP download with the WebSocket interface. On failure the body is left unterminated."""

    def __init__(
        self, scope: Scope, receive: Receive, send: Send, *, names_file: bool = False
    ) -> None:
        """With *names_file*, the stream's first message has the file's name and size."""
        if scope.get("http_version") == "1.0":
            raise UpgradeRequiredError(
                "cannot download with HTTP/1.0",
                why="the client could not tell a partial file from a complete one",
                remedy="use HTTP/1.1; in nginx, set proxy_http_version 1.1",
            )
        self._deadline = scope["state"]["deadline"]
        self._stopping = scope["state"]["stopping"]
        self._receive = receive
        self._send = send
        self._complete = False
        self._awaits_name = names_file
        self._held_back: bytes | None = b"" if names_file else None
        """The last byte so far. A client that has all of a stated length takes the file as whole."""

    async def run(
        self, work: Callable[[HttpDownload], Awaitable[None]], guard: Callable[[], Awaitable[None]]
    ) -> bool:
        """Run *work* until *guard* raises; return False on shutdown, or raise Disconnected."""
        try:
            with self._stopping.cancel_scope() as stop:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(guard)
                    # The server silently discards data sent to a disconnected client.
                    nursery.start_soon(self._cancel_on_disconnect, nursery.cancel_scope)
                    await work(self)
                    nursery.cancel_scope.cancel()
        except ExceptionGroup as group:
            raise unwrap_group(group) from None
        if self._complete:
            await self._send({"type": "http.response.body", "body": self._held_back or b""})
        elif not stop.cancelled_caught:
            raise Disconnected
        return self._complete

    async def accept(self) -> None:
        """Start the download: lift the request timeout and send the response headers."""
        self._deadline.deadline = math.inf
        if not self._awaits_name:
            await self._start(_headers())

    async def _start(self, headers: list[tuple[bytes, bytes]]) -> None:
        await self._send({"type": "http.response.start", "status": 200, "headers": headers})

    async def receive(self) -> None:
        """Block forever, since a downloading client sends no messages."""
        await trio.sleep_forever()

    async def send(self, data: bytes) -> None:
        """Send *data* as the next chunk of the response body."""
        if self._held_back is not None and data:
            data, self._held_back = self._held_back + data[:-1], data[-1:]
        await self._send({"type": "http.response.body", "body": data, "more_body": True})

    async def send_json(self, content: Mapping[str, Any]) -> None:
        """Mark the download complete if *content* is the end marker, or start it with its name."""
        if self._awaits_name:
            self._awaits_name = False
            await self._start(_headers(content["name"], content["size_bytes"]))
        self._complete = content.get("end") is True

    async def _cancel_on_disconnect(self, scope: trio.CancelScope) -> None:
        while (await self._receive())["type"] != "http.disconnect":
            pass
        scope.cancel()
