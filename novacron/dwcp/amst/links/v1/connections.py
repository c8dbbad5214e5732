"""The connections of protocol version 1: dialled and accepted with TLS, one for each link."""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from typing import Any, Final, Protocol

import trio

from novacron.dwcp.amst.links.metrics import CONNECTIONS_REFUSED
from novacron.dwcp.amst.links.negotiation import LinkParameters
from novacron.dwcp.amst.links.supervisor import IDLE, IDLE_TIMEOUT_SECONDS
from novacron.dwcp.amst.links.v1.link import V1Link
from novacron.dwcp.amst.links.v1.outbound import NodeRateLimit
from novacron.dwcp.amst.links.wire import LINK_ID_BYTES
from novacron.dwcp.errors import LinkLostError
from novacron.dwcp.link import Link
from novacron.errors import DwcpError, NovaCronError
from novacron.network.tcp_tls import TlsDialer, TlsIncoming, TlsStream
from novacron.security import PeerIdentity

CONNECT_TIMEOUT_SECONDS: Final = 15.0
PREAMBLE: Final = b"novacron-dwcp-v1"
"""Sent inside TLS before the link id; the peer's certificate authenticates it."""

WELCOME: Final = b"+"
"""The acceptor's confirmation; the initiator waits for it before it refers to the link."""


class Certificates(Protocol):
    def server_context(self) -> ssl.SSLContext: ...
    def client_context(self) -> ssl.SSLContext: ...
    def identify(self, der: bytes, presented: Sequence[bytes] = (), /) -> PeerIdentity:
        """Verify a peer's certificate and return the identity in it."""


class V1Connections:
    """Creates the supervisors of v1 links and routes accepted connections to them."""

    def __init__(
        self, certificates: Certificates, nursery: trio.Nursery, limit_bps: int = 0
    ) -> None:
        self.node_limit = NodeRateLimit(limit_bps)
        self._certificates = certificates
        self._nursery = nursery
        self._awaited: dict[bytes, V1LinkSupervisor] = {}

    async def create_supervisor(
        self, peer: str, agreement: LinkParameters, host: str, port: int, initiator: bool
    ) -> V1LinkSupervisor:
        """Create the supervisor of a new v1 link, dialling the peer if this is the initiator.

        Raises:
          NetworkError: the initiator cannot connect.
          LinkLostError: the peer does not know the link, or the connection timed out.
        """
        supervisor = V1LinkSupervisor(peer, agreement, initiator, self._nursery, self.node_limit)
        if initiator:
            stream = await self._dial_tls_connection(host, port, agreement.link_id)
            await self._verify_peer_certificate(stream, peer)
            supervisor.open(stream)
        else:
            self._awaited[agreement.link_id] = supervisor
        return supervisor

    async def accept(self, connection: trio.socket.SocketType, address: Any) -> None:
        """Attach an incoming TLS connection to the link that awaits it, or close it."""
        incoming = TlsIncoming(connection, address, self._certificates.server_context)
        stream: TlsStream | None = None
        why = "greeting_timeout"
        try:
            with trio.move_on_after(CONNECT_TIMEOUT_SECONDS):
                stream = await incoming.handshake()
                why = await self._attach_to_link(stream)
        except NovaCronError:
            why = "tls"
        finally:
            if why:
                if stream is not None:
                    with trio.CancelScope(shield=True):
                        await stream.aclose()
                else:
                    incoming.close()
        if why:
            CONNECTIONS_REFUSED.inc(why)

    async def _attach_to_link(self, stream: TlsStream) -> str:
        """Hand an accepted TLS stream to its link; return the refusal reason, if any."""
        size = len(PREAMBLE) + LINK_ID_BYTES
        preamble = b""
        while len(preamble) < size:
            data = await stream.receive_some()
            if not data:
                return "lost"
            preamble += data
        if not preamble.startswith(PREAMBLE):
            return "not_a_greeting"
        self._awaited = {id: s for id, s in self._awaited.items() if not s.has_ended}
        supervisor = self._awaited.get(preamble[len(PREAMBLE) : size])
        if supervisor is None:
            return "unknown_link"
        try:
            await self._verify_peer_certificate(stream, supervisor.peer)
        except NovaCronError:
            return "bad_proof"
        self._awaited.pop(supervisor.agreement.link_id, None)
        await stream.send_all(WELCOME)
        if supervisor.has_ended:  # ended during the check, so it would never close the stream
            return "unknown_link"
        supervisor.open(stream, preamble[size:])
        return ""

    async def _dial_tls_connection(self, host: str, port: int, link_id: bytes) -> TlsStream:
        dialer = TlsDialer(self._certificates.client_context)
        stream: TlsStream | None = None
        welcome = b""
        try:
            with trio.move_on_after(CONNECT_TIMEOUT_SECONDS) as scope:
                stream = await dialer.dial(host, port)
                await stream.send_all(PREAMBLE + link_id)
                welcome = await stream.receive_some()
        finally:
            if stream is not None and welcome != WELCOME:
                with trio.CancelScope(shield=True):
                    await stream.aclose()
        if stream is None or welcome != WELCOME:
            late = f"no connection within {CONNECT_TIMEOUT_SECONDS:g} s"
            why = late if scope.cancelled_caught else "the peer does not know the link id"
            raise LinkLostError("the link was lost", why=why)
        return stream

    async def _verify_peer_certificate(self, stream: TlsStream, peer: str) -> None:
        found = await trio.to_thread.run_sync(
            self._certificates.identify, stream.peer_certificate, stream.peer_chain
        )
        if found.node_id != peer:
            await stream.aclose()
            raise LinkLostError(
                "the data connection reached the wrong node",
                why=f"the certificate belongs to node {found.node_id}",
            )


