"""This node's own connections with one site: sessions, and the links that run beside them."""

from __future__ import annotations

import contextlib
import logging
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, Protocol, TypeVar

import trio

from novacron.dwcp import Dwcp
from novacron.dwcp.amst.site_transport import SiteTransport
from novacron.dwcp.amst.transfers.messages import OpenLane
from novacron.errors import NovaCronError
from novacron.network.fragments import Fragments, announced_bytes
from novacron.network.registry import replaces
from novacron.network.session import PeerSession, RequestHandler
from novacron.orchestration.frame.peer_calls import Empty, PeerMessage
from novacron.orchestration.frame.peers import MAX_SILENT_PINGS
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.sites.pairing import trust as trusting
from novacron.orchestration.sites.pairing.budget import MAX_WIRE_BYTES, Budget, encode
from novacron.orchestration.sites.pairing.credentials import Credentials
from novacron.orchestration.sites.pairing.errors import (
    SiteRefusedError,
    SiteUnreachableError,
    cause_of,
)
from novacron.orchestration.sites.pairing.handshake import (
    Contact,
    Handshakes,
    partner_revoked_error,
)
from novacron.orchestration.sites.pairing.messages import (
    BREAK,
    Break,
    Envelope,
    Inquiry,
    Reach,
    Reply,
    Report,
    SiteNode,
)
from novacron.orchestration.sites.pairing.store import PairingStore
from novacron.orchestration.sites.pairing.trust import ForeignNode
from novacron.pacing.retry import RetryPolicy
from novacron.protocol.codes import GoodbyeReason
from novacron.protocol.events import Failed
from novacron.protocol.session import LocalParty
from novacron.protocol.states import Role, State
from novacron.record import Record

log = logging.getLogger("novacron.sites")

CALL: Final = "site.call"
REPORT: Final = "site.report"
REVOKED: Final = "site.revoked"
REST: Final = "site.rest"
REPORT_SECONDS = 5.0
"""How often a node asks its partner for news. A revoked node keeps its access that long."""
REDIAL = RetryPolicy(delay=0.25, max_delay=10.0)
MAX_NODES: Final = 1024
_REPORT_TIMEOUT_SECONDS: Final = 30.0
_TURN_SECONDS: Final = 30.0
"""How long a message waits for its share of the time."""
_NOTICE_SECONDS: Final = 2.0
_UNKNOWN_CA: Final = "site %s has a new external CA, whose certificates are refused here; before it uses them, pair again with `novacron site add NAME --again`"

Message = TypeVar("Message", bound=PeerMessage)


class Arrivals(Protocol):
    """Where a channel hands what the other site sends."""

    async def receive(self, channel: Channel, sender: str, envelope: Envelope) -> Reply: ...

    async def break_stream(self, site: str, ticket: str) -> None: ...

    async def name_stream(self, channel: Channel, sender: str, request: OpenLane) -> str: ...


class Locality(Record):
    """What all channels of a node share."""

    party: LocalParty
    credentials: Credentials
    store: PairingStore
    handshakes: Handshakes
    dwcp: Dwcp | None
    own_nodes: Callable[[], tuple[SiteNode, ...]]


