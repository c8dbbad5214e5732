"""The registry of a node's links, at most one per peer.

The node that first needs a link is its initiator: it dials the connections and chooses their
number. Both ends may send. A link ends when it is idle, when it has had no connection for too long,
or when the peer closes it or requests a new one (having lost the old one).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.config.schema import AcpSettings, AmstSettings
from novacron.dwcp.amst.links import negotiation
from novacron.dwcp.amst.links.address_book import AddressBook, data_host, dial_address
from novacron.dwcp.amst.links.congestion import CongestionControl
from novacron.dwcp.amst.links.connector import source_address
from novacron.dwcp.amst.links.metrics import LINKS, LINKS_ENDED, LINKS_OPENED
from novacron.dwcp.amst.links.native import NativeEngine
from novacron.dwcp.amst.links.negotiation import (
    Capabilities,
    LinkClose,
    LinkParameters,
    LinkRequest,
    LinkResponse,
    RdmaOffer,
    RdmaRequest,
)
from novacron.dwcp.amst.links.rdma import RdmaDevice, address_of, build_rdma_offer, connect
from novacron.dwcp.amst.links.supervisor import LinkSupervisor, NativeLinkSupervisor
from novacron.dwcp.errors import (
    CONFLICT,
    DwcpUnavailableError,
    LinkConflictError,
    LinkLostError,
    LinkRefusedError,
    PeerUnreachableError,
)
from novacron.dwcp.link import Link
from novacron.dwcp.messages import from_wire, pack, unpack
from novacron.errors import DwcpError, NetworkError, NovaCronError
from novacron.network.errors import PeerNotServingError, PeerUnknownError
from novacron.network.session import PeerSession
from novacron.pacing.retry import seconds_to_tick
from novacron.parsing.address import is_loopback
from novacron.record import Record

if TYPE_CHECKING:
    from novacron._native.rdma import RdmaChannel
    from novacron.dwcp.amst.links.steering import DataPaths, Steering
    from novacron.network.session_source import SessionSource

logger = logging.getLogger("novacron.dwcp")

REQUEST_TIMEOUT_SECONDS: Final = 15.0
COLLISION_SECONDS: Final = 2.0
"""For this long after a link opens, a request from the peer counts as a simultaneous open."""
CONFLICT_WAIT_SECONDS: Final = 5.0
"""How long to wait for the peer's link after losing a simultaneous open."""
NODE_ID_LENGTH: Final = 36
SAME_HOST_BYTES_PER_SECOND: Final = 4 << 30
"""The assumed bandwidth of a same-host link until it is measured."""
CLOSE_TIMEOUT_SECONDS: Final = 1.0
"""Short, because the peer detects a closed link anyway."""
CHECK_INTERVAL_SECONDS: Final = 1.0
RECONNECT_DELAY_SECONDS: Final = 2.0


class LinkEntry(Record):
    peer: str
    boot_id: str
    agreement: LinkParameters
    supervisor: LinkSupervisor
    is_initiator: bool
    opened_at: float
    ended: trio.Event
    steering: Steering | None


