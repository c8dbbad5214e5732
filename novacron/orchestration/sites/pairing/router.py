"""Carries requests and streams between any node of this site and any node of another.

A call has up to three hops: to a node of the caller's cluster that has a session with the other
site, across the WAN, and to the node that is meant. Only the WAN hop leaves a cluster. What has
crossed it is handed to the handlers for sites, and is never sent out again.
"""

from __future__ import annotations

import contextlib
import logging
import socket
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Final, TypeVar

import trio
from pydantic import ValidationError

from novacron.component import JsonObject
from novacron.dwcp.amst.site_transport import SiteTransport
from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.dwcp.amst.transfers.messages import OpenLane
from novacron.dwcp.errors import TransferRefusedError
from novacron.errors import DwcpError, LimitError, NetworkError, NovaCronError
from novacron.network.errors import NotServingYetError
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.peers import PeerStartingError, PeerStillStartingError, name_of
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.sites.pairing.channel import Channel
from novacron.orchestration.sites.pairing.connections import Connections
from novacron.orchestration.sites.pairing.errors import (
    SiteRefusedError,
    SiteUnreachableError,
    cause_of,
    error_of,
    failure_of,
    unreachable_error,
)
from novacron.orchestration.sites.pairing.handlers import SiteHandlers
from novacron.orchestration.sites.pairing.messages import (
    BREAK,
    FORWARD,
    Break,
    Envelope,
    Forward,
    Reply,
    Ticket,
)
from novacron.orchestration.sites.pairing.routes import Hop, Routes
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE, MAX_WINDOW_BYTES, SiteCaller
from novacron.orchestration.sites.pairing.store import PairingStore
from novacron.orchestration.sites.pairing.tickets import (
    TICKET_PREFIX,
    Carrier,
    Leg,
    Offer,
    Tickets,
    relay,
)
from novacron.pacing.retry import RetryPolicy
from novacron.vm.errors import VmError, VmNotFoundError, VmUnavailableError

log = logging.getLogger("novacron.sites")

_PAUSES: Final = RetryPolicy(delay=0.05, max_delay=1.0)
_BREAK_SECONDS: Final = 10.0

T = TypeVar("T")


