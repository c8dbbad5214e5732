"""The component that renews the node certificate and keeps the trust bundle and CRL current.

The CRL spreads from peer to peer: nodes exchange CRL numbers on connecting, and the one that is
behind fetches the newer list and announces it in turn. A CRL is signed by the CA and replaced only
by a higher number, so an intermediary can at most withhold it. A CA key holder that sees entries
missing from its own CRL signs a merged one.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

import trio

from novacron.cluster.state.component import StateComponent as SharedState
from novacron.cluster.trust import messages
from novacron.cluster.trust.bundle_exchange import (
    REQUEST_TIMEOUT_SECONDS,
    CaBundleExchange,
    audit_trust_change,
)
from novacron.cluster.trust.messages import State, encode_trust_message, unpack
from novacron.component import (
    HEALTHY,
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    ObservableComponent,
    Phase,
)
from novacron.errors import NovaCronError, SecurityError
from novacron.files import documents
from novacron.network import Network
from novacron.network.session import PeerSession
from novacron.observe import Counter
from novacron.pacing.retry import seconds_to_tick
from novacron.security import Security
from novacron.security.errors import NotAuthorityError, RevocationListError
from novacron.security.pki.revocations import verify_crl

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cluster.state.service import ClusterStateService
    from novacron.cluster.trust.authority_admission import NodeAdmission
    from novacron.cluster.trust.authority_keys import CaKeyExchange
    from novacron.cluster.trust.authority_records import CaRecordSync
    from novacron.cluster.trust.authority_requests import AuthorityRequests

logger = logging.getLogger("novacron.trust")

FILE_POLL_SECONDS: Final = 1.0
"""Two ``stat`` calls detect ``novacron certificate revoke`` and ``novacron pki rotate``."""

STATE_RESTART_POLL_SECONDS: Final = 5.0

_CRLS_OFFERED = Counter(
    "novacron_revocation_lists_total",
    "Certificate revocation lists offered by peers, by outcome.",
    ("outcome",),
)
_EXPELLED = Counter(
    "novacron_sessions_revoked_total", "Sessions ended because a certificate was revoked."
)


class ClusterTrust(ObservableComponent):
    """Admits nodes, renews certificates and distributes revocations."""

    name: ClassVar[str] = "trust"
    phase: ClassVar[Phase] = Phase.CORE
    criticality: ClassVar[Criticality] = Criticality.WARNING

    def __init__(
        self, security: Security, network: Network, state: SharedState | None = None
    ) -> None:
        self._shared_state = state
        self._keys: CaKeyExchange | None = None
        self._records: CaRecordSync | None = None
        """Both are None until the node has had a peer."""
        self._renewing = False
        self._security = security
        self._network = network
        self._issuers: set[str] = set()
        self._requests: AuthorityRequests | None = None
        self._bundles = CaBundleExchange(security, network, self._on_ca_bundle_changed)
        self._fetch_lock = trio.Lock()
        self._latest: dict[PeerSession, State] = {}
        self._compared: dict[PeerSession, tuple[int, trio.Event]] = {}
        """The number of the peer's list when it was last compared."""
        self._nursery: trio.Nursery | None = None
        self._applied_number = 0
        self._failure = ""
        self._bundle_failure = ""
        """Why the CA bundle on disk is unusable."""

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Start certificate renewal and CRL distribution, and register the peer handlers."""
        self._issuers.clear()
        self._keys = self._records = None
        self._renewing = False
        self._applied_number = self._security.certificates.revocations.current.number
        self._bundles.record_initial_bundle()
        await nursery.start(self._run_background_tasks)
        for method, handler in self._peer_request_handlers().items():
            self._network.register_handler(method, handler)
        self._network.serve_late_renewal = self._serve_late_renewal

    async def _run_background_tasks(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        # A nested nursery, so that no task outlives its dependencies.
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(self._announce_to_new_peers)
            self._nursery.start_soon(self._poll_files)
            if self._shared_state is not None:
                self._nursery.start_soon(self._sync_ca_keys_and_records, self._shared_state)
            self._start_renewals_if_joined()
            task_status.started()

    def _start_renewals_if_joined(self) -> None:
        joined = self._security.certificates.joined is not None
        if joined and not self._renewing and self._nursery is not None:
            self._renewing = True
            self._nursery.start_soon(self._start_renewal_tasks, self._nursery)

    async def _sync_ca_keys_and_records(self, state: SharedState) -> None:
        await state.wait_started()
        while True:
            service = state.started_service
            async with trio.open_nursery() as nursery:
                if service is not None:
                    keys, records = await trio.to_thread.run_sync(self._create_exchanges, service)
                    self._keys, self._records = keys, records
                    nursery.start_soon(records.run)
                    nursery.start_soon(keys.run)
                while state.started_service is service:  # noqa: ASYNC110
                    await trio.sleep(STATE_RESTART_POLL_SECONDS)
                self._keys = self._records = None
                nursery.cancel_scope.cancel()

    def _create_exchanges(self, service: ClusterStateService) -> tuple[CaKeyExchange, CaRecordSync]:
        """Create the CA key and record exchanges; run in a thread because of the imports."""
        from novacron.cluster.trust.authority_keys import CaKeyExchange
        from novacron.cluster.trust.authority_records import CaRecordSync

        security, network = self._security, self._network
        records = CaRecordSync(security, network, service, self._issuers)
        keys = CaKeyExchange(security, network, service, records, self._issuers, self.renew)
        return keys, records

    async def shutdown(self) -> None:
        """Remove the peer request handlers and cancel the background tasks."""
        for method in self._peer_request_handlers():
            self._network.remove_handler(method)
        self._network.serve_late_renewal = None
        nursery, self._nursery = self._nursery, None
        if nursery is not None:
            nursery.cancel_scope.cancel()

    def _peer_request_handlers(self) -> Mapping[str, Any]:
        return {
            messages.STATE: self._handle_trust_state,
            messages.REVOKED: self._handle_crl_request,
            messages.AUTHORITY: self._handle_ca_certificate_request,
            messages.ROOTS: self._bundles.handle_bundle_request,
            messages.SIGN: partial(self._handle_renewal_or_report, messages.SIGN),
            messages.REPORT: partial(self._handle_renewal_or_report, messages.REPORT),
            messages.HOLDER: partial(self._handle_ca_sharing_request, messages.HOLDER),
            messages.KEY: partial(self._handle_ca_sharing_request, messages.KEY),
            messages.ISSUED: partial(self._handle_ca_sharing_request, messages.ISSUED),
        }

    async def _handle_ca_sharing_request(
        self, method: str, session: PeerSession, body: bytes
    ) -> bytes:
        """Dispatch a peer's request about the CA key, its holders or an issued certificate."""
        if self._keys is None or self._records is None:
            raise NotAuthorityError("this node has not started its cluster state service")
        if method == messages.ISSUED:
            return await self._records.handle_issued(body)
        if method == messages.KEY:
            return await self._keys.handle_key_request(session)
        return await self._keys.handle_holder_query(session)

    async def _serve_late_renewal(self, stream: trio.SocketStream, address: str) -> None:
        from novacron.cluster.trust.late_renewals import serve_late_renewal

        await serve_late_renewal(self._security, self._network, self._records, stream, address)

    async def admission(self) -> NodeAdmission:
        """Return the service that handles join tokens, joins and revocations."""

        def create_admission_service() -> NodeAdmission:
            from novacron.cluster.trust.authority_admission import NodeAdmission

            return NodeAdmission(self._security, self._network, self._issuers, self._records)

        return await trio.to_thread.run_sync(create_admission_service)

    async def revoke(self, target: str, reason: str = "unspecified") -> list[str]:
        """Revoke a node's certificates; see :meth:`NodeAdmission.revoke`."""
        return await (await self.admission()).revoke(target, reason)

    async def fetch_join_token(self, secret: str, source: str) -> None:
        """Fetch a join token from the cluster state, in case another voter just created it."""
        if self._records is not None:
            await self._records.fetch_token(secret, source)

    async def describe_authority(self) -> responses.AuthorityView:
        """Return the nodes that hold the CA key, and any warning about them."""
        from novacron.cluster.trust.authority_holders import holder_status

        external = self._shared_state is not None and self._shared_state.uses_external_etcd
        return await holder_status(
            self._security, self._network, self._issuers, external_etcd=external
        )

    def _get_requests(self) -> AuthorityRequests:
        """Return the handler for renewals and rotation reports, importing it on first use."""
        if self._requests is None:
            from novacron.cluster.trust.authority_requests import AuthorityRequests

            created = AuthorityRequests(
                self._security, self._network, self._issuers, self._etcd_lacks_new_ca
            )
            self._requests = self._requests or created  # another thread may have been first
        return self._requests

    def _etcd_lacks_new_ca(self) -> bool:
        service = self._shared_state.started_service if self._shared_state is not None else None
        return service is not None and service.voter.needs_ca_restart

    async def _start_renewal_tasks(self, nursery: trio.Nursery) -> None:
        requests = await trio.to_thread.run_sync(self._get_requests)
        # The node may have stopped meanwhile, and closed the certificates that these read at once.
        await trio.lowlevel.checkpoint()
        nursery.start_soon(requests.run_renewals)
        nursery.start_soon(requests.run_rotation_reports, self._bundles.has_old_ca_sessions)

    async def _handle_renewal_or_report(
        self, method: str, session: PeerSession, body: bytes
    ) -> bytes:
        """Handle a peer's certificate renewal request or CA rotation report."""
        response = await self._get_requests().handle_request(method, session, body)
        if self._records is not None and method == messages.SIGN:
            # Before the node has its certificate, so that any voter can revoke it.
            await self._records.try_publish()
        return response

    async def renew(self) -> None:
        """Renew and install this node's certificate now.

        Raises RenewalError if no peer issued one, or SecurityError if local issuance fails.
        """
        if self._security.certificates.joined is not None:
            await self._get_requests().renew()
        elif not self._security.certificates.is_first_node:
            raise SecurityError(
                "cannot renew the node certificate",
                why="this node is configured with an external certificate",
                remedy="replace the certificate file; the node loads it within a minute",
                key="security.certificate",
            )
        else:
            await self._security.renew_certificate()

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report degraded if the CRL, CA bundle, CA key sharing or renewal has a problem."""
        if self._nursery is None:
            return Health(HealthState.UNKNOWN, "not started")
        failure = self._failure or self._bundle_failure or self._network.rejection_reason
        if not failure and self._keys is not None and self._records is not None:
            failure = self._keys.health_problem or self._records.failure
        if failure:
            return Health(HealthState.DEGRADED, failure)
        renewal = self._requests
        return (renewal.health() if renewal is not None else None) or HEALTHY

    def statistics(self) -> Mapping[str, Any]:
        """Return the trusted CAs, the CRL's size and the certificate renewal status."""
        if self._nursery is None:
            return {}
        certificates = self._security.certificates
        current = certificates.revocations.current
        renewal = self._requests
        return {
            "authorities": list(certificates.authority_hashes()),
            "roots": certificates.material.roots_number,
            "issued_by": certificates.material.issuer,
            "issues": certificates.holds_authority_key,
            "issuers": sorted(self._issuers),
            "revocation_list": current.number,
            "revoked": current.certificate_count,
            "renewal_attempts": renewal.attempts if renewal is not None else 0,
            "renewal_failure": (renewal.failure if renewal is not None else "") or None,
        }

    def _own_trust_state(self) -> State:
        """Return this node's CRL and trust bundle numbers and CA status, to announce to peers."""
        certificates = self._security.certificates
        return State(
            certificates.revocations.current.number,
            certificates.holds_authority_key,
            int(certificates.material.ca_not_after),
            certificates.material.roots_number,
            certificates.material.issuer,
        )

    async def _announce_to_new_peers(self) -> None:
        greeted: set[PeerSession] = set()
        while True:
            present = set(self._network.sessions())
            for session in present - greeted:
                self._send_trust_state_to(session)
            greeted = present
            self._compared = {s: e for s, e in self._compared.items() if s in present}
            await self._network.wait_sessions_changed()

    def _send_trust_state_to(self, session: PeerSession) -> None:
        """Start swapping CRL and CA bundle versions with a peer in the background."""
        if self._nursery is not None:
            self._nursery.start_soon(self._exchange_trust_state, session)

    def _broadcast_trust_state(self, exclude: PeerSession | None = None) -> None:
        """Announce this node's CRL and CA bundle versions to all peers but *exclude*."""
        for session in self._network.sessions():
            if session is not exclude:
                self._send_trust_state_to(session)

    async def _exchange_trust_state(self, session: PeerSession) -> None:
        """Swap CRL and CA bundle versions with a peer, to find out which has the newer."""
        try:
            body = await session.request(
                messages.STATE,
                encode_trust_message(self._own_trust_state()),
                within=REQUEST_TIMEOUT_SECONDS,
            )
            state = unpack(State, body)
        except NovaCronError as exc:
            # The peer is stopping, or runs an older release.
            logger.debug("cannot get the CA trust state of node %s: %s", session.node_id, exc)
            return
        self._queue_peer_state(session, state)

    async def _handle_trust_state(self, session: PeerSession, body: bytes) -> bytes:
        """Queue a peer's CRL and CA bundle versions for processing; respond with this node's."""
        self._queue_peer_state(session, unpack(State, body))
        return encode_trust_message(self._own_trust_state())

    def _queue_peer_state(self, session: PeerSession, state: State) -> None:
        """Process a peer's latest trust state in one task per session, so none can hog the node."""
        considering = session in self._latest
        self._latest[session] = state
        if not considering and self._nursery is not None:
            self._nursery.start_soon(self._drain_peer_trust_states, session)

    async def _drain_peer_trust_states(self, session: PeerSession) -> None:
        """Process a peer's latest trust announcement until no newer one has arrived."""
        try:
            state = None
            while state is not self._latest[session]:
                state = self._latest[session]
                await self._fetch_newer_trust_data(session, state)
        finally:
            del self._latest[session]

    async def _fetch_newer_trust_data(self, session: PeerSession, state: State) -> None:
        if state.issues:
            self._issuers.add(session.node_id)
        else:
            self._issuers.discard(session.node_id)
        self._wake_renewal_and_key_sync()
        try:
            # The bundle comes first, since its CAs sign the rest.
            if state.roots > self._bundles.number:
                async with self._fetch_lock:
                    await self._bundles.fetch_bundle(
                        session, state.roots, other_holders=bool(self._issuers)
                    )
            mine = self._own_trust_state()
            if self._bundles.should_redial(session, state) and self._nursery is not None:
                self._nursery.start_soon(self._bundles.reconnect_under_new_ca, session)
            if state.number > mine.number:
                await self._fetch_crl(session, state.number)
            if state.authority_ends > mine.authority_ends:
                await self._fetch_ca_certificate(session)
            if state.number > 0:
                await self._merge_peer_crl(session, state.number)
        except NovaCronError as exc:
            logger.warning(
                "cannot use the CA trust state of node %s: %s",
                session.node_id,
                exc,
                extra={"peer": session.node_id},
            )
        except Exception:
            # One peer must not be able to end the component.
            logger.exception("cannot read a node's CA trust state", extra={"peer": session.node_id})

    def _wake_renewal_and_key_sync(self) -> None:
        if self._requests is not None:
            self._requests.wake()
        if self._keys is not None:
            self._keys.wake()

    def _on_ca_bundle_changed(self) -> None:
        self._start_renewals_if_joined()
        self._wake_renewal_and_key_sync()
        self._broadcast_trust_state()

    async def _fetch_crl(self, session: PeerSession, number: int) -> None:
        revocations = self._security.certificates.revocations
        # Serialised, so that only one of the many peers with the new CRL is asked.
        async with self._fetch_lock:
            if number <= revocations.current.number:
                return
            data = await session.request(messages.REVOKED, b"", within=REQUEST_TIMEOUT_SECONDS)
            before = revocations.current.pem
            try:
                newer = await trio.to_thread.run_sync(revocations.install_blocking, data)
            except SecurityError:
                _CRLS_OFFERED.inc("refused")
                raise
            if newer and before and self._security.certificates.holds_authority_key:
                # Another voter may have signed it before seeing this node's CRL.
                with contextlib.suppress(RevocationListError):  # signed by a retired CA
                    await trio.to_thread.run_sync(self._import_missing_revocations, before)
        _CRLS_OFFERED.inc("taken" if newer else "known")
        if newer:
            await self._enforce_new_crl(session if revocations.current.pem == data else None)

    async def _merge_peer_crl(self, session: PeerSession, number: int = 0) -> None:
        """On a CA key holder, merge in entries that only a peer's CRL has, once per CRL.

        Even an equal or lower *number* can have some: another voter signed it, or we were restored.
        """
        if not self._security.certificates.holds_authority_key:
            return
        compared, done = self._compared.get(session, (-1, trio.Event()))
        if compared >= number:
            await done.wait()
            return
        done = trio.Event()
        self._compared[session] = number, done
        try:
            data = await session.request(messages.REVOKED, b"", within=REQUEST_TIMEOUT_SECONDS)
            differs = data not in (b"", self._security.certificates.revocations.current.pem)
            if differs and await trio.to_thread.run_sync(self._import_missing_revocations, data):
                logger.warning(
                    "reissued the CRL with missing entries from node %s", session.node_id
                )
                await self._enforce_new_crl(None)
        except NovaCronError as exc:
            logger.warning(
                "cannot use the CRL of node %s: %s",
                session.node_id,
                exc,
                extra={"peer": session.node_id},
            )
        finally:
            done.set()

    def _import_missing_revocations(self, data: bytes) -> bool:
        issuer = self._security.issuer()
        return issuer.merge_crl(verify_crl(data, issuer.authority.certificates()))

    async def _handle_crl_request(self, session: PeerSession, body: bytes) -> bytes:
        # Merge the peer's CRL first, since ours is about to replace it. Holders merge by
        # themselves, and two that waited for each other here would deadlock.
        if session.node_id not in self._issuers:
            await self._merge_peer_crl(session)
        return self._security.certificates.revocations.current.pem

    async def _poll_files(self) -> None:
        """Poll for CRL, bundle and certificate changes made by the CLI or by renewal."""
        revocations = self._security.certificates.revocations
        previous = self._own_trust_state()
        refused: documents.Stamp | None = None
        while True:
            await trio.sleep(seconds_to_tick(trio.current_time(), FILE_POLL_SECONDS))
            present = self._own_trust_state()
            if (
                present.authority_ends > previous.authority_ends
                or present.issues != previous.issues
            ):
                self._broadcast_trust_state()
            previous = present
            try:
                await self._bundles.poll_files()
            except SecurityError as exc:
                if self._bundle_failure != str(exc):
                    logger.error("ignoring the CA bundle on disk: %s", exc)
                self._bundle_failure = str(exc)
                continue
            self._bundle_failure = ""
            # A peer's CRL may have replaced the rejected file without counting as a change on disk.
            replaced = self._failure and documents.file_stamp(revocations.path) != refused
            if replaced or revocations.changed_on_disk:
                try:
                    await trio.to_thread.run_sync(revocations.refresh_blocking)
                except SecurityError as exc:
                    if self._failure != str(exc):
                        logger.error("ignoring the CRL on disk: %s", exc)
                    self._failure, refused = str(exc), documents.file_stamp(revocations.path)
                    continue
                self._failure = ""
            # Compare by number: a CRL that this process signed is not a change on disk.
            await self._enforce_new_crl(None)

    async def _enforce_new_crl(self, source: PeerSession | None) -> None:
        """If the CRL is new, disconnect the revoked peers and announce it to the others."""
        current = self._security.certificates.revocations.current
        if current.number <= self._applied_number:
            return
        self._applied_number = current.number
        logger.info(
            "activated a new CRL",
            extra={
                "number": current.number,
                "entries": current.certificate_count,
                "source": source.node_id if source is not None else "this node",
            },
        )
        expelled = self._network.expel_revoked()
        _EXPELLED.inc(by=len(expelled))
        self._broadcast_trust_state(exclude=source)
        target = f"revocation-list:{current.number}"
        await audit_trust_change(self._security, "certificate.revocations", target, expelled)

    async def _fetch_ca_certificate(self, session: PeerSession) -> None:
        joined = self._security.certificates.joined
        if joined is None:
            return
        async with self._fetch_lock:
            data = await session.request(messages.AUTHORITY, b"", within=REQUEST_TIMEOUT_SECONDS)
            newer = await trio.to_thread.run_sync(joined.install_authority, data)
        if newer:
            # A renewal may have failed because the previous CA certificate had expired.
            self._wake_renewal_and_key_sync()
            await self._security.renew_certificate(force=False)
            self._broadcast_trust_state(exclude=session)

    async def _handle_ca_certificate_request(self, session: PeerSession, body: bytes) -> bytes:
        return self._security.certificates.material.trusted[0]
