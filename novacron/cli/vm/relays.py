"""Relays a guest's TCP port or VNC screen to the local host."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio

from novacron.cli.client import NodeClient
from novacron.cli.output.failure import print_error
from novacron.cli.standard_streams import has_input, read_input, write_output
from novacron.cli.streams import READ_BYTES, Stream, StreamBrokenError, open_stream
from novacron.errors import ApiError

INPUT, OUTPUT = 0, 1


async def relay_stdio(client: NodeClient, path: str, what: str) -> None:
    """Relay stdin and stdout until the guest closes; StreamBrokenError on a break or unsent input."""
    unsent = False

    async def send_stdin_to_guest(stream: Stream) -> None:
        nonlocal unsent
        # The receiving task reports a broken stream, after writing all that did arrive.
        with suppress(StreamBrokenError):
            while data := await read_input(INPUT):
                unsent = True
                await stream.send(data)
                unsent = False
            await stream.send_json(end=True)

    async with open_stream(client, path, what) as stream, trio.open_nursery() as nursery:
        nursery.start_soon(send_stdin_to_guest, stream)
        await _copy_stream_until_end(stream, partial(write_output, OUTPUT))
        nursery.cancel_scope.cancel()
    if unsent or has_input(INPUT):
        raise StreamBrokenError(
            f"not all input was sent to {what}",
            why="the guest closed the connection first",
            remedy="check the program that listens on that port",
        )


async def _copy_stream_until_end(stream: Stream, write: Callable[[bytes], Awaitable[None]]) -> None:
    """Pass a WebSocket's binary messages to *write* until it closes or sends the end marker."""
    while (message := await stream.receive()) is not None:
        if isinstance(message, bytes):
            await write(message)
        elif message.get("end"):
            return


async def serve_screen(
    client: NodeClient, path: str, what: str, listeners: list[trio.SocketListener]
) -> None:
    """Serve each VNC viewer that connects to *listeners* on its own stream, until interrupted."""

    async def serve_vnc_viewer(viewer: trio.SocketStream) -> None:
        try:
            async with open_stream(client, path, what) as stream, trio.open_nursery() as nursery:

                async def send_viewer_input_to_guest() -> None:
                    while data := await viewer.receive_some(READ_BYTES):
                        await stream.send(bytes(data))
                    nursery.cancel_scope.cancel()

                nursery.start_soon(send_viewer_input_to_guest)
                await _copy_stream_until_end(stream, viewer.send_all)
                nursery.cancel_scope.cancel()
        except* ApiError as group:
            for error in group.exceptions:
                if isinstance(error, ApiError):
                    print_error(error)
        except* trio.BrokenResourceError:
            print(f"novacron: a viewer of {what} disconnected", file=sys.stderr)

    await trio.serve_listeners(serve_vnc_viewer, listeners)


async def open_listeners(port: int | None) -> list[trio.SocketListener]:
    """Listen on loopback at *port*, or at the first free VNC port. Raises OSError if taken."""
    first, last = (port, port) if port is not None else (5900, 5999)
    for number in range(first, last + 1):
        try:
            return await trio.open_tcp_listeners(number, host="127.0.0.1")
        except OSError:
            if number == last:
                raise
    return []