class Router:
    """*caller* describes a node of a site to a handler, given their name and id."""

    def __init__(
        self,
        context: NodeContext,
        store: PairingStore,
        connections: Connections,
        routes: Routes,
        handlers: SiteHandlers,
        caller: Callable[[str, str], SiteCaller],
    ) -> None:
        self._own = context.own
        self._peers = peers = context.peers
        self._store = store
        self._connections = connections
        self._routes = routes
        self._handlers = handlers
        self._caller = caller
        self._tickets = Tickets()
        BREAK.serve(peers, self._handle_break)
        FORWARD.serve(peers, self._handle_forward)

    async def request(self, site: str, envelope: Envelope) -> JsonObject:
        return await self._once_started(site, envelope, partial(self._send, site, envelope))

    async def open_stream(
        self, site: str, envelope: Envelope, attach: socket.socket | None, buffers: bool
    ) -> ByteStream:
        async def open_through(hop: Hop) -> ByteStream:
            # A failed attempt closes its socket.
            with attach.dup() if attach else contextlib.nullcontext() as own:
                stream, _ = await self._open(site, envelope, hop, attach=own, buffers=buffers)
            return stream

        with attach or contextlib.nullcontext():
            return await self._once_started(site, envelope, open_through)

    async def supports_lanes(self, site: str, node: str, within: float) -> bool:
        """Return whether streams can carry buffers, which a node that relays cannot pass on."""
        hop = await self._routes.wait_for_hop(site, node, within)
        if isinstance(hop, str) or node not in (ANY_NODE, hop[1].node_id):
            return False
        with _unreachable_on_failure(site):
            return await _transport_of(hop[0]).streams.supports_lanes(hop[1].node_id)

    async def _once_started(
        self, site: str, envelope: Envelope, attempt: Callable[[Hop], Awaitable[T]]
    ) -> T:
        """Repeat *attempt* while the other node is starting, and so has not carried it out."""
        deadline = min(trio.current_time() + envelope.within, trio.current_effective_deadline())
        failures = 0
        while True:
            hop = await self._routes.wait_for_hop(site, envelope.target, envelope.within)
            try:
                return await attempt(hop)
            except SiteUnreachableError:
                self._routes.forget_relay(site)
                raise
            except PeerStillStartingError:
                raise
            except PeerStartingError as exc:
                failures += 1
                pause = _PAUSES.nominal_delay(failures)
                if trio.current_time() + 2 * pause >= deadline:
                    raise PeerStillStartingError(exc.what, why=exc.why, remedy=exc.remedy) from exc
            await trio.sleep(pause)

    async def _send(
        self, site: str, envelope: Envelope, hop: Hop, *, is_outbound: bool = True
    ) -> JsonObject:
        with _unreachable_on_failure(site) if is_outbound else self._down_on_failure(envelope):
            if isinstance(hop, str):
                forward = Forward(site=site, is_outbound=is_outbound, envelope=envelope)
                reply = await FORWARD.call(
                    self._peers, hop, forward, timeout_seconds=envelope.within
                )
            else:
                reply = await hop[0].call(hop[1], envelope)
        if (failure := reply.failure) is None:
            return reply.answer
        if not isinstance(hop, str):
            # Each site has its own name for the other, and both may have a node of that name.
            failure = failure.model_copy(update={"node": f"{site}/{failure.node}"})
        raise error_of(failure)

    async def _open(
        self,
        site: str,
        envelope: Envelope,
        hop: Hop,
        *,
        is_outbound: bool = True,
        attach: socket.socket | None = None,
        buffers: bool = False,
    ) -> tuple[ByteStream, Ticket | None]:
        """Open a stream to the next node, with a ticket unless that is the only hop."""
        options, ticket = envelope.stream, None
        assert options is not None
        next_node = hop if isinstance(hop, str) else hop[1].node_id

        async def open_service(service: str) -> ByteStream:
            if isinstance(hop, str):
                return await self._peers.open_stream(
                    hop, service, options.window_bytes, lane=options.lane, attach=attach
                )
            return await _transport_of(hop[0]).streams.open(
                next_node,
                service,
                window_bytes=options.window_bytes,
                compress=options.compress,
                lane=options.lane,
                attach=attach,
                buffers=buffers,
            )

        is_direct = envelope.source == self._own.id and envelope.target in (ANY_NODE, next_node)
        # Between two nodes with a session, a ticket would only cost a round trip.
        if isinstance(hop, str) or not is_direct:
            if buffers:
                raise TransferRefusedError("a stream that is relayed cannot carry buffers")
            answer = await self._send(site, envelope, hop, is_outbound=is_outbound)
            try:
                ticket = Ticket.model_validate(answer)
            except ValidationError as exc:
                raise TransferRefusedError("the other site sent an invalid ticket") from exc
            if is_outbound:
                self._check_foreign(ticket.node)
        with _unreachable_on_failure(site) if is_outbound else self._down_on_failure(envelope):
            if ticket is None:
                return await open_service(envelope.method), None
            name = ticket.service
            stream = await self._tickets.redeem(site, name, partial(open_service, name))
        stream.peer, stream.service = ticket.node, envelope.method
        return stream, ticket

    async def receive(self, channel: Channel, sender: str, envelope: Envelope) -> Reply:
        """Answer what has crossed the WAN."""
        hop = channel, await channel.reach(sender)
        return await self._reply(partial(self._deliver, channel.pairing.name, envelope, hop))

    async def name_stream(self, channel: Channel, sender: str, request: OpenLane) -> str:
        """Return the service for a stream that has crossed the WAN, with or without a ticket."""
        if request.stream.window > MAX_WINDOW_BYTES:
            raise TransferRefusedError(
                f"the window of a stream between sites is limited to {MAX_WINDOW_BYTES} bytes"
            )
        name = request.stream.service
        if name.startswith(TICKET_PREFIX):
            return name
        opener = channel, await channel.reach(sender)
        try:
            return self._offer_here(channel.pairing.name, sender, name, opener).service
        except PeerStartingError as exc:
            raise NotServingYetError(cause_of(exc)) from exc

    async def break_stream(self, site: str, ticket: str) -> None:
        await self._tickets.break_stream(site, ticket)

    async def _handle_break(self, node: str, notice: Break) -> Empty:
        await self.break_stream(notice.site, notice.ticket)
        return Empty()

    async def _announce_break(self, site: str, hop: Hop, ticket: str) -> None:
        if not isinstance(hop, str):
            await hop[0].announce_break(hop[1].node_id, ticket, _BREAK_SECONDS)
            return
        # A node that cannot be told loses its link too.
        with trio.move_on_after(_BREAK_SECONDS), contextlib.suppress(NovaCronError):
            await BREAK.call(self._peers, hop, Break(site=site, ticket=ticket))

    async def _handle_forward(self, node: str, forward: Forward) -> Reply:
        site, envelope = forward.site, forward.envelope

        async def answer() -> JsonObject:
            if not forward.is_outbound:
                return await self._deliver(site, envelope, node)
            self._serving(site)
            if (hop := self._routes.hop(site, envelope.target, may_relay=False)) is None:
                raise unreachable_error(site, self._routes.why_unreachable(site))
            return await self._pass_on(site, envelope, node, hop, is_outbound=True)

        return await self._reply(answer)

    async def _reply(self, answer: Callable[[], Awaitable[JsonObject]]) -> Reply:
        try:
            return Reply(answer=await answer())
        except NovaCronError as exc:
            return Reply(failure=failure_of(exc, self._own.name))
        except Exception:
            log.exception("a request of another site failed")
            error = VmError("the request failed", why="internal error", remedy="see the node's log")
            return Reply(failure=failure_of(error, self._own.name))

    def _serving(self, site: str) -> Channel:
        """Return the channel of a site whose calls this node may serve, or raise why not."""
        pairing = self._store.find(site)
        if pairing is not None and pairing.state == "revoked":
            self._store.paired(site)
        channel = self._connections.channels.get(site)
        if channel is None or channel.nursery is None:
            raise PeerStartingError(
                f"{self._own.name} is not ready", why="it has not loaded the pairing yet"
            )
        return channel

    def _check_foreign(self, node: str) -> None:
        """Handlers that were written for one cluster know the other end only by its id."""
        if node in ("", self._own.id, *(one.id for one in self._peers.all_nodes())):
            raise SiteRefusedError(
                f"a node of one site cannot use the id {node!r} at the other",
                why="it is empty, or belongs to a node there",
                remedy="do not copy a data directory or system.node_id from one site to the other",
            )

    async def _deliver(self, site: str, envelope: Envelope, sender: Hop) -> JsonObject:
        self._serving(site)
        self._check_foreign(envelope.source)
        target = envelope.target
        if target not in (ANY_NODE, self._own.id):
            # Only by its id: the network would also dial an address, or complete a prefix.
            if all(target != one.id for one in self._peers.all_nodes()):
                raise VmNotFoundError(f"node {target} not found at the other site", missing="node")
            return await self._pass_on(site, envelope, sender, target, is_outbound=False)
        if envelope.stream is not None:
            return self._offer_here(site, envelope.source, envelope.method, sender).model_dump()
        handler = self._handlers.method(site, envelope.method)
        return await handler(self._caller(site, envelope.source), envelope.body)

    async def _pass_on(
        self, site: str, envelope: Envelope, sender: Hop, hop: Hop, *, is_outbound: bool
    ) -> JsonObject:
        if envelope.stream is None:
            return await self._send(site, envelope, hop, is_outbound=is_outbound)
        self._tickets.check_limit(site, is_wan=not isinstance(sender, str))
        stream, ticket = await self._open(site, envelope, hop, is_outbound=is_outbound)
        assert ticket is not None
        onward = Leg(stream, partial(self._announce_break, site, hop, ticket.service))

        async def serve(near: ByteStream) -> None:
            await relay(
                Leg(near, partial(self._announce_break, site, sender, near.service)), onward
            )

        try:
            offer = Offer(serve, ticket.compress, onward=onward)
            name = self._issue(site, sender, offer)
        except BaseException:
            await onward.abort()
            raise
        return Ticket(service=name, node=ticket.node, compress=ticket.compress).model_dump()

    def _offer_here(self, site: str, source: str, name: str, sender: Hop) -> Ticket:
        self._serving(site)
        service, caller = self._handlers.service(site, name), self._caller(site, source)

        async def serve(stream: ByteStream) -> None:
            stream.peer, stream.service = source, name
            await service.handler(caller, stream)

        async def attach(node: str) -> socket.socket:
            assert service.attach is not None
            return await service.attach(caller)

        offer = Offer(serve, service.compress, attach if service.attach else None, service.buffers)
        ticket = self._issue(site, sender, offer)
        return Ticket(service=ticket, node=self._own.id, compress=service.compress)

    def _issue(self, site: str, sender: Hop, offer: Offer) -> str:
        nursery = self._serving(site).nursery
        assert nursery is not None
        if isinstance(sender, str):
            carrier = Carrier(self._peers.serve_streams, self._peers.stop_serving_streams, False)
        else:
            streams = _transport_of(sender[0]).streams
            carrier = Carrier(streams.register, streams.remove_handler, True)
        return self._tickets.issue(nursery, carrier, site, offer)

    @contextlib.contextmanager
    def _down_on_failure(self, envelope: Envelope) -> Iterator[None]:
        try:
            yield
        except (NetworkError, DwcpError) as exc:
            if not _is_outage(exc):
                raise
            name = name_of(self._peers, envelope.target)
            raise SiteUnreachableError(
                f"node {name} of the other site is unreachable",
                why=cause_of(exc),
                remedy="run `novacron nodes` at that site",
            ) from exc


@contextlib.contextmanager
def _unreachable_on_failure(site: str) -> Iterator[None]:
    try:
        yield
    except (NetworkError, DwcpError) as exc:
        if not _is_outage(exc):
            raise
        raise unreachable_error(site, cause_of(exc)) from exc


def _is_outage(error: NovaCronError) -> bool:
    return isinstance(error, NetworkError) or (
        error.retryable and not isinstance(error, LimitError)
    )


def _transport_of(channel: Channel) -> SiteTransport:
    if channel.transport is None:
        raise VmUnavailableError(
            "cannot open data streams between the sites",
            why="they need protocol version 3 of DWCP, which a node is not running",
            remedy="run `novacron components dwcp` on that node",
        )
    return channel.transport
