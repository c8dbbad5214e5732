"""Dials and probes the two paths to one member.

The first path is a plain connection to the member's etcd. The second leads to the member's relay,
and begins with one byte: :data:`TUNNEL`, which the relay confirms once it has reached its etcd, or
:data:`PINGS`, after which it echoes whatever it gets.
"""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Callable
from typing import Final

import trio

from novacron.cluster.state.voters.networks.choice import ANSWER_SECONDS, PathName
from novacron.cluster.state.voters.proxy import CONNECTION_ERRORS
from novacron.pacing import stalls

TUNNEL: Final = b"T"
PINGS: Final = b"P"
LARGE_PING_BYTES: Final = 9216
"""More than a jumbo frame: with a wrong MTU, heartbeats would pass and no write would."""
LARGE_PING_EVERY: Final = 5


class MemberLinks:
    """The paths to the member at *host* and *port*.

    Args:
      own_first: Returns this node's first address.
      second: Returns this node's and the member's second addresses, if both have one.
    """

    def __init__(
        self,
        host: str,
        port: int,
        own_first: Callable[[], str],
        second: Callable[[], tuple[str, str] | None],
    ) -> None:
        self._host = host
        self._port = port
        self._own_first = own_first
        self._second = second
        self._pings: trio.SocketStream | None = None
        self._pinged: tuple[str, str] | None = None
        self._count = 0

    async def open(self, path: PathName) -> trio.SocketStream | None:
        """Connect to the member's etcd; return None on failure."""
        with contextlib.suppress(*CONNECTION_ERRORS):
            if path == "first":
                return await connect(self._host, self._port, source=self._first_source())
            if (second := self._second()) is not None:
                return await self._open_tunnel(*second)
        return None

    def _first_source(self) -> str:
        """The kernel may route around a dead link, from an address that etcd would reject."""
        own = self._own_first()
        return own if (":" in own) == (":" in self._host) else ""

    async def _open_tunnel(self, local: str, remote: str) -> trio.SocketStream:
        stream = await connect(remote, self._port, source=local)
        try:
            await stream.send_all(TUNNEL)
            if await stream.receive_some(1) != TUNNEL:
                raise ConnectionRefusedError
        except BaseException:
            stream.socket.close()
            raise
        return stream

    async def answers(self, path: PathName) -> bool:
        """Return whether the member's etcd accepts connections, or its relay echoes a ping."""
        with contextlib.suppress(*CONNECTION_ERRORS, trio.TooSlowError):
            await (self._knock() if path == "first" else self._ping())
            return True
        if path == "second":
            self.close()
        return False

    async def _knock(self) -> None:
        """Reset the connection in place of the handshake's last packet, or etcd would log it."""
        with tcp_socket(self._host) as probe, stalls.fail_after(ANSWER_SECONDS):
            probe.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            await probe.bind((self._first_source(), 0))
            await probe.connect((self._host, self._port))

    async def _ping(self) -> None:
        second = self._second()
        if second is None or (self._pings is not None and second != self._pinged):
            # A changed address fails once, which ends the connections to the old one.
            raise ConnectionAbortedError
        if self._pings is None:
            with stalls.fail_after(ANSWER_SECONDS):
                self._pings = await connect(second[1], self._port, source=second[0])
                await self._pings.send_all(PINGS)
            self._pinged, self._count = second, 0
        missing = 1 if self._count % LARGE_PING_EVERY else LARGE_PING_BYTES
        self._count += 1
        with stalls.fail_after(ANSWER_SECONDS):
            await self._pings.send_all(bytes(missing))
            while missing:
                if not (echo := await self._pings.receive_some(missing)):
                    raise ConnectionResetError
                missing -= len(echo)

    def close(self) -> None:
        """Close the connection for pings; the next one opens another."""
        if self._pings is not None:
            self._pings.socket.close()
            self._pings = None


def tcp_socket(host: str) -> trio.socket.SocketType:
    """Return a TCP socket of the family of the IP address *host*."""
    return trio.socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)


async def connect(host: str, port: int, *, source: str = "") -> trio.SocketStream:
    """Connect to the IP address *host*, from the address *source* if given. Raises OSError."""
    connection = tcp_socket(host)
    try:
        if source:
            await connection.bind((source, 0))
        await connection.connect((host, port))
        return trio.SocketStream(connection)
    except BaseException:
        connection.close()
        raise
