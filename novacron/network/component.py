"""The network component: the peer listener and the sessions to the seeds."""

from __future__ import annotations

import logging
from collections import ChainMap
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

import trio

from novacron.component import (
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    NodeState,
    NodeView,
    ObservableComponent,
    Phase,
    ReloadableComponent,
)
from novacron.config.schema import NetworkSettings
from novacron.data_directory import DataDirectory
from novacron.environment import Identity
from novacron.environment.ports import has_only_second_address
from novacron.errors import NovaCronError
from novacron.log import spans
from novacron.network.authorization import with_authorization
from novacron.network.contacts import PeerResolver, parse_address
from novacron.network.errors import NetworkStoppingError, NotServingYetError
from novacron.network.handshakes import Handshakes, LateRenewalHandler, local_party
from novacron.network.id_conflicts import IN_USE, IdConflictMonitor, OwnIdConflicts
from novacron.network.listener import AcceptLoop
from novacron.network.member_file import MemberFile
from novacron.network.members import HEARD, MAX_SMALL_CLUSTER, MEMBERS, Members, own_member
from novacron.network.metrics import SESSIONS_ENDED
from novacron.network.probes import PROBE, find_witnesses, handle_probe
from novacron.network.registry import SessionRegistry
from novacron.network.seeds import SeedDialer
from novacron.network.session import PeerSession, RequestHandler
from novacron.network.tcp_tls import TlsIncoming, open_tls_listener
from novacron.pacing import cluster_size
from novacron.parsing.address import host_of, is_wildcard, split_address
from novacron.protocol.codes import GoodbyeReason
from novacron.protocol.events import Closed
from novacron.security import Security
from novacron.security.access.policy import RULES

if TYPE_CHECKING:
    from novacron import responses
    from novacron.network.liveness import Liveness
    from novacron.network.paths import Paths
    from novacron.network.second_network import SecondNetwork

logger = logging.getLogger("novacron.network")

PROBE_TIMEOUT_SECONDS: Final = 0.8
"""Shorter than a deep health check's timeout, so that the check reports the real cause."""

GOODBYE_TIMEOUT_SECONDS: Final = 3.0
"""Idle sessions are then dropped, so that a dead peer does not use up boot.stop.drain."""

PUSH_TIMEOUT_SECONDS: Final = 3.0
"""For peers to confirm a removal; slower ones learn of it later."""

MAX_SERIALS: Final = 4096
"""Nodes whose last certificate is remembered, since a data link may outlive the session."""

ExpulsionWatcher = Callable[[str, NovaCronError], None]
"""Called with the id of a node that is no longer trusted, and the reason."""


