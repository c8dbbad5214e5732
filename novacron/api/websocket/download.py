"""Sends a stream as the body of a plain ``GET``, which a browser or curl can save to a file."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import trio

from novacron.api.errors import UpgradeRequiredError
from novacron.api.rest.call import Disconnected
from novacron.http.asgi import Receive, Scope, Send
from novacron.http.websocket import unwrap_group

_HEADERS = ((b"content-type", b"application/octet-stream"), (b"content-disposition", b"attachment"))


class HttpDownload:
    """An HTTP download with the WebSocket interface. On failure the body is left unterminated."""

    def __init__(self, scope: Scope, receive: Receive, send: Send) -> None:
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
            await self._send({"type": "http.response.body", "body": b""})
        elif not stop.cancelled_caught:
            raise Disconnected
        return self._complete

    async def accept(self) -> None:
        """Start the download: lift the request timeout and send the response headers."""
        self._deadline.deadline = math.inf
        await self._send({"type": "http.response.start", "status": 200, "headers": _HEADERS})

    async def receive(self) -> None:
        """Block forever, since a downloading client sends no messages."""
        await trio.sleep_forever()

    async def send(self, data: bytes) -> None:
        """Send *data* as the next chunk of the response body."""
        await self._send({"type": "http.response.body", "body": data, "more_body": True})

    async def send_json(self, content: Mapping[str, Any]) -> None:
        """Mark the download complete if *content* is the end marker. Sends nothing."""
        self._complete = content.get("end") is True

    async def _cancel_on_disconnect(self, scope: trio.CancelScope) -> None:
        while (await self._receive())["type"] != "http.disconnect":
            pass
        scope.cancel()
