"""The stream of a session between two nodes that both have a second address.

It runs :mod:`novacron.protocol.multipath` on one TLS connection for each path, and stands in for a
single :class:`~novacron.network.tcp_tls.TlsStream`. It ends when its last connection does.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import trio

from novacron._native.tcp import TcpInfo
from novacron.errors import NetworkError
from novacron.log import spans
from novacron.network.tcp_tls import TlsStream
from novacron.protocol.codes import ViolationError
from novacron.protocol.events import ConnectionLostError
from novacron.protocol.multipath import Multipath, PathName, PathState

logger = logging.getLogger("novacron.network")

READ_BYTES: Final = 16384
CLOSE_SECONDS: Final = 1.0
"""For the last bytes to leave; a dead path takes all of it."""


class _Connection:
    def __init__(self, stream: TlsStream, path: PathState) -> None:
        self.stream = stream
        self.path = path
        self.scope = trio.CancelScope()
        self.writer = trio.lowlevel.ParkingLot()
        self.closed = trio.Event()


class MultipathStream:
    """One task may send while another receives. The connections' tasks run in *nursery*.

    Args:
      token: The secret by which a further connection joins this stream.
      origin: The connection that authenticated the peer; it must be attached next.
      on_change: Called when a path has gone up or down.
    """

    def __init__(
        self, token: bytes, origin: TlsStream, nursery: trio.Nursery, on_change: Callable[[], None]
    ) -> None:
        self.token = token
        self.peer_certificate = origin.peer_certificate
        self.same_host = origin.same_host
        self.up: frozenset[PathName] = frozenset()
        self.problems: dict[PathName, str] = {}
        """Why a path has no connection."""
        self.first_address = ""
        """Where this node has dialled the first path, if it has."""
        self._core = Multipath()
        self._nursery = nursery
        self._on_change = on_change
        self._connections: dict[PathName, _Connection] = {}
        self._current = origin
        self._waiters = trio.lowlevel.ParkingLot()
        self._timer = trio.CancelScope()
        self._keep_alive_seconds = 0.0
        self._error: NetworkError | None = None
        self._is_closed = False
        # The stream outlives the caller that dialled, so it is detached from that trace span.
        spans.context_with(None).run(nursery.start_soon, self._run_timer)

    @property
    def peer_address(self) -> str:
        """The far end of the connection that carries the data."""
        return self._current.peer_address

    @property
    def active(self) -> PathName | None:
        """The path that carries this node's data."""
        return self._core.active.name if self._core.active is not None else None

    @property
    def has_ended(self) -> bool:
        return self._is_closed or self._core.has_peer_ended or not self._connections

    def connection(self, name: PathName) -> TlsStream | None:
        return found.stream if (found := self._connections.get(name)) is not None else None

    def silent_seconds(self) -> float:
        """Return for how long the peer has answered on no path."""
        return self._core.silent_seconds(trio.current_time())

    def attach(
        self, name: PathName, stream: TlsStream, *, greeting: bytes = b"", received: bytes = b""
    ) -> trio.Event:
        """Take over *stream* as the path's connection; the returned event is set once it is closed.

        *greeting* is sent before the first record, and *received* was already read from it.
        """
        connection = _Connection(stream, self._core.attach(name, trio.current_time()))
        if (old := self._connections.get(name)) is not None:
            old.scope.cancel()
        self._connections[name] = connection
        self.problems.pop(name, None)
        if self._keep_alive_seconds:
            stream.keep_alive(self._keep_alive_seconds)
        spans.context_with(None).run(
            self._nursery.start_soon, self._serve, connection, greeting, received
        )
        self._follow_core()
        return connection.closed

    def drop(self, name: PathName) -> None:
        """Close the connection of a path whose address has changed, unless it is the last."""
        if name in self._connections and len(self._connections) > 1:
            self._core.detach(self._connections[name].path, has_failed=False)
            self._follow_core()
            self.problems[name] = "the address has changed"

    def probe_every(self, seconds: float) -> None:
        """Set how often the paths are probed while no data waits."""
        if seconds != self._core.probe_seconds:
            self._core.probe_seconds = seconds
            self._follow_core()

    def probe_soon(self) -> None:
        self._core.probe_soon()
        self._follow_core()

    def tcp_info(self) -> TcpInfo | None:
        """The kernel's measurements of the connection that carries the data."""
        return self._current.tcp_info()

    def keep_alive(self, idle_seconds: float) -> None:
        """Have the kernel probe all connections, also later ones."""
        self._keep_alive_seconds = idle_seconds
        for connection in self._connections.values():
            connection.stream.keep_alive(idle_seconds)

    async def send_all(self, data: bytes) -> None:
        """Send *data*. After the stream's end it is discarded: the reader reports why it ended."""
        await trio.lowlevel.checkpoint()
        rest = memoryview(data)
        while rest and not self.has_ended:
            rest = rest[self._core.write(rest, trio.current_time()) :]
            self._follow_core()
            if rest:
                await self._waiters.park()

    async def receive_some(self) -> bytes:
        """Receive bytes, or none at the end. Raises the NetworkError of the last connection."""
        await trio.lowlevel.checkpoint()
        while not (data := self._core.read(READ_BYTES, trio.current_time())):
            if self.has_ended:
                if self._error is not None and not self._core.has_peer_ended:
                    raise self._error
                return b""
            await self._waiters.park()
        self._follow_core()
        return data

    async def aclose(self) -> None:
        """Send what is left, and close all connections. Idempotent."""
        if self._is_closed:
            return
        self._is_closed = True
        self._core.end()
        self._follow_core()
        self._timer.cancel()
        self._waiters.unpark_all()
        connections = list(self._connections.values())
        try:
            with trio.move_on_after(CLOSE_SECONDS):
                for connection in connections:
                    await connection.closed.wait()
        finally:
            for connection in connections:
                connection.scope.cancel()

    def _follow_core(self) -> None:
        """Close the connections that the core has dropped, and wake the tasks that have work."""
        core = self._core
        for name, connection in list(self._connections.items()):
            if core.paths.get(name) is not connection.path:
                del self._connections[name]
                self.problems.setdefault(name, "the peer answers only on the other network")
                connection.scope.cancel()
                continue
            if core.has_output(connection.path):
                connection.writer.unpark_all()
            if connection.path is core.active:
                self._current = connection.stream
        self._timer.deadline = core.next_deadline()
        up = frozenset(name for name, path in core.paths.items() if path.is_up)
        if up != self.up:
            self.up = up
            self._on_change()

    async def _run_timer(self) -> None:
        while not self.has_ended:
            self._timer = trio.CancelScope()
            with self._timer:
                self._core.tick(trio.current_time())
                self._follow_core()
                await trio.sleep_forever()

    async def _serve(self, connection: _Connection, greeting: bytes, received: bytes) -> None:
        try:
            with connection.scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._read, connection, received)
                    await self._write(connection, greeting)
                    nursery.cancel_scope.cancel()
        except Exception:
            # As with sessions, one peer must not be able to crash the component.
            logger.exception("a peer connection failed", extra={"peer": self.peer_address})
        finally:
            self._lose(connection, ConnectionLostError("the connection was lost", why="closed"))
            try:
                await connection.stream.aclose()
            finally:
                connection.closed.set()

    async def _write(self, connection: _Connection, greeting: bytes) -> None:
        try:
            if greeting:
                await connection.stream.send_all(greeting)
            while not connection.path.has_sent_end:
                if records := self._core.take_output(connection.path):
                    self._timer.deadline = self._core.next_deadline()
                    await connection.stream.send_all(records)
                else:
                    await connection.writer.park()
        except NetworkError as exc:
            self._lose(connection, exc)

    async def _read(self, connection: _Connection, received: bytes) -> None:
        try:
            while data := received or await connection.stream.receive_some():
                received = b""
                self._core.receive(connection.path, data, trio.current_time())
                self._follow_core()
                self._waiters.unpark_all()
        except ViolationError as exc:
            for each in list(self._connections.values()):
                self._lose(each, exc)
        except NetworkError as exc:
            self._lose(connection, exc)
        else:
            closed = ConnectionLostError("the connection was lost", why="closed by the peer")
            self._lose(connection, closed)

    def _lose(self, connection: _Connection, error: NetworkError) -> None:
        if self._connections.get(connection.path.name) is connection:
            self._error, self.problems[connection.path.name] = error, str(error)
            self._core.detach(connection.path)
            self._follow_core()
            self._waiters.unpark_all()
