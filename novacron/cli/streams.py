"""WebSocket streams to a node: consoles, guest ports and exports.

Trio and trio-websocket are imported lazily, because most commands open no stream.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from novacron.cli.client import (
    NodeAnswerError,
    NodeClient,
    NodeRefusedError,
    NodeUnreachableError,
)
from novacron.errors import ApiError, TransientError

if TYPE_CHECKING:
    from trio_websocket import CloseReason, WebSocketConnection

T = TypeVar("T")

OPENING = 15.0
"""Covers the connection, TLS and the WebSocket handshake."""
CLOSING = 2.0
KEEP_ALIVE = 20.0
"""Shorter than the idle timeout of NAT routers and firewalls."""
MESSAGE = 1024 * 1024
MOST_RECEIVED = 16 * 1024 * 1024
READ = 256 * 1024

_NORMAL = 1000
_CUT = (1001, 1006, 1012)
"""Close codes of a stopping node, a broken connection and a restarting gateway."""
_PEER_LOST = "http.stream_lost"
"""The problem code sent when a relaying node loses the node that hosts the VM."""


class StreamBrokenError(ApiError, TransientError):
    """A stream ended prematurely."""

    code = "cli.stream"


class StreamCutError(StreamBrokenError):
    """A node or gateway disconnected; the stream can be reopened when it is back."""


class Stream:
    """An open WebSocket stream: binary messages are data, JSON objects are control messages."""

    def __init__(self, connection: WebSocketConnection, what: str) -> None:
        self._connection = connection
        self._what = what

    async def send(self, data: bytes | str) -> None:
        """Send one message. Raises StreamBrokenError if the connection is closed."""
        from trio_websocket import ConnectionClosed

        try:
            await self._connection.send_message(data)
        except ConnectionClosed as exc:
            raise self._broken(exc.reason) from exc

    async def tell(self, **content: Any) -> None:
        """Send a JSON object. Raises StreamBrokenError."""
        await self.send(json.dumps(content))

    async def receive(self) -> bytes | dict[str, Any] | None:
        """Return the next data or control message, or None at the end of the stream.

        Raises:
          StreamBrokenError: The connection broke, or the node aborted the stream.
          ApiError: The node reported an error.
        """
        from trio_websocket import ConnectionClosed

        try:
            message = await self._connection.get_message()
        except ConnectionClosed as exc:
            if exc.reason is not None and exc.reason.code == _NORMAL:
                return None
            raise self._broken(exc.reason) from exc
        if isinstance(message, bytes):
            return message
        try:
            content = json.loads(message)
        except ValueError:
            content = None
        if not isinstance(content, dict):
            raise NodeAnswerError(
                f"invalid message from the node on {self._what}",
                why="the message is not a JSON object",
                remedy="use a client of the same release as the node",
            )
        if isinstance(problem := content.get("error"), dict):
            if problem.get("code") == _PEER_LOST:
                raise StreamCutError(
                    f"lost the connection to {self._what}",
                    why=str(problem.get("detail") or ""),
                    remedy="check that the VM's node is running with `novacron nodes`",
                )
            raise _refusal(problem, self._what)
        return content

    async def keep_alive(self) -> None:
        """Send pings until the stream closes, so that TCP detects a host that lost power."""
        import trio
        from trio_websocket import ConnectionClosed

        try:
            while True:
                await trio.sleep(KEEP_ALIVE)
                await self._connection.ping()
        except ConnectionClosed:
            return

    def _broken(self, reason: CloseReason | None) -> StreamBrokenError:
        said = (reason.reason if reason else None) or ""
        kind = StreamCutError if reason is None or reason.code in _CUT else StreamBrokenError
        return kind(
            f"lost the connection to {self._what}",
            why=said or "the node or a gateway closed the connection",
            remedy=""
            if said
            else "check that the node is running with `novacron status`, and try again",
        )


def _refusal(problem: dict[str, Any], what: str) -> ApiError:
    detail = str(problem.get("detail") or problem.get("title") or f"the node aborted {what}")
    said, _, why = detail.partition(": ")
    return NodeRefusedError(
        str(problem.get("what") or said),
        why=str(problem.get("why") or why),
        remedy=str(problem.get("remedy") or ""),
        key=str(problem.get("key") or ""),
    )


@asynccontextmanager
async def open_stream(client: NodeClient, path: str, what: str) -> AsyncIterator[Stream]:
    """Open the WebSocket at ``/api/v1/<path>``; *what* names it in error messages.

    Raises:
      ApiError: The node is unreachable, or rejects or does not support the stream.
    """
    import trio
    from trio_websocket import ConnectionRejected, wrap_client_stream

    headers = [(name.encode(), value.encode()) for name, value in client.headers().items()]
    try:
        async with trio.open_nursery() as nursery:
            with trio.move_on_after(OPENING) as opening:
                transport = await client.connect_stream()
                try:
                    connection = await wrap_client_stream(
                        nursery,
                        transport,
                        client.host_header,
                        client.target(path),
                        extra_headers=headers,
                        max_message_size=MOST_RECEIVED,
                        receive_buffer_size=READ,
                    )
                except BaseException:
                    await trio.aclose_forcefully(transport)
                    raise
            if opening.cancelled_caught:
                raise NodeUnreachableError(
                    f"cannot open {what}",
                    why=f"the node at {client.address} did not respond within {OPENING:g} s",
                    remedy="check that the node is running with `novacron status`",
                )
            try:
                stream = Stream(connection, what)
                nursery.start_soon(stream.keep_alive)
                yield stream
                with trio.move_on_after(CLOSING):
                    await connection.aclose()
            finally:
                # trio-websocket leaves the transport open if the node closed first.
                await trio.aclose_forcefully(transport)
                nursery.cancel_scope.cancel()
    except* ConnectionRejected as group:
        rejection = _first(group)
        assert isinstance(rejection, ConnectionRejected)
        raise client.error_of("", rejection.status_code, rejection.body or b"") from rejection


def run(work: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """Run *work* in a new Trio event loop, unwrapping an exception group to one error."""
    import trio

    try:
        return trio.run(work, *arguments)
    except BaseExceptionGroup as group:
        raise _first(group) from group


def _first(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first leaf exception of *group*, preferring a KeyboardInterrupt."""
    interruption = group.subgroup(KeyboardInterrupt)
    found: BaseException = interruption or group
    while isinstance(found, BaseExceptionGroup):
        found = found.exceptions[0]
    return found
