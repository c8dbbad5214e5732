"""Streams of a node: a console, a port of a guest, a file on its way. WebSocket, on Trio.

Trio and its WebSocket are imported by the functions that use them: most commands open no stream.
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
"""Seconds for the connection, TLS and the node's answer."""
CLOSING = 2.0
KEEP_ALIVE = 20.0
"""Seconds between two pings: less than what routers on the way forget a quiet connection after."""
MESSAGE = 1024 * 1024
"""Bytes of one message that is sent."""
MOST_RECEIVED = 16 * 1024 * 1024
READ = 256 * 1024

_NORMAL = 1000
"""The only close code of a stream that came to its end."""
_CUT = (1001, 1006, 1012)
"""Close codes of a node that stops, a connection that broke, and a gateway that restarts."""
_PEER_LOST = "http.stream_lost"
"""The problem code where the node that has the VM went away behind the one that relays."""


class StreamBrokenError(ApiError, TransientError):
    """A stream ended before what it was for was done."""

    code = "cli.stream"


class StreamCutError(StreamBrokenError):
    """A node or a gateway went away; the stream can be opened again once it is back."""


class Stream:
    """One open stream. Bytes are data; a JSON object is what the two sides tell each other."""

    def __init__(self, connection: WebSocketConnection, what: str) -> None:
        self._connection = connection
        self._what = what

    async def send(self, data: bytes | str) -> None:
        """Raises StreamBrokenError."""
        from trio_websocket import ConnectionClosed

        try:
            await self._connection.send_message(data)
        except ConnectionClosed as exc:
            raise self._broken(exc.reason) from exc

    async def tell(self, **content: Any) -> None:
        """Send a JSON object. Raises StreamBrokenError."""
        await self.send(json.dumps(content))

    async def receive(self) -> bytes | dict[str, Any] | None:
        """Data, an object, or None at the end.

        Raises:
          StreamBrokenError: it broke, or the other side gave up.
          ApiError: the node says what went wrong.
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
                f"cannot understand what the node says of {self._what}",
                why="it is no JSON object",
                remedy="use the command of the node's release",
            )
        if isinstance(problem := content.get("error"), dict):
            if problem.get("code") == _PEER_LOST:
                raise StreamCutError(
                    f"lost {self._what}",
                    why=str(problem.get("detail") or ""),
                    remedy="see whether the VM's node runs with `novacron nodes`",
                )
            raise _refusal(problem, self._what)
        return content

    async def keep_alive(self) -> None:
        """Ping for as long as it is open, so that TCP notices a host that has lost power."""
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
            f"lost {self._what}",
            why=said or "the node or a gateway closed the connection",
            remedy=""
            if said
            else "see whether the node runs with `novacron status`, and try again",
        )


def _refusal(problem: dict[str, Any], what: str) -> ApiError:
    detail = str(problem.get("detail") or problem.get("title") or f"the node gave up {what}")
    said, _, why = detail.partition(": ")
    return NodeRefusedError(
        str(problem.get("what") or said),
        why=str(problem.get("why") or why),
        remedy=str(problem.get("remedy") or ""),
        key=str(problem.get("key") or ""),
    )


@asynccontextmanager
async def open_stream(client: NodeClient, path: str, what: str) -> AsyncIterator[Stream]:
    """The stream at ``/api/v1/<path>``; *what* it is, for error messages.

    Raises:
      ApiError: the node cannot be reached, refuses it, or does not know such streams.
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
                    why=f"the node at {client.address} did not answer within {OPENING:g} s",
                    remedy="see whether it runs with `novacron status`",
                )
            try:
                stream = Stream(connection, what)
                nursery.start_soon(stream.keep_alive)
                yield stream
                with trio.move_on_after(CLOSING):
                    await connection.aclose()
            finally:
                # The library leaves it open where the node has closed first.
                await trio.aclose_forcefully(transport)
                nursery.cancel_scope.cancel()
    except* ConnectionRejected as group:
        rejection = _first(group)
        assert isinstance(rejection, ConnectionRejected)
        raise client.error_of("", rejection.status_code, rejection.body or b"") from rejection


def run(work: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """*work* on an event loop of its own. What its tasks raise comes out as the one error that a
    command prints.

    Raises:
      NovaCronError, OSError, KeyboardInterrupt: whatever *work* met first.
    """
    import trio

    try:
        return trio.run(work, *arguments)
    except BaseExceptionGroup as group:
        raise _first(group) from group


def _first(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """An interruption before all else, then the first."""
    interruption = group.subgroup(KeyboardInterrupt)
    found: BaseException = interruption or group
    while isinstance(found, BaseExceptionGroup):
        found = found.exceptions[0]
    return found
