"""The peer listener's accept loop, with total and per-address connection limits.

At ``max_connections`` it stops accepting: new connections wait in the kernel's backlog at no cost
to this process. The per-address limit keeps one host from taking every slot.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio

from novacron.network.errors import AcceptAbortedError, AcceptExhaustedError
from novacron.network.metrics import CONNECTIONS, PAUSES, REFUSED
from novacron.network.tcp_tls import TlsIncoming, TlsListener
from novacron.parsing.address import connectable_host, join_address, split_address

logger = logging.getLogger("novacron.network")

EXHAUSTED_PAUSE_SECONDS: Final = 0.25
"""Descriptors are freed when sessions end, which a tight retry loop would starve."""
ABORTED_PAUSE_SECONDS: Final = 0.01
"""Keeps a persistent error from burning a CPU."""
LOG_INTERVAL_SECONDS: Final = 60.0

Handler = Callable[[TlsIncoming], Awaitable[None]]


class AcceptLoop:
    """Accepts from *listener* and runs *handle* for each connection, until :meth:`stop`.

    *handle* must close the connection. Its exceptions are logged and end only that connection, so
    that no peer can take the listener down.
    """

    def __init__(
        self, listener: TlsListener, handle: Handler, *, max_connections: int, max_per_host: int
    ) -> None:
        self.listener = listener
        self.accepting = False
        self.accepted = 0
        self._handle = handle
        self._max_per_host = max_per_host
        self._slots = trio.Semaphore(max_connections, max_value=max_connections)
        self._max_connections = max_connections
        self._hosts: dict[str, int] = {}
        self._last_logged = float("-inf")
        self._probes: dict[str, trio.Event] = {}

    @property
    def open_connection_count(self) -> int:
        return sum(self._hosts.values())

    @property
    def at_connection_limit(self) -> bool:
        return self.open_connection_count >= self._max_connections

    def statistics(self) -> dict[str, Any]:
        """Return the listener's connection counts and whether it is accepting."""
        return {
            "accepting": self.accepting,
            "connections": self.open_connection_count,
            "max_connections": self._max_connections,
            "saturated": self.at_connection_limit,
            "accepted": self.accepted,
        }

    async def probe(self, within: float) -> bool:
        """Return whether the listener accepts a test connection *within* that many seconds.

        The loop recognises it by address, so it costs no handshake and is not counted as a failure.
        """
        host, port = split_address(self.listener.address)
        host, source = connectable_host(host), ""
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        accepted = trio.Event()
        with trio.socket.socket(family) as connection, trio.move_on_after(within):
            try:
                await connection.bind((host, 0))
                source = join_address(*connection.getsockname()[:2])
                self._probes[source] = accepted
                await connection.connect((host, port))
                await accepted.wait()
            except OSError:
                return False
            finally:
                self._probes.pop(source, None)
        return accepted.is_set()

    def stop(self) -> None:
        """Stop listening, leaving accepted connections open."""
        self.listener.close()

    async def run(
        self,
        handlers: trio.Nursery,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Accept until :meth:`stop` or cancelled; connections are handled in *handlers*."""
        self.accepting = True
        task_status.started()
        try:
            while True:
                if self._slots.value == 0:
                    PAUSES.inc("max_connections")
                    self._log_throttled_warning(
                        "peer connection limit reached; new connections wait until one closes",
                        {"key": "network.max_connections", "limit": self._max_connections},
                    )
                await self._slots.acquire()
                try:
                    incoming = await self._accept_with_retry()
                except trio.ClosedResourceError:
                    return
                if not self._admit_within_host_limit(incoming):
                    self._slots.release()
                    continue
                handlers.start_soon(self._handle_and_release_slot, incoming)
        finally:
            self.accepting = False
            self.listener.close()

    async def _accept_with_retry(self) -> TlsIncoming:
        while True:
            try:
                return await self.listener.accept()
            except AcceptExhaustedError as exc:
                PAUSES.inc("exhausted")
                self._log_throttled_warning(str(exc), {"key": exc.key})
                await trio.sleep(EXHAUSTED_PAUSE_SECONDS)
            except AcceptAbortedError:
                await trio.sleep(ABORTED_PAUSE_SECONDS)

    def _admit_within_host_limit(self, incoming: TlsIncoming) -> bool:
        """Admit a connection unless it is a self-probe or its host has too many open."""
        probe = self._probes.pop(incoming.peer_address, None)
        if probe is not None:
            probe.set()
            incoming.close()
            return False
        host = incoming.peer_host
        count = self._hosts.get(host, 0)
        if count >= self._max_per_host:
            REFUSED.inc("per_address")
            incoming.close()
            self._log_throttled_warning(
                f"refused a connection: {host} already has {count} connections",
                {"key": "network.max_connections_per_peer", "limit": self._max_per_host},
            )
            return False
        self._hosts[host] = count + 1
        self.accepted += 1
        CONNECTIONS.set(self.open_connection_count)
        return True

    async def _handle_and_release_slot(self, incoming: TlsIncoming) -> None:
        host = incoming.peer_host
        try:
            await self._handle(incoming)
        except Exception:
            logger.exception("a peer connection failed", extra={"peer": incoming.peer_address})
        finally:
            count = self._hosts[host] - 1
            if count:
                self._hosts[host] = count
            else:
                del self._hosts[host]
            CONNECTIONS.set(self.open_connection_count)
            self._slots.release()

    def _log_throttled_warning(self, message: str, fields: dict[str, Any]) -> None:
        now = trio.current_time()
        if now - self._last_logged >= LOG_INTERVAL_SECONDS:
            self._last_logged = now
            logger.warning(message, extra=fields)