class Network(ObservableComponent, ReloadableComponent):
    """The component that manages peer sessions; ready once listening, without waiting for seeds."""

    name: ClassVar[str] = "network"
    phase: ClassVar[Phase] = Phase.CORE
    criticality: ClassVar[Criticality] = Criticality.CRITICAL
    reloadable_keys: ClassVar[frozenset[str]] = frozenset({"network.second_address"})

    def __init__(
        self,
        security: Security,
        identity: Identity,
        settings: NetworkSettings,
        node: NodeView,
        data: DataDirectory | None = None,
    ) -> None:
        self._data = data
        self._security = security
        self._identity = identity
        self._settings = settings
        self._node = node
        self._handlers: dict[str, RequestHandler] = {}
        self._placeholders: dict[str, RequestHandler] = {
            method: partial(self._defer_request, method)
            for method, rule in RULES.items()
            if rule.node and rule.role is None
        }
        """Stand in for missing handlers: no method of this release may look unknown to a peer."""
        self._watchers: list[ExpulsionWatcher] = []
        self._last_certificates: dict[str, tuple[str, str]] = {}
        self._port = 0
        self._changing_address = trio.Lock()
        self.serve_late_renewal: LateRenewalHandler | None = None
        self.is_witness: Callable[[], bool] = lambda: False
        """Whether this node pings all peers for the others; see :mod:`.liveness`."""
        self._reset_runtime_state()

    def _reset_runtime_state(self) -> None:
        """Reset the peer network's sessions, members and listener state to their initial values."""
        self._registry = SessionRegistry()
        self._liveness: Liveness | None = None
        self._id_conflict_monitor: IdConflictMonitor | None = None
        self._own_id_conflicts: OwnIdConflicts | None = None
        self._handshakes: Handshakes | None = None
        self._members: Members | None = None
        self._member_file: MemberFile | None = None
        self._accept_loop: AcceptLoop | None = None
        self._contacts: PeerResolver | None = None
        self._nursery: trio.Nursery | None = None
        self._paths: Paths | None = None
        self._second: SecondNetwork | None = None
        self._seeds: list[SeedDialer] = []
        self._dialling = trio.CancelScope()
        self._stopping = False

    @property
    def address(self) -> str | None:
        """``host:port`` of the listener while it is bound."""
        return self._accept_loop.listener.address if self._accept_loop else None

    @property
    def rejection_reason(self) -> str:
        """Why the cluster rejects this node, or an empty string."""
        return self._handshakes.rejection_reason if self._handshakes is not None else ""

    def session(self, node_id: str) -> PeerSession | None:
        """Return the session with a node, or None if there is none or its id is duplicated."""
        session = self._registry.find(node_id)
        if session and session.goodbye and session.goodbye.reason == GoodbyeReason.DUPLICATE:
            # The peer has replaced it with one that is missing here, so the caller must dial.
            return None
        return session

    def sessions(self) -> list[PeerSession]:
        """Return the current session with each connected peer."""
        return list(self._registry)

    def witnesses(self) -> list[str]:
        """Return the ids of the peers that ping all nodes for this one, and that it hears."""
        return [] if self._liveness is None else self._liveness.witnesses()

    def _member_relays(self) -> list[str]:
        return self.witnesses() if self.is_large() and not self.is_witness() else []

    async def wait_sessions_changed(self) -> None:
        await self._registry.wait_changed()

    @property
    def members(self) -> Members:
        """The nodes of the cluster, once the component has started."""
        assert self._members is not None
        return self._members

    @property
    def paths(self) -> Paths:
        """The paths to the peers, once the component has started."""
        if self._paths is None:
            from novacron.network.paths import Paths

            bound = host_of(self.address or "")
            first = host_of(self.members.own.address) if is_wildcard(bound) else bound
            self._paths = Paths(self.members, self._registry, first)
        return self._paths

    async def set_second_address(self, address: str | None) -> None:
        """Listen on *address* too, or on the first alone, and tell the peers. It is not saved.

        Raises a NetworkError, and changes nothing, if the address is invalid or cannot be bound.
        """
        async with self._changing_address:
            if self._nursery is not None and not self._stopping and (address or self._second):
                await self._load_second_network().use(address or "", must_bind=True)
            self._settings = self._settings.model_copy(update={"second_address": address})

    async def reload(self, settings: NetworkSettings) -> None:
        """Apply a changed second address; raises as :meth:`set_second_address`."""
        if settings.second_address != self._settings.second_address:
            await self.set_second_address(settings.second_address)

    def path_problems(self) -> list[str]:
        """Return a sentence for each network that is down while the other one works."""
        return [] if self._second is None else self._second.outages.problems()

    def _load_second_network(self) -> SecondNetwork:
        if self._second is None:
            from novacron.network.second_listener import SecondListener
            from novacron.network.second_network import SecondNetwork

            assert self._nursery is not None
            assert self._handshakes is not None
            assert self._contacts is not None
            listener = SecondListener(
                self.address or "",
                self._security.certificates.server_context,
                self._serve_incoming_connection,
                self._settings,
                self._nursery,
            )
            self._second = SecondNetwork(
                listener,
                self._handshakes,
                self._contacts,
                self.members,
                self._registry,
                self.paths,
                lambda: self.witnesses() if self.is_witness() else (),
                self._nursery,
            )
        return self._second

    @property
    def members_version(self) -> object:
        """Differs from its earlier values once a node has joined, changed or been removed."""
        return self._members and (self._members, self._members.current_version())

    @property
    def has_members(self) -> bool:
        """Whether any other node is known, even one that is down."""
        return self._members is not None and bool(self._members.all())

    def is_large(self) -> bool:
        """Return whether the cluster has so many nodes that not all should hear of everything."""
        others = 0 if self._members is None else self._members.count()
        return cluster_size.nodes(others + 1) > MAX_SMALL_CLUSTER

    async def wait_for_member(self) -> None:
        while not self.has_members:
            await self._registry.wait_changed()

    async def reach(self, node: str) -> PeerSession:
        """Return a session with *node*, dialling it if necessary.

        *node* is a name, an id, an id prefix of four or more characters, or ``host[:port]``.

        Raises:
          PeerUnknownError: the node or its address is unknown.
          PeerAmbiguousError: several nodes match.
          PeerIsSelfError: *node* is this node.
          NodeIdInUseError: two nodes use its id.
          AddressInvalidError: *node* contains a colon but is not a valid address.
          NetworkStoppingError: this node is stopping.
          NetworkError, SecurityError: the connection failed; a TransientError may be retried.
        """
        if self._contacts is None or self._stopping:
            raise NetworkStoppingError(
                f"cannot connect to {node}", why="this node's network component is not running"
            )
        return await self._contacts.reach(node)

    def register_handler(self, method: str, handler: RequestHandler) -> None:
        """Serve *method* to all peers, subject to the access rule of the same name.

        See :data:`novacron.security.access.policy.RULES`. Raises ValueError if the method already
        has a handler or has no rule.
        """
        if method in self._handlers:
            raise ValueError(f"method {method} already has a handler")
        self._handlers[method] = self._reject_duplicate_node_ids(
            with_authorization(method, handler, self._security.audit)
        )

    def _reject_duplicate_node_ids(self, serve: RequestHandler) -> RequestHandler:
        async def serve_if_node_id_unique(session: PeerSession, body: bytes) -> bytes:
            # Handlers keep their state by node id, which two nodes must not share.
            await self._registry.wait_id_unique(session.node_id)
            return await serve(session, body)

        return serve_if_node_id_unique

    def remove_handler(self, method: str) -> None:
        self._handlers.pop(method, None)

    def defer_unless_ready(self) -> None:
        """Raise NotServingYetError, which makes a peer wait, if this node is starting or stopping."""
        state = self._node.state
        if state is NodeState.STARTING:
            raise NotServingYetError("the node is starting")
        if state not in (NodeState.READY, NodeState.DEGRADED):
            raise NotServingYetError("the node is stopping")

    async def _defer_request(self, method: str, session: PeerSession, body: bytes) -> bytes:
        self.defer_unless_ready()
        raise NotServingYetError(f"the node's component for {method} is starting or down")

    def watch_expulsions(self, watcher: ExpulsionWatcher) -> None:
        """Call *watcher* for each node that loses trust, so that it can close other connections."""
        self._watchers.append(watcher)

    def unwatch_expulsions(self, watcher: ExpulsionWatcher) -> None:
        """Stop notifying *watcher* of peers disconnected for an untrusted certificate."""
        if watcher in self._watchers:
            self._watchers.remove(watcher)

    def expel_revoked(self) -> list[tuple[str, NovaCronError]]:
        """Disconnect peers whose certificate is revoked or from a retired CA, and notify watchers.

        Returns the id of each node that last presented such a certificate, with the reason.
        """
        expelled: list[tuple[str, NovaCronError]] = []
        if self._handshakes is None:
            return expelled
        for session in self._registry.all():
            error = self._handshakes.error_if_untrusted(
                session.node_id, session.serial, session.issuer
            )
            if error is not None:
                session.expel(error, error.peer_message)
        for node_id, (serial, issuer) in list(self._last_certificates.items()):
            error = self._handshakes.error_if_untrusted(node_id, serial, issuer)
            if error is not None:
                del self._last_certificates[node_id]
                expelled.append((node_id, error))
                self.members.revoked.add(node_id)
                for watcher in list(self._watchers):
                    watcher(node_id, error)
        return expelled

    async def renew_session(self, session: PeerSession) -> None:
        """Replace a session that this node dialled with one using the current certificates.

        The old session closes once its requests are answered. Raises as :meth:`reach`.
        """
        if self._contacts is not None:
            await self._contacts.redial(session)

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Open the peer listener and dial the seeds; raise AddressInvalidError for a bad address."""
        self._reset_runtime_state()
        settings = self._settings
        seeds = [(*parse_address(seed, "network.seeds"), seed) for seed in settings.seeds]
        if settings.advertise_address is not None:
            parse_address(settings.advertise_address, "network.advertise_address")
        certificates = self._security.certificates
        listener = await open_tls_listener(
            settings.listen_address,
            settings.port,
            certificates.server_context,
            previous_port=self._port,
            second_address=settings.second_address,
        )
        bound, self._port = split_address(listener.address)
        if has_only_second_address(bound, settings.second_address):
            logger.warning("the host lacks the address %s; the node runs on its second one", bound)
        self._accept_loop = AcceptLoop(
            listener,
            self._serve_incoming_connection,
            max_connections=settings.max_connections,
            max_per_host=settings.max_connections_per_peer,
        )
        # Peers cannot dial a wildcard, and no address is better than a wrong one.
        advertised = settings.advertise_address or ("" if is_wildcard(bound) else listener.address)
        local = local_party(self._identity.node_id, self._node.boot_id, advertised, settings)
        self._id_conflict_monitor = IdConflictMonitor(self._registry, nursery)
        self._own_id_conflicts = OwnIdConflicts(self._identity.node_id)
        self._handlers[IN_USE] = with_authorization(
            IN_USE, self._own_id_conflicts.handle_conflict_report, self._security.audit
        )
        handlers = ChainMap(self._handlers, self._placeholders)
        self._handshakes = Handshakes(
            self._security, settings, local, handlers, self._own_id_conflicts
        )

        def start_dialled_session(session: PeerSession, address: str) -> None:
            self._register_session(session, address)
            # The session is shared, so detach it from the dialling caller's trace span.
            spans.context_with(None).run(nursery.start_soon, self._run_dialled_session, session)

        own = own_member(
            self._identity.node_id, self._identity.node_name, local.address, self._port
        )
        self._members = Members(own, self._registry, self._member_relays)
        certificates.is_removed = self._members.removed.__contains__
        if self._data is not None:
            self._member_file = MemberFile(
                self._data.members, self._members, certificates.cluster_hashes
            )
            await self._member_file.load()
            nursery.start_soon(self._member_file.run)
        probe = partial(handle_probe, self._registry)
        self._handlers[PROBE] = with_authorization(PROBE, probe, self._security.audit)
        self._handlers[HEARD] = with_authorization(
            HEARD,
            lambda session, body: self._load_liveness().handle_list(session, body),
            self._security.audit,
        )
        handle_members = with_authorization(
            MEMBERS, self._members.handle_gossip, self._security.audit
        )
        self._handlers[MEMBERS] = self._reject_duplicate_node_ids(handle_members)
        contacts = PeerResolver(self._members, self._registry, self._dial, start_dialled_session)
        contacts.seeds = self._seeds = [
            SeedDialer(host, port, seed, dial=contacts.connect, registry=self._registry)
            for host, port, seed in seeds
        ]
        self._contacts = contacts
        async with self._changing_address:
            self._nursery = nursery
            if address := self._settings.second_address:
                await self._load_second_network().use(address, must_bind=False)
        await nursery.start(self._accept_loop.run, nursery)
        nursery.start_soon(self._members.run)
        nursery.start_soon(self._run_liveness)
        if self._seeds:
            nursery.start_soon(self._dial_seeds)
        self._node.publish_address("peer", listener.address)
        logger.info("listening for peers", extra={"address": listener.address})

    async def drain(self) -> None:
        """Stop accepting and dialling, say goodbye to all peers and wait for their sessions to end."""
        self._stop_listening_and_dialling()
        for session in self._registry.all():
            session.leave(GoodbyeReason.STOPPING, "the node is stopping")
        with trio.move_on_after(GOODBYE_TIMEOUT_SECONDS):
            await self._registry.wait_all_sessions_closed()
        for session in self._registry.all():
            if not session.protocol.incoming_ids:
                session.abort()
        await self._registry.wait_all_sessions_closed()

    async def shutdown(self) -> None:
        """Stop listening and dialling; the remaining sessions end when the nursery is cancelled."""
        self._stop_listening_and_dialling()
        self._accept_loop = None
        if self._member_file is not None:
            await self._member_file.close()

    def _stop_listening_and_dialling(self) -> None:
        self._stopping = True
        if self._accept_loop is not None:
            self._accept_loop.stop()
        if self._second is not None:
            self._second.listener.stop()
        self._dialling.cancel()

    async def health_check(self, depth: HealthDepth) -> Health:
        """Check the peer listener, the seed connections and whether this node's id is duplicated."""
        loop = self._accept_loop
        if loop is None or not loop.accepting:
            return Health(HealthState.UNHEALTHY, "the peer listener is not accepting connections")
        details = {"sessions": len(self._registry), **loop.statistics()}
        if depth is not HealthDepth.SHALLOW:
            first, second = host_of(loop.listener.address), self._settings.second_address
            cannot_probe = loop.at_connection_limit or has_only_second_address(first, second)
            if not cannot_probe and not await loop.probe(PROBE_TIMEOUT_SECONDS):
                return Health(
                    HealthState.UNHEALTHY,
                    "the peer listener did not accept a test connection",
                    details,
                )
            # Any member will do, since a seed may be permanently gone.
            if self._seeds and all(seed.failed for seed in self._seeds) and not self.sessions():
                return Health(
                    HealthState.DEGRADED, "cannot connect to any of network.seeds", details
                )
        if self._own_id_conflicts is not None and (
            places := self._own_id_conflicts.conflicting_addresses()
        ):
            return Health(
                HealthState.DEGRADED, self._own_id_conflicts.describe_conflict(*places), details
            )
        return Health(HealthState.HEALTHY, "", details)

    def statistics(self) -> Mapping[str, Any]:
        """Return the status of the peer listener, the sessions and the seeds."""
        loop = self._accept_loop
        return {
            "address": self.address,
            "listener": loop.statistics() if loop is not None else None,
            "sessions": len(self._registry),
            "large_cluster": self.is_large(),
            **self.describe_peers(),
        }

    def describe_peers(self) -> responses.PeerList:
        describe = self.paths.describe if self._second else PeerSession.describe
        return {
            "peers": [describe(session) for session in self._registry.all_peers()],
            "seeds": [seed.statistics() for seed in self._seeds],
        }

    def nodes(self) -> list[responses.MemberView]:
        """List all known nodes of the cluster, this one first."""
        return [] if self._members is None else self._members.describe()

    async def find_witnesses(self, node_id: str) -> list[str]:
        """Return the ids of the nodes that can ping *node_id*, closing its dead sessions."""
        return await find_witnesses(self._registry, self._identity.node_id, node_id)

    async def remove_member(self, node_id: str) -> bool:
        """Durably remove a node here and on all peers; return False if it is still connected.

        Raises OSError if the removal cannot be saved.
        """
        if not self.members.remove(node_id):
            return False
        if self._member_file is not None:
            await self._member_file.save()
        with trio.move_on_after(PUSH_TIMEOUT_SECONDS):
            await self.members.push()
        return node_id in self.members.removed

    def _load_liveness(self) -> Liveness:
        if self._liveness is None:
            from novacron.network.liveness import Liveness

            self._liveness = Liveness(
                self._registry, self._settings.ping_interval, lambda: self.is_witness()
            )
        return self._liveness

    async def _run_liveness(self) -> None:
        await self.wait_for_member()
        await self._load_liveness().run()

    async def _dial_seeds(self) -> None:
        with self._dialling:
            async with trio.open_nursery() as nursery:
                for seed in self._seeds:
                    nursery.start_soon(seed.run)

    async def _dial(self, host: str, port: int) -> PeerSession:
        assert self._handshakes is not None
        connect = partial(self._second.connect, host, port) if self._second else None
        session = await self._handshakes.dial(host, port, connect)
        if session.uses_paths:
            await self._load_second_network().connections.begin(session)
        return session

    async def _serve_incoming_connection(self, incoming: TlsIncoming) -> None:
        assert self._handshakes is not None
        session = await self._handshakes.accept(incoming, self.serve_late_renewal)
        if session is not None and (
            not session.uses_paths or await self._load_second_network().connections.admit(session)
        ):
            self._register_session(session, None)
            await self._run_session_until_closed(session)

    async def _run_dialled_session(self, session: PeerSession) -> None:
        try:
            await self._run_session_until_closed(session)
        except Exception:
            # As with accepted sessions, one peer must not be able to crash the component.
            logger.exception("a peer session failed", extra={"peer": session.node_id})

    def _register_session(self, session: PeerSession, dialled: str | None) -> None:
        """Add *session* to the registry; :meth:`_run_session_until_closed` removes it."""
        assert self._contacts is not None
        assert self._id_conflict_monitor is not None
        assert self._handshakes is not None
        self._contacts.remember_addresses(session, dialled)
        self._registry.add(session)
        self._id_conflict_monitor.check_node(session.node_id)
        self._handshakes.rejection_reason = ""
        self.members.revoked.discard(session.node_id)
        self._last_certificates.pop(session.node_id, None)
        self._last_certificates[session.node_id] = (session.serial, session.issuer)
        while len(self._last_certificates) > MAX_SERIALS:
            del self._last_certificates[next(iter(self._last_certificates))]
        if (
            self._handshakes.error_if_untrusted(session.node_id, session.serial, session.issuer)
            is not None
        ):
            # Revoked during the handshake.
            self.expel_revoked()
        elif self._stopping:
            session.leave(GoodbyeReason.STOPPING, "the node is stopping")

    async def _run_session_until_closed(self, session: PeerSession) -> None:
        fields = {"peer": session.node_id, "role": str(session.role)}
        logger.info("peer session opened with %s", session.stream.peer_address, extra=fields)
        try:
            outcome = await session.run()
        finally:
            self.members.note_session_end(session.node_id)
            self._registry.remove(session)
        if isinstance(outcome, Closed):
            SESSIONS_ENDED.inc("goodbye")
            logger.info("peer session closed", extra=fields)
        else:
            SESSIONS_ENDED.inc(outcome.reason)
            assert self._handshakes is not None
            error = self._handshakes.translate_error(outcome.error)
            logger.warning("peer session lost: %s", error, extra=fields)
