"""WebSocket streams to a node: consoles, guest ports and exports."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from novacron.cli.client import (
    NodeClient,
    NodeRefusedError,
    NodeResponseError,
    NodeUnreachableError,
)
from novacron.errors import ApiError, TransientError
from novacron.pacing.timeouts import hang_timeout

if TYPE_CHECKING:
    from trio_websocket import CloseReason, WebSocketConnection

T = TypeVar("T")

OPEN_TIMEOUT_SECONDS = hang_timeout(15.0)  # Covers the connection, TLS and the WebSocket handshake.
CLOSE_TIMEOUT_SECONDS = 2.0
PING_INTERVAL_SECONDS = 20.0  # Shorter than the idle timeout of NAT routers and firewalls.
WATCH_INTERVAL_SECONDS = 3.0  # Between pings, and for a pong, if there is another node to go to.
MAX_RECEIVE_BYTES = 16 * 1024 * 1024
READ_BYTES = 256 * 1024

_NORMAL_CLOSE_CODE = 1000
_DISCONNECT_CODES = (1001, 1006, 1012)
"""Close codes of a stopping node, a broken connection and a restarting gateway."""
_PEER_LOST = "http.stream_lost"  # Sent when a relaying node loses the node that hosts the VM.


class StreamBrokenError(ApiError, TransientError):
    """A stream ended prematurely."""

    code = "cli.stream"


class StreamDisconnectedError(StreamBrokenError):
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
            raise self._error_for_close_reason(exc.reason) from exc

    async def send_json(self, **content: Any) -> None:
        """Send a JSON object. Raises StreamBrokenError."""
        await self.send(json.dumps(content))

    async def receive(self) -> bytes | dict[str, Any] | None:
        """Return the next data or control message, or None at the end of the stream.

        Raises StreamBrokenError if the stream broke or was aborted, ApiError for a node's error.
        """
        from trio_websocket import ConnectionClosed

        try:
            message = await self._connection.get_message()
        except ConnectionClosed as exc:
            if exc.reason is not None and exc.reason.code == _NORMAL_CLOSE_CODE:
                return None
            raise self._error_for_close_reason(exc.reason) from exc
        if isinstance(message, bytes):
            return message
        try:
            content = json.loads(message)
        except ValueError:
            content = None
        if not isinstance(content, dict):
            raise NodeResponseError(
                f"invalid message from the node on {self._what}",
                why="the message is not a JSON object",
                remedy="use a client of the same release as the node",
            )
        if isinstance(problem := content.get("error"), dict):
            if problem.get("code") == _PEER_LOST:
                raise StreamDisconnectedError(
                    f"lost the connection to {self._what}",
                    why=str(problem.get("detail") or ""),
                    remedy="check that the VM's node is running with `novacron nodes`",
                )
            raise _error_from_problem_json(problem, self._what)
        return content

    async def keep_alive(self) -> None:
        """Send pings until the stream closes, so that TCP detects a host that lost power."""
        import trio
        from trio_websocket import ConnectionClosed

        try:
            while True:
                await trio.sleep(PING_INTERVAL_SECONDS)
                await self._connection.ping()
        except ConnectionClosed:
            return

    async def watch_node(self, client: NodeClient) -> None:
        """Like :meth:`keep_alive`; raises StreamDisconnectedError once *client*'s node has failed.

        A late pong alone proves nothing: it may be queued behind data that nobody reads yet. But one
        that arrives during the search for another node keeps the stream, which may not be resumable.
        """
        import trio
        from trio_websocket import ConnectionClosed

        async def wait_for_loss(ping: trio.CancelScope) -> None:
            while not ping.cancel_called:
                await trio.sleep(WATCH_INTERVAL_SECONDS)
                if await trio.to_thread.run_sync(client.has_lost_node, abandon_on_cancel=True):
                    ping.cancel()

        while True:
            await trio.sleep(WATCH_INTERVAL_SECONDS)
            async with trio.open_nursery() as nursery:
                try:
                    with trio.CancelScope() as ping:
                        nursery.start_soon(wait_for_loss, ping)
                        await self._connection.ping()
                except ConnectionClosed:
                    return
                finally:
                    nursery.cancel_scope.cancel()
            if ping.cancelled_caught:
                raise StreamDisconnectedError(
                    f"lost the connection to {self._what}",
                    why=f"the node at {client.address} is not responding",
                    remedy="try again, which uses another node",
                )

    def _error_for_close_reason(self, reason: CloseReason | None) -> StreamBrokenError:
        message = (reason.reason if reason else None) or ""
        kind = (
            StreamDisconnectedError
            if reason is None or reason.code in _DISCONNECT_CODES
            else StreamBrokenError
        )
        return kind(
            f"lost the connection to {self._what}",
            why=message or "the node or a gateway closed the connection",
            remedy=""
            if message
            else "check that the node is running with `novacron status`, and try again",
        )


def _error_from_problem_json(problem: dict[str, Any], what: str) -> ApiError:
    detail = str(problem.get("detail") or problem.get("title") or f"the node aborted {what}")
    summary, _, why = detail.partition(": ")
    return NodeRefusedError(
        str(problem.get("what") or summary),
        why=str(problem.get("why") or why),
        remedy=str(problem.get("remedy") or ""),
        key=str(problem.get("key") or ""),
    ).on_node(problem.get("node"))


@asynccontextmanager
async def open_stream(client: NodeClient, path: str, what: str) -> AsyncIterator[Stream]:
    """Open the WebSocket at ``/api/v1/<path>``, or raise ApiError; *what* names it in errors."""
    import trio
    from trio_websocket import ConnectionRejected, wrap_client_stream

    if client.project:
        await trio.to_thread.run_sync(client.check_knows_projects, abandon_on_cancel=True)
    if can_move := client.route is not None and client.route.can_move:
        client = client.at(client.address)  # The stream stays with its node if other calls move.
        client.load_trusted_cas()
        await trio.to_thread.run_sync(client.find_working_node, abandon_on_cancel=True)
    headers = [(name.encode(), value.encode()) for name, value in client.headers().items()]
    try:
        async with trio.open_nursery() as nursery:
            with trio.move_on_after(OPEN_TIMEOUT_SECONDS) as opening:
                transport = await client.connect_stream()
                try:
                    connection = await wrap_client_stream(
                        nursery,
                        transport,
                        client.host_header,
                        client.target(path),
                        extra_headers=headers,
                        max_message_size=MAX_RECEIVE_BYTES,
                        receive_buffer_size=READ_BYTES,
                    )
                except BaseException:
                    await trio.aclose_forcefully(transport)
                    raise
            if opening.cancelled_caught:
                raise NodeUnreachableError(
                    f"cannot open {what}",
                    why=f"the node at {client.address} did not respond within {OPEN_TIMEOUT_SECONDS:g} s",
                    remedy="check that the node is running with `novacron status`",
                )
            try:
                stream = Stream(connection, what)
                if can_move:
                    nursery.start_soon(stream.watch_node, client)
                else:
                    nursery.start_soon(stream.keep_alive)
                yield stream
                with trio.move_on_after(CLOSE_TIMEOUT_SECONDS):
                    await connection.aclose()
            finally:
                # trio-websocket leaves the transport open if the node closed first.
                await trio.aclose_forcefully(transport)
                nursery.cancel_scope.cancel()
    except* ConnectionRejected as group:
        rejection = _first_exception(group)
        assert isinstance(rejection, ConnectionRejected)
        raise client.error_from_response(
            "", rejection.status_code, rejection.body or b""
        ) from rejection


def run(work: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """Run *work* in a new Trio event loop, unwrapping an exception group to one error."""
    import trio

    try:
        return trio.run(work, *arguments)
    except BaseExceptionGroup as group:
        raise _first_exception(group) from group


def _first_exception(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first leaf exception of *group*, preferring a KeyboardInterrupt."""
    interruption = group.subgroup(KeyboardInterrupt)
    found: BaseException = interruption or group
    while isinstance(found, BaseExceptionGroup):
        found = found.exceptions[0]
    return found
