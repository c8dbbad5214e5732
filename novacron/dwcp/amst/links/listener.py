"""The data port: accepts connections of other nodes and hands them to their links.

A connection says in its first bytes what it is: a TLS ClientHello means protocol version 1, anything
else has to be the greeting of a link that was agreed on before. A connection that sends neither in
time is closed, and the number of connections that have not greeted yet is bounded.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

import trio

from novacron.dwcp.amst.links.metrics import CONNECTIONS_REFUSED
from novacron.dwcp.amst.links.wire import HELLO_BYTES, FrameError, read_hello
from novacron.dwcp.errors import StreamDeniedError
from novacron.environment.ports import Listener, Listening, open_listening

logger = logging.getLogger("novacron.dwcp")

MAX_GREETINGS: Final = 512
"""Connections that have not said yet what they are."""
MAX_GREETINGS_OF_HOST: Final = 256
"""From one address: as many as a link may have connections, and half of all, so that nobody alone keeps
the others out."""
GREETING_TIMEOUT: Final = 5.0
TLS_HANDSHAKE: Final = 0x16
"""First byte of a TLS record that holds a ClientHello (RFC 8446, 5.1)."""
EXHAUSTED_PAUSE: Final = 0.1


class GreetedLink(Protocol):
    def add_accepted(self, sock: socket.socket, hello: bytes) -> None: ...


FindLink = Callable[[bytes], GreetedLink | None]
ServeTls = Callable[[trio.socket.SocketType, Any], Awaitable[None]]
"""Takes over a connection whose first byte is a TLS handshake's, and its peer's address."""
Prepare = Callable[[int, str], object]
"""Sets what a data connection from that host needs, by descriptor."""
PrepareStream = Callable[[int, str, bytes, int], object]
"""The same for a stream of a link, by its ids."""


class _PendingGreetings:
    """Counts the greetings that are awaited."""

    def __init__(self) -> None:
        self._hosts: dict[str, int] = {}
        self._total = 0
        self._left = trio.lowlevel.ParkingLot()

    async def wait(self) -> None:
        """Until there is a place; meanwhile connections wait in the kernel."""
        while self._total >= MAX_GREETINGS:
            await self._left.park()

    def take(self, host: str) -> bool:
        count = self._hosts.get(host, 0)
        if count >= MAX_GREETINGS_OF_HOST:
            return False
        self._hosts[host] = count + 1
        self._total += 1
        return True

    def leave(self, host: str) -> None:
        self._total -= 1
        self._hosts[host] -= 1
        if not self._hosts[host]:
            del self._hosts[host]
        self._left.unpark()


class DataListener:
    """Made by :func:`open_data_listener`; :meth:`run` serves until :meth:`close`."""

    def __init__(self, listening: Listening) -> None:
        self._listening = listening
        self.address = listening.address
        self.port = listening.port

    async def run(
        self,
        *,
        find_link: FindLink,
        serve_tls: ServeTls,
        prepare: Prepare,
        prepare_stream: PrepareStream | None = None,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """*prepare_stream*, if given, is called instead of *prepare* for the streams of a link."""
        prepare_stream = prepare_stream or (lambda fd, host, link_id, stream: prepare(fd, host))
        callbacks = find_link, serve_tls, prepare, prepare_stream
        pending = _PendingGreetings()
        async with trio.open_nursery() as nursery:
            task_status.started()
            while True:
                await pending.wait()
                try:
                    connection, address = await self._listening.accept()
                except trio.ClosedResourceError:
                    break
                except OSError as exc:
                    logger.warning("cannot accept data connections: %s", exc.strerror)
                    await trio.sleep(EXHAUSTED_PAUSE)
                    continue
                if not pending.take(address[0]):
                    connection.close()
                    CONNECTIONS_REFUSED.inc("per_address")
                    continue
                nursery.start_soon(_greet, connection, address, *callbacks, pending)

    @property
    def filenos(self) -> list[int]:
        return self._listening.filenos

    def close(self) -> None:
        self._listening.close()


async def _greet(
    connection: trio.socket.SocketType,
    address: Any,
    find_link: FindLink,
    serve_tls: ServeTls,
    prepare: Prepare,
    prepare_stream: PrepareStream,
    pending: _PendingGreetings,
) -> None:
    refused = "greeting_timeout"
    try:
        with trio.move_on_after(GREETING_TIMEOUT):
            first = await connection.recv(1, socket.MSG_PEEK)
            if first and first[0] == TLS_HANDSHAKE:
                refused = ""
                prepare(connection.fileno(), address[0])
            else:
                refused = await _join_link(connection, address, find_link, prepare_stream)
    except OSError:
        refused = "lost"
    finally:
        pending.leave(address[0])
        if refused or connection.fileno() < 0:
            connection.close()
    if refused:
        CONNECTIONS_REFUSED.inc(refused)
        logger.info("refused a data connection from %s: %s", address[0], refused)
    elif connection.fileno() >= 0:
        await serve_tls(connection, address)


async def _join_link(
    connection: trio.socket.SocketType, address: Any, find_link: FindLink, prepare: PrepareStream
) -> str:
    """Why the connection is refused; empty when a link has it."""
    hello = b""
    while len(hello) < HELLO_BYTES:
        data = await connection.recv(HELLO_BYTES - len(hello))
        if not data:
            return "lost"
        hello += data
    try:
        link_id, stream = read_hello(hello)
        link = find_link(link_id)
    except FrameError:
        return "not_a_greeting"
    if link is None:
        return "unknown_link"
    prepare(connection.fileno(), address[0], link_id, stream)
    try:
        link.add_accepted(socket.socket(fileno=connection.detach()), hello)
    except StreamDeniedError:
        return "bad_proof"
    except Exception:
        return "link_ended"
    return ""


async def open_data_listener(host: str, port: int, *, again: int = 0) -> DataListener:
    """Bind and listen; the caller closes what it gets.

    Args:
      again: The port to prefer where *port* is 0.

    Raises:
      PortTakenError, PortDeniedError: about *port*; the key is dwcp.amst.port.
      AddressUnavailableError, AddressInvalidError: about *host*.
    """
    asked = Listener("dwcp.amst", host, port)
    return DataListener(await open_listening(asked, again=again, both=True))