class Channel:
    """Lasts as long as its pairing keeps its wire id and is not revoked.

    Its table of handlers is all that the other site can call. The cluster's network component
    never learns of these sessions.
    """

    def __init__(self, pairing: Pairing, local: Locality, arrivals: Arrivals) -> None:
        self.pairing = pairing
        self.transport: SiteTransport | None = None
        self.nursery: trio.Nursery | None = None
        self._local = local
        self._arrivals = arrivals
        self._sessions: dict[str, PeerSession] = {}
        self._open: dict[PeerSession, ForeignNode] = {}
        """With duplicates that are closing."""
        self._last_seen: dict[str, ForeignNode] = {}
        """A link can outlive its session."""
        self._dialling: dict[str, trio.CancelScope] = {}
        self._problems: dict[str, str] = {}
        """By address; "" has that of the last session."""
        self._reach = Reach()
        self._closing = trio.Event()
        self._fragments = Fragments(REST, MAX_WIRE_BYTES)
        # Apart, so that a flood of requests does not delay the report that revokes its sender.
        self._requests, self._responses = Budget(), Budget()
        self._handlers: dict[str, RequestHandler] = {
            CALL: partial(self._serve, Envelope, self._handle_call),
            REPORT: partial(self._serve, Inquiry, self._handle_inquiry),
            BREAK.method: partial(self._serve, Break, self._handle_break),
            REVOKED: partial(self._serve, Empty, self._handle_revocation),
            REST: self._fragments.serve_fragment,
        }

    @property
    def methods(self) -> list[str]:
        return sorted(self._handlers)

    def session(self, node_id: str) -> PeerSession | None:
        return self._sessions.get(node_id)

    async def reach(self, node: str) -> PeerSession:
        if (session := self._sessions.get(node)) is None:
            raise SiteUnreachableError(f"no session with node {node} of site {self.pairing.name}")
        return session

    def register_handler(self, method: str, handler: RequestHandler) -> None:
        self._handlers[method] = handler

    def remove_handler(self, method: str) -> None:
        self._handlers.pop(method, None)

    def defer_unless_ready(self) -> None:
        """Channels run only on a node that is ready."""

    def best_session(self, target: str) -> PeerSession | None:
        """Return the session with *target*, or else one with a node that can relay to it."""
        now = trio.current_time()
        responsive = {
            node: session
            for node, session in self._sessions.items()
            # A link that is cut closes no session.
            if session.protocol.state is State.OPEN
            and session.protocol.idle_seconds(now)
            < MAX_SILENT_PINGS * session.protocol.local.ping_interval
        }
        return responsive.get(target) or next(iter(responsive.values()), None)

    def connected_nodes(self) -> list[str]:
        return list(self._sessions)

    def own_reach(self) -> Reach:
        """Return what this node knows from its own sessions."""
        if self.best_session("") is not None and self._reach.nodes:
            return self._reach.model_copy(update={"is_connected": True})
        refusal = self._local.handshakes.refusals.get(self.pairing.wire_id, "")
        silence = "its nodes have stopped responding" if self._reach.nodes else ""
        if any(refusal in one for one in self._problems.values()):
            refusal = ""
        problems = (refusal, *self._problems.values(), silence if self._sessions else "")
        problem = "; ".join(dict.fromkeys(filter(None, problems)))
        return self._reach.model_copy(update={"problem": problem})

    def address_problems(self) -> dict[str, str]:
        return {address: self._problems.get(address, "") for address in self.pairing.addresses}

    async def call(self, session: PeerSession, envelope: Envelope) -> Reply:
        return await self._request(session, CALL, envelope, Reply, envelope.within)

    async def announce_break(self, node: str, ticket: str, within: float) -> None:
        if self._closing.is_set():
            return  # Its links end too.
        try:
            await self._request(
                await self.reach(node), BREAK.method, Break(ticket=ticket), Empty, within
            )
        except NovaCronError as exc:
            # Or the stream's reader would wait for ever.
            if self.transport is not None:
                self.transport.links.expel(node, exc)

    async def run(self) -> None:
        try:
            async with trio.open_nursery() as self.nursery:
                self.nursery.start_soon(self._run_transport)
                self.update(self.pairing)
                await self._closing.wait()
                if self.transport is not None:
                    await self.transport.aclose()
                if self.pairing.state == "revoked":
                    async with trio.open_nursery() as notices:
                        for session in self._sessions.values():
                            notices.start_soon(self._announce_revocation, session)
                self.nursery.cancel_scope.cancel()
        finally:
            self.nursery = None

    def say_goodbye(self) -> None:
        for session in self._open:
            session.leave(GoodbyeReason.STOPPING, "the node is stopping")

    def close(self, pairing: Pairing | None) -> None:
        """End all sessions and streams; *pairing* is the record that has taken its place."""
        self.pairing = pairing or self.pairing
        self._handlers.clear()
        self._closing.set()

    def update(self, pairing: Pairing) -> None:
        """Follow the record: dial its addresses, and expel the nodes that it no longer trusts."""
        self.pairing = pairing
        if self.nursery is None:
            return
        for address in self._dialling.keys() - pairing.addresses:
            self._dialling.pop(address).cancel()
            self._problems.pop(address, None)
        for address in {*pairing.addresses} - self._dialling.keys():
            scope = self._dialling[address] = trio.CancelScope()
            self.nursery.start_soon(self._keep_dialling, address, scope)
        for session in self._open:
            if session.role is Role.ACCEPTOR and not pairing.listens:
                session.leave(GoodbyeReason.UNNEEDED, "")
        self._expel_distrusted()

    def _expel_distrusted(self) -> None:
        trust = self._local.store.trust(self.pairing)
        hashes = trusting.root_hashes(trust)
        own_problem = ""
        try:
            self._local.credentials.check_not_revoked()
        except SiteRefusedError as exc:
            own_problem = cause_of(exc)

        def refusal(node: ForeignNode) -> SiteRefusedError | None:
            why = own_problem or trusting.why_distrusted(node, trust, hashes)
            return SiteRefusedError(f"cannot talk to node {node.id}", why=why) if why else None

        for session, node in list(self._open.items()):
            if error := refusal(node):
                session.expel(error)
        for node in list(self._last_seen.values()):
            if error := refusal(node):
                del self._last_seen[node.id]
                if self.transport is not None:
                    self.transport.links.expel(node.id, error)

    async def _run_transport(self) -> None:
        """Use the engine whenever DWCP is up; requests do not need it."""
        while not self._closing.is_set():
            service = self._local.dwcp.engine_service if self._local.dwcp else None
            name_stream = partial(self._arrivals.name_stream, self)
            self.transport = service.create_site_transport(self, name_stream) if service else None
            if self.transport is not None:
                await self.transport.run()
                self.transport = None
            await trio.sleep(1)

    async def _keep_dialling(self, address: str, scope: trio.CancelScope) -> None:
        failures = 0
        with scope:
            while True:
                began = trio.current_time()
                try:
                    contact = await self._local.handshakes.dial(self.pairing, address)
                    session = await self.adopt(contact, Role.INITIATOR)
                except NovaCronError as exc:
                    if self._problems.get(address) != str(exc):
                        log.warning("cannot reach site %s: %s", self.pairing.name, exc)
                    self._problems[address] = str(exc)
                except Exception:
                    # What one partner sends must not end the connections with the others.
                    log.exception("dialling site %s failed", self.pairing.name)
                    self._problems[address] = "internal error; see the node's log"
                else:
                    self._problems.pop(address, None)
                    try:
                        # Another address, or the node itself, may have made the session that stays.
                        while current := self._sessions.get(session.node_id):
                            await current.ended.wait()
                            await trio.lowlevel.checkpoint()
                    finally:
                        session.leave(GoodbyeReason.UNNEEDED, "")
                failures = 1 if trio.current_time() - began > REDIAL.max_delay else failures + 1
                await trio.sleep(REDIAL.nominal_delay(failures) * random.uniform(0.75, 1.0))

    async def adopt(self, contact: Contact, role: Role) -> PeerSession:
        """Begin the peer protocol on an authenticated connection. Raises NetworkError."""
        node = contact.node
        session = PeerSession(
            contact.stream,
            role,
            self._local.party,
            node.id,
            self._handlers,
            started_at=trio.current_time(),
        )
        try:
            await session.handshake()
            if self.nursery is None or self._closing.is_set():
                raise SiteUnreachableError(f"the pairing with site {self.pairing.name} has ended")
            if len(self._open) >= MAX_NODES:
                raise SiteUnreachableError(f"the site already has {MAX_NODES} sessions")
        except BaseException:
            await session.close()
            raise
        self._open[session] = node
        self._last_seen.pop(node.id, None)
        self._last_seen[node.id] = node
        if len(self._last_seen) > MAX_NODES:
            del self._last_seen[next(one for one in self._last_seen if one not in self._sessions)]
        old = self._sessions.get(node.id)
        is_duplicate = old is not None and old.boot_id == session.boot_id
        if old and is_duplicate and not replaces(session, old):
            session.leave(GoodbyeReason.DUPLICATE, "")
        else:
            self._sessions[node.id] = session
            if old is not None:
                old.leave(GoodbyeReason.DUPLICATE, "")
        self.nursery.start_soon(self._run_session, session)
        # The trust may have changed during the handshake.
        self._expel_distrusted()
        return session

    async def _run_session(self, session: PeerSession) -> None:
        fields = {"site": self.pairing.name, "peer": session.node_id}
        log.info("site session opened with %s", session.stream.peer_address, extra=fields)
        self._problems.pop("", None)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._ask_for_reports, session)
                outcome = await session.run()
                nursery.cancel_scope.cancel()
            if isinstance(outcome, Failed):
                self._problems.setdefault("", cause_of(outcome.error))
                log.warning("site session lost: %s", outcome.error, extra=fields)
        except Exception:
            # Another site must not be able to crash the component.
            log.exception("a site session failed", extra=fields)
        finally:
            del self._open[session]
            if self._sessions.get(session.node_id) is session:
                del self._sessions[session.node_id]

    async def _ask_for_reports(self, session: PeerSession) -> None:
        store, now = self._local.store, self._local.credentials.now
        node, has_warned = self._open[session], False
        while True:
            trust = store.trust(self.pairing)
            inquiry = Inquiry(roots_number=trust.roots_number, revoked_number=trust.revoked_number)
            began = trio.current_time()
            try:
                report = await self._request(
                    session, REPORT, inquiry, Report, _REPORT_TIMEOUT_SECONDS
                )
                took, received_at = trio.current_time() - began, now()
                trust = store.trust(self.pairing)
                with self._responses.charged():
                    news = trusting.follow_report(trust, report, node, now())
                    if not has_warned and trusting.lists_unknown_ca(news, report.authorities):
                        has_warned = True
                        log.warning(_UNKNOWN_CA, self.pairing.name)
            except NovaCronError as exc:
                log.debug("no report from site %s: %s", self.pairing.name, exc)
            else:
                store.learn(self.pairing, news)
                self._reach = Reach(
                    last_contact_at=received_at,
                    round_trip_seconds=session.protocol.link.round_trip.smoothed or took,
                    clock_offset_seconds=report.time - (received_at - took / 2),
                    granted=report.grants,
                    nodes=self._without_own(report.nodes),
                )
                self._expel_distrusted()
            await trio.sleep(REPORT_SECONDS)

    def _without_own(self, nodes: tuple[SiteNode, ...]) -> tuple[SiteNode, ...]:
        taken = {"", *(one.id for one in self._local.own_nodes())}
        return tuple(one for one in nodes if one.id not in taken)

    async def _handle_inquiry(self, sender: str, inquiry: Inquiry) -> Report:
        credentials = self._local.credentials
        authorities = await credentials.authorities()
        is_news = authorities.is_external or authorities.number > inquiry.roots_number
        return Report(
            time=credentials.now(),
            nodes=self._local.own_nodes(),
            grants=self.pairing.grants,
            authorities=authorities if is_news else None,
            revocations=credentials.revocations_after(inquiry.revoked_number),
        )

    async def _handle_call(self, sender: str, envelope: Envelope) -> Reply:
        return await self._arrivals.receive(self, sender, envelope)

    async def _handle_break(self, sender: str, notice: Break) -> Empty:
        await self._arrivals.break_stream(self.pairing.name, notice.ticket)
        return Empty()

    async def _announce_revocation(self, session: PeerSession) -> None:
        with contextlib.suppress(NovaCronError):
            await self._request(session, REVOKED, Empty(), Empty, _NOTICE_SECONDS)

    async def _handle_revocation(self, sender: str, notice: Empty) -> Empty:
        # Only a message: one node of the partner must not be able to end this site's record.
        error = partner_revoked_error()
        self._problems[""] = str(error)
        if self.transport is not None:  # Or its streams would wait for the link's timeout.
            self.transport.links.expel(sender, error)
        return Empty()

    async def _request(
        self,
        session: PeerSession,
        method: str,
        request: PeerMessage,
        kind: type[Message],
        within: float,
    ) -> Message:
        first = self._fragments.split(session, encode(request))
        try:
            response = await session.request(method, first, within=within)
        finally:
            self._fragments.discard(first)
        with self._responses.holding(min(announced_bytes(response), MAX_WIRE_BYTES)):
            whole = await self._fragments.reassemble(session, response, within)
            async with self._responses.decoded(kind, whole, _TURN_SECONDS) as message:
                return message

    async def _serve(
        self,
        kind: type[Message],
        handler: Callable[[str, Message], Awaitable[PeerMessage]],
        session: PeerSession,
        body: bytes,
    ) -> bytes:
        budget = self._requests
        with budget.holding(min(announced_bytes(body), MAX_WIRE_BYTES)):
            whole = await self._fragments.reassemble(session, body, _REPORT_TIMEOUT_SECONDS)
            async with budget.decoded(kind, whole, _TURN_SECONDS) as request:
                response = await handler(session.node_id, request)
        return self._fragments.split(session, budget.encode_response(response))
