"""Opens the connections of sessions that use both networks.

Every connection passes the usual handshake. If both nodes offered the feature ``paths``, the dialler
then says whether it begins a session or joins one, and the acceptor says which path it is.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Sequence
from functools import partial
from typing import Final

import trio

from novacron.errors import NetworkError
from novacron.network.errors import ConnectError
from novacron.network.handshakes import Handshakes
from novacron.network.members import Members
from novacron.network.multipath_stream import MultipathStream
from novacron.network.paths import Path, Paths
from novacron.network.registry import SessionRegistry
from novacron.network.second_listener import why_not_local
from novacron.network.seeds import SelfDialledError
from novacron.network.session import PeerSession
from novacron.network.tcp_tls import TlsStream, open_tcp_connection
from novacron.parsing.address import is_address, join_address, parse_host_address, split_address
from novacron.protocol.codes import ErrorCode, ViolationError
from novacron.protocol.events import ConnectionLostError, SessionTimeoutError
from novacron.protocol.multipath import PathName
from novacron.record import Record

TOKEN_BYTES: Final = 16
BEGIN: Final = 0
"""In a request; any other value is the number of the path that joins."""
UNKNOWN_SESSION: Final = 0
OTHER_PATH: Final = 3
"""In a reply; any other value is the number of the connection's path."""
_NUMBERS: Final[dict[PathName, int]] = {"first": 1, "second": 2}
_NAMES: Final = {number: name for name, number in _NUMBERS.items()}

HEAD_START_SECONDS: Final = 0.25
"""Of the first address, when a node is dialled at both."""
JOIN_CONNECT_SECONDS: Final = 2.0
"""Covers one repeated SYN. A new attempt finds a repaired network sooner than TCP's back-off."""


class Route(Record):
    host: str
    port: int
    local_host: str | None = None


