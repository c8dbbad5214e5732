"""Opens the TCP connections of a link, and tells which addresses a connection has."""

from __future__ import annotations

import socket
from typing import Any

import trio

from novacron.dwcp.amst.links.congestion import CongestionChoice, CongestionControl


class Connector:
    """Connects to a peer's data port, trying each address that its name resolves to.

    *source* is the local address to connect from; without one, the routes decide.
    """

    def __init__(
        self, host: str, port: int, congestion: CongestionControl, peer: str, source: str = ""
    ) -> None:
        self.host, self.port, self.source = host, port, source
        self._congestion = congestion
        self._peer = peer
        self._reached: tuple[int, Any] | None = None
        """The last address that worked; it is tried first."""

    def redirected(self, host: str, source: str) -> Connector:
        return Connector(host, self.port, self._congestion, self._peer, source)

    async def connect(self, seconds: float) -> tuple[socket.socket, CongestionChoice]:
        """Connect within *seconds*, split among the addresses; raise the last OSError on failure."""
        deadline = trio.current_time() + seconds
        failure = OSError("connection timed out")
        with trio.move_on_after(seconds):
            found = await trio.socket.getaddrinfo(self.host, self.port, type=socket.SOCK_STREAM)
            addresses = list(dict.fromkeys((address[0], address[4]) for address in found))
            addresses.sort(key=lambda address: address != self._reached)
            for left, address in zip(range(len(addresses), 0, -1), addresses, strict=True):
                with trio.move_on_after((deadline - trio.current_time()) / left):
                    try:
                        connected = await self._connect_to_address(*address)
                    except OSError as exc:
                        failure = exc
                    else:
                        self._reached = address
                        return connected
        raise failure

    async def _connect_to_address(
        self, family: int, address: Any
    ) -> tuple[socket.socket, CongestionChoice]:
        connection = trio.socket.socket(family, socket.SOCK_STREAM)
        try:
            choice = self._congestion.apply(connection.fileno(), str(address[0]), self._peer)
            if self.source:
                await connection.bind((self.source, 0))
            await connection.connect(address)
            choice = self._congestion.confirm(connection.fileno(), choice, self._peer)
        except BaseException:
            connection.close()
            raise
        return socket.socket(fileno=connection.detach()), choice

    @staticmethod
    def ends_of(fd: int) -> tuple[str, str]:
        """Return the local and the remote IP address of a connection; empty if it has ended."""
        connection = socket.socket(fileno=fd)
        try:
            return _plain(connection.getsockname()[0]), _plain(connection.getpeername()[0])
        except OSError:
            return "", ""
        finally:
            connection.detach()


def _plain(host: str) -> str:
    """Return an IPv4 address as such, which a listener on ``::`` reports as IPv6."""
    return host.removeprefix("::ffff:") if "." in host else host


async def source_address(host: str) -> str:
    """Return the local address that the routes choose for *host*, or "". Sends nothing."""
    try:
        found = await trio.socket.getaddrinfo(host, 1, type=socket.SOCK_DGRAM)
        with trio.socket.socket(found[0][0], socket.SOCK_DGRAM) as probe:
            await probe.connect(found[0][4])
            return _plain(probe.getsockname()[0])
    except (OSError, UnicodeError):
        return ""