class LinkRegistry:
    """Opens, tracks and closes the node's links to its peers."""

    _between_sites = False

    def __init__(
        self,
        network: SessionSource,
        settings: AmstSettings,
        *,
        mode: str,
        node_id: str,
        engine: NativeEngine | None,
        congestion: CongestionControl,
        book: AddressBook,
        rdma: RdmaDevice,
        versions: tuple[int, ...],
        codecs: tuple[str, ...] = ("raw",),
        open_v1: Callable[[str, LinkParameters, str, int, bool], Awaitable[LinkSupervisor]],
        mode_of: Callable[[str], str] | None = None,
        acp: AcpSettings | None = None,
        paths: Callable[[], DataPaths] | None = None,
    ) -> None:
        """Create the link registry.

        Args:
          acp: None disables pacing.
          paths: Returns what chooses between a cluster's two networks; None between sites.
          mode: ``dwcp.mode``. Only the configured mode can disable encryption, not a measured one.
          mode_of: Returns the current mode of a peer's path, which sets the initial stream count.
        """
        self._network = network
        self._settings = settings
        self._node_id = node_id
        self._engine = engine
        self._congestion = congestion
        self._book = book
        self._rdma = rdma
        self._open_v1 = open_v1
        self._acp = acp
        self._paths = paths
        self._mode_of = mode_of or (lambda peer: mode)
        self._capabilities = Capabilities(
            versions=versions,
            encryption=settings.encryption == "on",
            mode=mode,
            max_streams=settings.streams_max,
            chunk_bytes=settings.chunk_bytes,
            window_bytes=settings.window_bytes,
            # Byte streams carry guest state, so they stay encrypted even when files are not.
            codecs=codecs if settings.encryption == "on" else (*codecs, "sealed"),
        )
        self._by_peer: dict[str, LinkEntry] = {}
        self._by_id: dict[bytes, LinkEntry] = {}
        self._requesting: dict[str, trio.Event] = {}
        self._opened = trio.lowlevel.ParkingLot()
        self._nursery: trio.Nursery | None = None
        self._port = 0
        self._closed = False

    async def session_with(self, node: str) -> PeerSession:
        """Return a session with *node*: an id, a unique id prefix, or ``host:port``.

        Raises:
          PeerUnreachableError: the node is currently unreachable.
          NetworkError: see :meth:`novacron.network.Network.reach`.
        """
        try:
            return await self._network.reach(node)
        except PeerUnknownError as exc:
            address = self._book.address_of(node)
            if len(node) != NODE_ID_LENGTH:
                raise
            if address is None:
                # A full id is unlikely to be a typo, so treat the node as unreachable.
                raise PeerUnreachableError(f"no session with node {node}", why=exc.why) from exc
        session = await self._network.reach(address)
        if session.node_id != node:
            raise PeerUnreachableError(
                f"no session with node {node}",
                why=f"its last known address {address} now belongs to node {session.node_id}",
            )
        return session

    async def link_to(self, node: str) -> Link:
        """Return the link to *node*, negotiating one if needed; the registry owns it.

        Raises:
          NetworkError: the node cannot be reached.
          LinkRefusedError: the node refused the link, or ``dwcp.amst.max_links`` is reached.
          PeerUnreachableError: the node did not respond.
        """
        session = await self.session_with(node)
        peer = session.node_id
        while True:
            entry = self._by_peer.get(peer)
            if entry is not None and entry.supervisor.has_ended:
                await entry.ended.wait()
                continue
            if entry is not None and self._is_same_boot(entry, session):
                return await entry.supervisor.wait_for_link()
            pending = self._requesting.get(peer)
            if pending is None:
                break
            await pending.wait()
        return await (await self._request_link(session)).supervisor.wait_for_link()

    def find(self, link_id: bytes) -> Link | None:
        """Return the open link with this id, or None."""
        entry = self._by_id.get(link_id)
        return entry.supervisor.link if entry is not None else None

    def accept(self, fd: int, host: str, link_id: bytes, stream_id: int) -> None:
        """Set the congestion control of a connection accepted for a link's stream."""
        entry = self._by_id.get(link_id)
        if entry is not None and isinstance(entry.supervisor, NativeLinkSupervisor):
            entry.supervisor.accept(fd, host, stream_id)

    def __iter__(self) -> Iterator[LinkSupervisor]:
        return (entry.supervisor for entry in list(self._by_id.values()))

    def __len__(self) -> int:
        return len(self._by_id)

    async def start(self, nursery: trio.Nursery, port: int) -> None:
        """Start accepting link requests, advertising the data listener on *port*."""
        await trio.to_thread.run_sync(self._book.load)
        self._nursery = nursery
        self._port = port
        self._network.register_handler("amst.link", self._handle_link_request)
        self._network.register_handler("amst.close", self._handle_link_close_request)
        self._network.register_handler("amst.rdma", self._handle_rdma_request)
        nursery.start_soon(self._watch_sessions, nursery)

    async def aclose(self) -> None:
        """Close every link. Idempotent."""
        self._closed = True
        for method in ("amst.link", "amst.close", "amst.rdma"):
            self._network.remove_handler(method)
        for entry in list(self._by_id.values()):
            entry.supervisor.end(
                LinkLostError("the link was closed", why="the node is shutting down")
            )
        for entry in list(self._by_id.values()):
            await entry.ended.wait()

    def statistics(self) -> list[dict[str, Any]]:
        """Return the negotiated parameters and live statistics of each open link."""
        return [
            {
                "peer": entry.peer,
                "protocol": entry.agreement.version,
                "encrypted": entry.agreement.version == negotiation.V1
                or entry.agreement.encryption,
                "mover": entry.supervisor.link.transport
                if entry.supervisor.link is not None
                else None,
                "chunk_bytes": entry.agreement.chunk_bytes,
                "send_window_bytes": entry.agreement.send_window,
                "why": entry.agreement.why,
                "network": entry.steering.path_name if entry.steering else "",
                "warning": entry.steering.warning if entry.steering else "",
                "rdma": {
                    "wanted": self._settings.rdma,
                    "got": "off",
                    "why": "protocol version 1 does not support RDMA",
                },
                **entry.supervisor.statistics(),
            }
            for entry in self._by_id.values()
        ]

    def _is_same_boot(self, entry: LinkEntry, session: PeerSession) -> bool:
        """Return whether the peer has not restarted since the link was opened."""
        return session.peer is None or entry.boot_id == session.peer.boot_id

    async def _request_link(self, session: PeerSession) -> LinkEntry:
        peer = session.node_id
        self._check_link_limit()
        done = self._requesting[peer] = trio.Event()
        try:
            request = negotiation.build_request(self._capabilities_for(session))
            try:
                body = await session.request(
                    "amst.link", pack(request), within=REQUEST_TIMEOUT_SECONDS
                )
            except NetworkError as exc:
                entry = await self._wait_for_peer_link(session, exc)
                if entry is not None:
                    return entry
                raise _link_request_error(peer, exc) from exc
            response = unpack(LinkResponse, body)
            agreement = negotiation.initiator_agreement(request, response)
            entry = await self._open_link(session, request, response, agreement, initiator=True)
        finally:
            del self._requesting[peer]
            done.set()
        return entry

    async def _wait_for_peer_link(
        self, session: PeerSession, refusal: NetworkError
    ) -> LinkEntry | None:
        """Wait for the peer's link if *refusal* reports a simultaneous open; else return None."""
        if refusal.why != CONFLICT:
            return None
        with trio.move_on_after(CONFLICT_WAIT_SECONDS):
            while True:
                entry = self._by_peer.get(session.node_id)
                if entry is not None and self._is_same_boot(entry, session):
                    return entry
                await self._opened.park()
        return None

    def _wins_collision(self, session: PeerSession, old: LinkEntry | None) -> bool:
        """Return whether both nodes requested a link at once and this node (lower id) wins."""
        peer = session.node_id
        if self._node_id > peer:
            return False
        return peer in self._requesting or (
            old is not None
            and old.is_initiator
            and self._is_same_boot(old, session)
            and trio.current_time() - old.opened_at < COLLISION_SECONDS
        )

    async def _handle_link_request(self, session: PeerSession, body: bytes) -> bytes:
        request = unpack(LinkRequest, body)
        peer = session.node_id
        if self._closed:
            raise LinkRefusedError("the node is shutting down")
        old = self._by_peer.get(peer)
        if self._wins_collision(session, old):
            raise LinkConflictError(CONFLICT, why="the request of the node with the lower id wins")
        if old is not None:
            old.supervisor.end(LinkLostError("the link was lost", why="the peer opened a new link"))
            await old.ended.wait()
        self._check_link_limit()
        response = negotiation.build_response(
            request, self._capabilities_for(session, request.congestion), port=self._port
        )
        agreement = negotiation.acceptor_agreement(request, response)
        await self._open_link(session, request, response, agreement, initiator=False)
        return pack(response)

    def _capabilities_for(self, session: PeerSession, requested: str | None = None) -> Capabilities:
        """Return the capabilities to offer a peer; *requested* is its congestion control."""
        peer, host = session.node_id, data_host(session)
        offered = self._capabilities._replace(
            congestion=self._congestion.classify(peer, host).congestion
            if requested is None
            else self._congestion.negotiate(requested, peer, host)[0]
        )
        return offered._replace(movers=("rdma", "tcp")) if self._rdma.usable else offered

    def _check_link_limit(self) -> None:
        if len(self._by_id) >= self._settings.max_links:
            raise LinkRefusedError(
                "too many links",
                why=f"{len(self._by_id)} links are already open",
                key="dwcp.amst.max_links",
            )

    async def _open_link(
        self,
        session: PeerSession,
        request: LinkRequest,
        response: LinkResponse,
        agreement: LinkParameters,
        *,
        initiator: bool,
    ) -> LinkEntry:
        assert self._nursery is not None
        peer = session.node_id
        host, source, steering = data_host(session), "", None
        if self._paths is not None:
            steering = self._paths().steer(peer, host, response.port, initiator=initiator)
            host, source = steering.host, steering.source
        version_1 = agreement.version == negotiation.V1
        if version_1:
            supervisor = await self._open_v1(peer, agreement, host, response.port, initiator)
        else:
            supervisor = self._open_native_link(
                peer, request, response, agreement, host, source, initiator=initiator
            )
        boot_id = session.peer.boot_id if session.peer is not None else ""
        now, ended = trio.current_time(), trio.Event()
        entry = LinkEntry(peer, boot_id, agreement, supervisor, initiator, now, ended, steering)
        old = self._by_peer.get(peer)
        if old is not None:
            old.supervisor.end(_peer_restarted_error())
        self._by_peer[peer] = entry
        self._by_id[agreement.link_id] = entry
        LINKS_OPENED.inc(str(agreement.version), "initiator" if initiator else "acceptor")
        self._update_link_gauge()
        logger.info(
            "opened a link to %s: version %d, %s",
            peer,
            agreement.version,
            "encrypted" if version_1 or agreement.encryption else "not encrypted",
            extra={"peer": peer, "why": agreement.why},
        )
        self._nursery.start_soon(self._run_link_until_closed, entry)
        self._opened.unpark_all()
        address = dial_address(session)
        if address is not None and self._book.record(peer, address):
            try:
                await trio.to_thread.run_sync(self._book.save)
            except OSError as exc:
                logger.warning("cannot save the address of node %s: %s", peer, exc)
        return entry

    def _open_native_link(
        self,
        peer: str,
        request: LinkRequest,
        response: LinkResponse,
        agreement: LinkParameters,
        host: str,
        source: str,
        *,
        initiator: bool,
    ) -> LinkSupervisor:
        """Open a link in the native C engine and return its supervisor."""
        if self._engine is None:
            raise DwcpUnavailableError("this node supports only protocol version 1 of DWCP")
        initiator_id, acceptor_id = (self._node_id, peer) if initiator else (peer, self._node_id)
        secret = negotiation.link_secret(request, response)
        try:
            link = self._engine.open_link(
                peer=peer,
                link_id=agreement.link_id,
                secret=secret,
                context=negotiation.link_context(agreement.link_id, initiator_id, acceptor_id),
                initiator=initiator,
                encrypt=agreement.encryption,
                max_chunk_bytes=agreement.chunk_bytes,
                send_window=agreement.send_window,
                receive_window=agreement.receive_window,
                codecs=agreement.codecs,
                link_bps=SAME_HOST_BYTES_PER_SECOND
                if is_loopback(host)
                else self._congestion.rate(peer),
            )
        finally:
            negotiation.wipe(secret)

        async def dial_rdma(stream_id: int) -> None:
            session = await self.session_with(peer)
            channel = await self._open_rdma_channel(link, supervisor.connector.host)
            await self._rdma.dial(session, link, stream_id, channel)

        supervisor = NativeLinkSupervisor(
            link,
            host=host,
            source=source,
            port=self._data_port(peer, response),
            initiator=initiator,
            settings=self._settings,
            max_streams=agreement.max_streams,
            start=negotiation.initial_streams(
                self._settings.streams_start, self._mode_of(peer), same_host=is_loopback(host)
            ),
            congestion=self._congestion,
            acp=self._acp,
            peer_congestion=agreement.congestion,
            dial_rdma=dial_rdma if "rdma" in agreement.movers else None,
            rdma_why=self._rdma.why or "the peer has no RDMA device",
            between_sites=self._between_sites,
        )
        return supervisor

    async def _open_rdma_channel(self, link: Link, host: str) -> RdmaChannel:
        """Open a channel at the local address from which TCP reaches *host*, if that is given."""
        paths = self._paths() if self._paths is not None else None
        source = paths.source_for(link.peer, host) if paths is not None else ""
        address = source or (host and await source_address(host))
        only_there = paths is not None and paths.is_chosen(link.peer)
        return await self._rdma.open_channel(link.max_chunk_bytes, address, only_there=only_there)

    def _data_port(self, peer: str, response: LinkResponse) -> int:
        return response.port

    async def _handle_rdma_request(self, session: PeerSession, body: bytes) -> bytes:
        request = unpack(RdmaRequest, body)
        entry = self._by_id.get(request.link)
        supervisor = (
            entry.supervisor if entry is not None and entry.peer == session.node_id else None
        )
        if not isinstance(supervisor, NativeLinkSupervisor):
            raise LinkRefusedError("data link not found")
        try:
            offer = from_wire(RdmaOffer, request.offer)
            channel = await self._open_rdma_channel(supervisor.link, address_of(offer.gid))
            try:
                response = pack(build_rdma_offer(channel))
                await connect(channel, offer)
            except BaseException:
                channel.close()
                raise
            supervisor.expect_rdma(request.stream)
            supervisor.link.add_rdma(channel, request.stream)
        except NovaCronError as exc:
            supervisor.drop_rdma(request.stream, str(exc))
            raise
        return response

    async def _run_link_until_closed(self, entry: LinkEntry) -> None:
        reason: DwcpError = LinkLostError("the link was closed")
        try:
            async with trio.open_nursery() as nursery:
                if entry.steering is not None:
                    nursery.start_soon(entry.steering.run, entry.supervisor)
                reason = await entry.supervisor.run()
                nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True):
                await entry.supervisor.aclose()
            if self._by_peer.get(entry.peer) is entry:
                del self._by_peer[entry.peer]
            self._by_id.pop(entry.agreement.link_id, None)
            self._update_link_gauge()
            entry.ended.set()
        LINKS_ENDED.inc(reason.code.rpartition(".")[2])
        logger.info("link with %s ended: %s", entry.peer, reason, extra={"peer": entry.peer})
        await self._notify_peer_of_close(entry, str(reason))

    async def _watch_sessions(self, nursery: trio.Nursery) -> None:
        """End links whose peer has restarted, so that transfers need not wait for a timeout.

        Only a session reveals a restart, and nothing else reconnects to a peer that is not a seed.
        """
        reconnecting: set[str] = set()

        async def reconnect_to_peer(peer: str) -> None:
            try:
                await self.session_with(peer)
            except NovaCronError:
                await trio.sleep(RECONNECT_DELAY_SECONDS)
            reconnecting.discard(peer)

        while True:
            await trio.sleep(seconds_to_tick(trio.current_time(), CHECK_INTERVAL_SECONDS))
            for peer, entry in self._by_peer.items():
                session = self._network.session(peer)
                if session is None and peer not in reconnecting:
                    reconnecting.add(peer)
                    nursery.start_soon(reconnect_to_peer, peer)
                elif session is not None and not self._is_same_boot(entry, session):
                    entry.supervisor.end(_peer_restarted_error())

    def expel(self, peer: str, error: NovaCronError) -> None:
        """End the link to a peer that is no longer authorized."""
        entry = self._by_peer.get(peer)
        if entry is not None:
            entry.supervisor.end(LinkLostError("the link was closed", why=str(error)))

    async def _notify_peer_of_close(self, entry: LinkEntry, why: str) -> None:
        session = self._network.session(entry.peer)
        if session is None or entry.supervisor.closed_by_peer:
            return
        try:
            message = LinkClose(link=entry.agreement.link_id, why=why[:200])
            await session.request("amst.close", pack(message), within=CLOSE_TIMEOUT_SECONDS)
        except NovaCronError:
            return  # the peer will detect the close

    async def _handle_link_close_request(self, session: PeerSession, body: bytes) -> bytes:
        message = unpack(LinkClose, body)
        entry = self._by_id.get(message.link)
        if entry is not None and entry.peer == session.node_id:
            entry.supervisor.closed_by_peer = True
            entry.supervisor.end(LinkLostError("the peer closed the link", why=message.why))
        return b""

    def _update_link_gauge(self) -> None:
        """Update the metric of open links by protocol version."""
        versions = [entry.agreement.version for entry in self._by_id.values()]
        for version in (negotiation.V1, negotiation.V3):
            LINKS.set(versions.count(version), str(version))


def _link_request_error(peer: str, exc: NetworkError) -> DwcpError:
    if isinstance(exc, PeerNotServingError):
        return PeerUnreachableError(
            f"node {peer} does not accept data transfers yet",
            why=exc.why,
            remedy="run `novacron components` on that node",
        )
    status = getattr(exc, "status", None)
    if status == 1:  # STATUS_UNKNOWN_METHOD
        return LinkRefusedError(
            f"node {peer} does not accept data transfers",
            why="its DWCP component is not running",
            remedy="run `novacron components` on that node",
        )
    if status is not None:
        return LinkRefusedError(f"node {peer} refused the link", why=exc.why)
    return PeerUnreachableError(f"cannot open a link to node {peer}", why=str(exc))


def _peer_restarted_error() -> LinkLostError:
    return LinkLostError("the link was lost", why="the peer restarted")