class PathHandshakes:
    """Begins multipath streams and adds connections to them; their tasks run in *nursery*."""

    def __init__(
        self,
        handshakes: Handshakes,
        members: Members,
        registry: SessionRegistry,
        paths: Paths,
        nursery: trio.Nursery,
    ) -> None:
        self._handshakes = handshakes
        self._members = members
        self._registry = registry
        self._paths = paths
        self._nursery = nursery

    async def connect(self, host: str, port: int, node_id: str) -> TlsStream:
        """Connect to an address of *node_id*, or to its second one if that answers sooner."""
        routes = [Route(host, port)]
        paths = self._paths.to(node_id)
        if len(paths) > 1:
            named = next((one for one in paths if one.remote_host == host), None)
            routes = [Route(host, port, _source_of(named) if named else None)]
            if named is not paths[1]:
                routes.append(Route(paths[1].remote_host, port, paths[1].local_host))
        # Only TCP races. Two whole sessions could each be closed by one end as the duplicate.
        route, transport = await _connect_any(routes)
        return await self._handshakes.secure(transport, join_address(route.host, route.port))

    async def begin(self, session: PeerSession) -> None:
        """Give a dialled session a multipath stream, or close it and raise a NetworkError."""
        token = secrets.token_bytes(TOKEN_BYTES)
        try:
            stream, reply = await self._request(session, BEGIN, token)
            if (name := _NAMES.get(reply[0])) is None:
                raise ViolationError(ErrorCode.MESSAGE, "the peer named an unknown path")
        except BaseException:
            await session.close()
            raise
        multipath = self._install(session, stream, token)
        multipath.first_address = stream.peer_address if name == "first" else ""
        multipath.attach(name, stream, received=reply[1:])

    async def join(self, session: PeerSession, path: Path) -> None:
        """Add a connection on *path* to a session that this node dialled. Raises NovaCronError."""
        multipath = session.multipath
        assert multipath is not None
        new = await self._dial_path(self._route_of(session.node_id, multipath, path))
        what = f"cannot connect to {new.stream.peer_address}"
        try:
            if (new.node_id, new.boot_id) != (session.node_id, session.boot_id):
                why = "the node has restarted, or another node has that address"
                raise ConnectError(what, why=why)
            if not new.uses_paths:
                raise ConnectError(what, why="one of the nodes has no second address any more")
            stream, reply = await self._request(new, _NUMBERS[path.name], multipath.token)
            if reply[0] == UNKNOWN_SESSION:
                # Its end was lost on a dead path, and would otherwise show only as an idle timeout.
                session.abort()
            if reply[0] == UNKNOWN_SESSION or multipath.has_ended:
                raise ConnectionLostError("the peer session ended")
            if reply[0] != _NUMBERS[path.name]:
                raise ConnectError(what, why=f"that is not the node's {path.name} address")
        except BaseException:
            await new.close()
            raise
        multipath.attach(path.name, stream, received=reply[1:])

    async def admit(self, session: PeerSession) -> bool:
        """Return whether an accepted connection begins a session; else return once it is closed."""
        stream = _plain_stream(session)
        name: PathName = "second" if stream.local_host == self._paths.own_second else "first"
        greeting = bytes([_NUMBERS[name]])
        is_taken = False
        try:
            request = await self._exchange(stream, b"", 1 + TOKEN_BYTES)
            kind, token = request[0], request[1:]
            if len(token) != TOKEN_BYTES:
                raise ViolationError(ErrorCode.MESSAGE, "the peer sent an invalid path request")
            if kind == BEGIN:
                self._install(session, stream, token).attach(name, stream, greeting=greeting)
                is_taken = True
                return True
            multipath = self._find(session, token)
            if multipath is None or kind != _NUMBERS[name]:
                refusal = UNKNOWN_SESSION if multipath is None else OTHER_PATH
                await self._exchange(stream, bytes([refusal]), 0)
            else:
                is_taken = True
                # Meanwhile it counts towards the listener's limits.
                await multipath.attach(name, stream, greeting=greeting).wait()
        except NetworkError as exc:
            self._handshakes.note_failure(stream.peer_address, exc)
        finally:
            if not is_taken:
                await session.close()
        return False

    def _find(self, new: PeerSession, token: bytes) -> MultipathStream | None:
        for session in self._registry.all():
            if (
                (multipath := session.multipath) is not None
                and (session.node_id, session.boot_id) == (new.node_id, new.boot_id)
                and hmac.compare_digest(multipath.token, token)
                and not multipath.has_ended
            ):
                return multipath
        return None

    def _install(self, session: PeerSession, stream: TlsStream, token: bytes) -> MultipathStream:
        multipath = MultipathStream(token, stream, self._nursery, self._paths.note_change)
        session.stream = session.multipath = multipath
        return multipath

    def _route_of(self, node_id: str, multipath: MultipathStream, path: Path) -> Route:
        first = multipath.first_address or self._members.address_of(node_id)
        if not is_address(first):
            raise ConnectError(f"cannot connect to node {node_id}", why="its address is unknown")
        host, port = split_address(first)
        if path.name == "second":
            host = path.remote_host
        return Route(host, port, _source_of(path) if host == path.remote_host else None)

    async def _dial_path(self, route: Route) -> PeerSession:
        address, transport = join_address(route.host, route.port), None
        # Apart from the handshake, so that a dead network is not counted as failed handshakes.
        with trio.move_on_after(JOIN_CONNECT_SECONDS):
            transport = await open_tcp_connection(*route)
        if transport is None:
            why = f"timed out after {JOIN_CONNECT_SECONDS:g} s"
            raise ConnectError(f"cannot connect to {address}", why=why)
        secure = partial(self._handshakes.secure, transport, address)
        try:
            return await self._handshakes.dial(route.host, route.port, secure)
        except SelfDialledError:
            why = "this node has that address too"
            raise ConnectError(f"cannot connect to {address}", why=why) from None

    async def _request(self, new: PeerSession, kind: int, token: bytes) -> tuple[TlsStream, bytes]:
        stream = _plain_stream(new)
        return stream, await self._exchange(stream, bytes([kind]) + token, 1)

    async def _exchange(self, stream: TlsStream, message: bytes, reply_bytes: int) -> bytes:
        """Send any *message*, and return at least *reply_bytes* that the peer sends."""
        seconds = self._handshakes.timeout_seconds
        with trio.move_on_after(seconds):
            if message:
                await stream.send_all(message)
            reply = b""
            while len(reply) < reply_bytes:
                if not (more := await stream.receive_some()):
                    raise ConnectionLostError("the connection was lost", why="closed by the peer")
                reply += more
            return reply
        raise SessionTimeoutError(
            f"the peer handshake timed out after {seconds:g} s", key="network.handshake_timeout"
        )


def _plain_stream(session: PeerSession) -> TlsStream:
    assert not isinstance(session.stream, MultipathStream)
    return session.stream


def _source_of(path: Path) -> str | None:
    """Return the address to dial from; a first address may be a name, or a NAT router's."""
    if path.name == "second":
        return path.local_host
    try:
        local, remote = map(parse_host_address, (path.local_host, path.remote_host))
    except ValueError:
        return None
    return local if (":" in local) == (":" in remote) and not why_not_local(local) else None


async def _connect_any(routes: Sequence[Route]) -> tuple[Route, trio.SocketStream]:
    """Return the first connection that opens, or raise the first route's ConnectError."""
    opened: list[tuple[Route, trio.SocketStream]] = []
    errors: dict[Route, ConnectError] = {}

    async def attempt(route: Route, failed: trio.Event) -> None:
        try:
            opened.append((route, await open_tcp_connection(*route)))
        except ConnectError as exc:
            errors[route] = exc
            failed.set()
        else:
            nursery.cancel_scope.cancel()

    try:
        async with trio.open_nursery() as nursery:
            for route in routes:
                nursery.start_soon(attempt, route, failed := trio.Event())
                with trio.move_on_after(HEAD_START_SECONDS):
                    await failed.wait()
        if not opened:
            raise errors[routes[0]]
        return opened.pop(0)
    finally:
        for _, unused in opened:
            unused.socket.close()