class V1LinkSupervisor:
    """Supervises a v1 link, which ends when its single TLS connection is lost."""

    def __init__(
        self,
        peer: str,
        agreement: LinkParameters,
        initiator: bool,
        nursery: trio.Nursery,
        node_limit: NodeRateLimit,
    ) -> None:
        self._node_limit = node_limit
        self.peer = peer
        self.agreement = agreement
        self.closed_by_peer = False
        self._initiator = initiator
        self._nursery = nursery
        self.link: V1Link | None = None
        self._connected_or_ended = trio.Event()
        self._ended = trio.Event()
        self._reason: DwcpError | None = None

    @property
    def has_ended(self) -> bool:
        return self._ended.is_set()

    def open(self, stream: TlsStream, received: bytes = b"") -> None:
        """Create the link over *stream*, which it then owns."""
        agreement = self.agreement
        self.link = V1Link(
            stream,
            peer=self.peer,
            link_id=agreement.link_id,
            max_chunk_bytes=agreement.chunk_bytes,
            send_window=agreement.send_window,
            receive_window=agreement.receive_window,
            nursery=self._nursery,
            received=received,
            node_limit=self._node_limit,
        )
        self._connected_or_ended.set()

    async def wait_for_link(self) -> Link:
        await self._connected_or_ended.wait()
        if self.link is None:
            assert self._reason is not None
            raise self._reason
        return self.link

    def end(self, reason: DwcpError) -> None:
        """Mark the supervised link as ended with *reason*."""
        if self._reason is None:
            self._reason = reason
            self._ended.set()
            self._connected_or_ended.set()

    async def run(self) -> DwcpError:
        """Wait for the connection, watch the link until it ends, and return the reason."""
        with trio.move_on_after(CONNECT_TIMEOUT_SECONDS):
            await self._connected_or_ended.wait()
        if self.link is None:
            self.end(LinkLostError("the link was lost", why="the peer never connected"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._wait_until_ended_or_idle)
            await self._ended.wait()
            nursery.cancel_scope.cancel()
        assert self._reason is not None
        return self._reason

    async def _wait_until_ended_or_idle(self) -> None:
        link = self.link
        if link is None:
            return
        idle_since = trio.current_time()
        while True:
            with trio.move_on_after(1.0):
                self.end(await link.wait_ended())
                return
            now = trio.current_time()
            if link.busy:
                idle_since = now
            elif self._initiator and now - idle_since >= IDLE_TIMEOUT_SECONDS:
                self.end(LinkLostError("the link was closed", why=IDLE))

    async def aclose(self) -> None:
        if self.link is not None:
            await self.link.aclose()

    def statistics(self) -> dict[str, Any]:
        """Return the link's role, counters and streams for its status."""
        found: dict[str, Any] = {"role": "initiator" if self._initiator else "acceptor"}
        if self.link is not None:
            counters, streams = self.link.statistics()
            found["counters"] = counters._asdict()
            found["streams"] = [stream._asdict() for stream in streams]
        return found
