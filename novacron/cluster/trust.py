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

from novacron import documents
from novacron.cluster import messages
from novacron.cluster.bundle_exchange import ASK_TIMEOUT, BundleExchange, record_change
from novacron.cluster.messages import State, pack, unpack
from novacron.cluster.state.component import State as SharedState
from novacron.component import (
    HEALTHY,
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    JsonObject,
    ObservableComponent,
    Phase,
)
from novacron.errors import NovaCronError, SecurityError
from novacron.network import Network
from novacron.network.session import PeerSession
from novacron.observe import Counter
from novacron.security import Security
from novacron.security.errors import NotAuthorityError, RevocationListError

if TYPE_CHECKING:
    from novacron.cluster.authority_admission import Admission
    from novacron.cluster.authority_keys import KeyExchange
    from novacron.cluster.authority_records import RecordExchange
    from novacron.cluster.authority_requests import AuthorityRequests
    from novacron.cluster.state.service import Service

logger = logging.getLogger("novacron.trust")

WATCH_EVERY: Final = 1.0
"""Two ``stat`` calls detect ``novacron certificate revoke`` and ``novacron pki rotate``."""

STATE_RESTART_POLL_SECONDS: Final = 5.0

_LISTS = Counter(
    "novacron_revocation_lists_total",
    "Certificate revocation lists offered by peers, by outcome.",
    ("outcome",),
)
_EXPELLED = Counter(
    "novacron_sessions_revoked_total", "Sessions ended because a certificate was revoked."
)


class Trust(ObservableComponent):
    """Admits nodes, renews certificates and distributes revocations."""

    name: ClassVar[str] = "trust"
    phase: ClassVar[Phase] = Phase.CORE
    criticality: ClassVar[Criticality] = Criticality.WARNING

    def __init__(
        self, security: Security, network: Network, state: SharedState | None = None
    ) -> None:
        self._shared_state = state
        self._keys: KeyExchange | None = None
        self._records: RecordExchange | None = None
        """Both are None until the node has had a peer."""
        self._renewing = False
        self._security = security
        self._network = network
        self._issuers: set[str] = set()
        self._requests: AuthorityRequests | None = None
        self._bundles = BundleExchange(security, network, self._bundle_changed)
        self._pulling = trio.Lock()
        self._latest: dict[PeerSession, State] = {}
        self._compared: dict[PeerSession, tuple[int, trio.Event]] = {}
        """The number of the peer's list when it was last compared."""
        self._nursery: trio.Nursery | None = None
        self._applied_number = 0
        self._failure = ""
        self._unread = ""
        """Why the CA bundle on disk is unusable."""

    async def initialize(self, nursery: trio.Nursery) -> None:
        self._issuers.clear()
        self._keys = self._records = None
        self._renewing = False
        self._applied_number = self._security.certificates.revocations.current.number
        self._bundles.open()
        await nursery.start(self._live)
        for method, handler in self._handlers().items():
            self._network.register_handler(method, handler)

    async def _live(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        # A nested nursery, so that no task outlives its dependencies.
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(self._meet)
            self._nursery.start_soon(self._watch)
            if self._shared_state is not None:
                self._nursery.start_soon(self._share_authority, self._shared_state)
            self._start_renewing()
            task_status.started()

    def _start_renewing(self) -> None:
        joined = self._security.certificates.joined is not None
        if joined and not self._renewing and self._nursery is not None:
            self._renewing = True
            self._nursery.start_soon(self._keep_in_touch, self._nursery)

    async def _share_authority(self, state: SharedState) -> None:
        await state.wait_started()
        while True:
            service = state.started_service
            async with trio.open_nursery() as nursery:
                if service is not None:
                    keys, records = await trio.to_thread.run_sync(self._exchanges, service)
                    self._keys, self._records = keys, records
                    nursery.start_soon(records.run)
                    nursery.start_soon(keys.run)
                while state.started_service is service:  # noqa: ASYNC110
                    await trio.sleep(STATE_RESTART_POLL_SECONDS)
                self._keys = self._records = None
                nursery.cancel_scope.cancel()

    def _exchanges(self, service: Service) -> tuple[KeyExchange, RecordExchange]:
        """Create the CA key and record exchanges; run in a thread because of the imports."""
        from novacron.cluster.authority_keys import KeyExchange
        from novacron.cluster.authority_records import RecordExchange

        security, network = self._security, self._network
        records = RecordExchange(security, network, service, self._issuers)
        keys = KeyExchange(security, network, service, records, self._issuers, self.renew)
        return keys, records

    async def shutdown(self) -> None:
        for method in self._handlers():
            self._network.remove_handler(method)
        nursery, self._nursery = self._nursery, None
        if nursery is not None:
            nursery.cancel_scope.cancel()

    def _handlers(self) -> Mapping[str, Any]:
        return {
            messages.STATE: self._hear_state,
            messages.REVOKED: self._give_list,
            messages.AUTHORITY: self._give_authority,
            messages.ROOTS: self._bundles.give,
            messages.SIGN: partial(self._answer, messages.SIGN),
            messages.REPORT: partial(self._answer, messages.REPORT),
            messages.HOLDER: partial(self._answer_voter, messages.HOLDER),
            messages.KEY: partial(self._answer_voter, messages.KEY),
            messages.ISSUED: partial(self._answer_voter, messages.ISSUED),
        }

    async def _answer_voter(self, method: str, session: PeerSession, body: bytes) -> bytes:
        if self._keys is None or self._records is None:
            raise NotAuthorityError("this node has not started its cluster state service")
        if method == messages.ISSUED:
            return await self._records.take_issued(body)
        if method == messages.KEY:
            return await self._keys.release(session)
        return await self._keys.describe_to(session)

    async def admission(self) -> Admission:
        """Return the service that handles join tokens, joins and revocations."""

        def make() -> Admission:
            from novacron.cluster.authority_admission import Admission

            return Admission(self._security, self._network, self._issuers, self._records)

        return await trio.to_thread.run_sync(make)

    async def revoke(self, target: str, reason: str = "unspecified") -> list[str]:
        """Revoke a node's certificates; see :meth:`Admission.revoke`."""
        return await (await self.admission()).revoke(target, reason)

    async def fetch_join_token(self, secret: str, source: str) -> None:
        """Fetch a join token from the cluster state, in case another voter just created it."""
        if self._records is not None:
            await self._records.fetch_token(secret, source)

    async def describe_authority(self) -> JsonObject:
        """Return the nodes that hold the CA key, and any warning about them."""
        from novacron.cluster.authority_holders import describe

        external = self._shared_state is not None and self._shared_state.uses_external_etcd
        return await describe(self._security, self._network, self._issuers, external_etcd=external)

    def _authority(self) -> AuthorityRequests:
        """Return the handler for renewals and rotation reports, importing it on first use."""
        if self._requests is None:
            from novacron.cluster.authority_requests import AuthorityRequests

            made = AuthorityRequests(self._security, self._network, self._issuers, self._etcd_lags)
            self._requests = self._requests or made  # another thread may have been first
        return self._requests

    def _etcd_lags(self) -> bool:
        service = self._shared_state.started_service if self._shared_state is not None else None
        return service is not None and service.voter.lacks_authority

    async def _keep_in_touch(self, nursery: trio.Nursery) -> None:
        requests = await trio.to_thread.run_sync(self._authority)
        nursery.start_soon(requests.keep_renewed)
        nursery.start_soon(requests.keep_reporting, self._bundles.unsettled)

    async def _answer(self, method: str, session: PeerSession, body: bytes) -> bytes:
        answer = await self._authority().answer(method, session, body)
        if self._records is not None and method == messages.SIGN:
            # Before the node has its certificate, so that any voter can revoke it.
            await self._records.try_publish()
        return answer

    async def renew(self) -> None:
        """Renew and install this node's certificate now.

        Raises:
          RenewalError: no peer issued one.
          SecurityError: it cannot be issued locally.
        """
        if self._security.certificates.joined is not None:
            await self._authority().renew()
        elif not self._security.certificates.holds_authority:
            raise SecurityError(
                "cannot renew the node certificate",
                why="this node is configured with an external certificate",
                remedy="replace the certificate file; the node loads it within a minute",
                key="security.certificate",
            )
        else:
            await self._security.renew_certificate()

    async def health_check(self, depth: HealthDepth) -> Health:
        if self._nursery is None:
            return Health(HealthState.UNKNOWN, "not started")
        failure = self._failure or self._unread or self._network.shut_out
        if not failure and self._keys is not None and self._records is not None:
            failure = self._keys.trouble or self._records.failure
        if failure:
            return Health(HealthState.DEGRADED, failure)
        renewal = self._requests
        return (renewal.health() if renewal is not None else None) or HEALTHY

    def statistics(self) -> Mapping[str, Any]:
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
            "revoked": len(current.entries),
            "renewal_attempts": renewal.attempts if renewal is not None else 0,
            "renewal_failure": (renewal.failure if renewal is not None else "") or None,
        }

    # --- Trust state exchange -------------- -----------------------------------------------------

    def _state(self) -> State:
        certificates = self._security.certificates
        return State(
            certificates.revocations.current.number,
            certificates.holds_authority_key,
            int(certificates.material.ca_not_after),
            certificates.material.roots_number,
            certificates.material.issuer,
        )

    async def _meet(self) -> None:
        """Send this node's trust state to each peer that connects."""
        greeted: set[PeerSession] = set()
        while True:
            present = set(self._network.sessions())
            for session in present - greeted:
                self._tell(session)
            greeted = present
            self._compared = {s: e for s, e in self._compared.items() if s in present}
            await self._network.wait_sessions_changed()

    def _tell(self, session: PeerSession) -> None:
        if self._nursery is not None:
            self._nursery.start_soon(self._exchange, session)

    def _tell_all(self, but: PeerSession | None = None) -> None:
        for session in self._network.sessions():
            if session is not but:
                self._tell(session)

    async def _exchange(self, session: PeerSession) -> None:
        try:
            body = await session.request(messages.STATE, pack(self._state()), within=ASK_TIMEOUT)
            state = unpack(State, body)
        except NovaCronError as exc:
            # The peer is stopping, or runs an older release.
            logger.debug("cannot get the trust state of node %s: %s", session.node_id, exc)
            return
        self._heard(session, state)

    async def _hear_state(self, session: PeerSession, body: bytes) -> bytes:
        self._heard(session, unpack(State, body))
        return pack(self._state())

    def _heard(self, session: PeerSession, state: State) -> None:
        """Process a peer's latest trust state in one task per session, so none can hog the node."""
        considering = session in self._latest
        self._latest[session] = state
        if not considering and self._nursery is not None:
            self._nursery.start_soon(self._consider_latest, session)

    async def _consider_latest(self, session: PeerSession) -> None:
        try:
            state = None
            while state is not self._latest[session]:
                state = self._latest[session]
                await self._consider(session, state)
        finally:
            del self._latest[session]

    async def _consider(self, session: PeerSession, state: State) -> None:
        if state.issues:
            self._issuers.add(session.node_id)
        else:
            self._issuers.discard(session.node_id)
        self._wake()
        try:
            # The bundle comes first, since its CAs sign the rest.
            if state.roots > self._bundles.number:
                async with self._pulling:
                    await self._bundles.pull(
                        session, state.roots, other_holders=bool(self._issuers)
                    )
            mine = self._state()
            if self._bundles.outdated(session, state) and self._nursery is not None:
                self._nursery.start_soon(self._bundles.make_anew, session)
            if state.number > mine.number:
                await self._pull_list(session, state.number)
            if state.authority_ends > mine.authority_ends:
                await self._pull_authority(session)
            if state.number > 0:
                await self._compare(session, state.number)
        except NovaCronError as exc:
            logger.warning(
                "cannot use the trust state of node %s: %s",
                session.node_id,
                exc,
                extra={"peer": session.node_id},
            )
        except Exception:
            # One peer must not be able to end the component.
            logger.exception("cannot read a node's trust state", extra={"peer": session.node_id})

    def _wake(self) -> None:
        if self._requests is not None:
            self._requests.wake()
        if self._keys is not None:
            self._keys.wake()

    def _bundle_changed(self) -> None:
        self._start_renewing()
        self._wake()
        self._tell_all()

    # --- Revocation ------------------------------------------------------------------------------

    async def _pull_list(self, session: PeerSession, number: int) -> None:
        revocations = self._security.certificates.revocations
        # Serialised, so that only one of the many peers with the new CRL is asked.
        async with self._pulling:
            if number <= revocations.current.number:
                return
            data = await session.request(messages.REVOKED, b"", within=ASK_TIMEOUT)
            before = revocations.current.pem
            try:
                newer = await trio.to_thread.run_sync(revocations.offer_blocking, data)
            except SecurityError:
                _LISTS.inc("refused")
                raise
            if newer and before and self._security.certificates.holds_authority_key:
                # Another voter may have signed it before seeing this node's CRL.
                with contextlib.suppress(RevocationListError):  # signed by a retired CA
                    await trio.to_thread.run_sync(self._taken_back, before)
        _LISTS.inc("taken" if newer else "known")
        if newer:
            await self._applied(session if revocations.current.pem == data else None)

    async def _compare(self, session: PeerSession, number: int = 0) -> None:
        """On a CA key holder, merge in entries that only a peer's CRL has, once per CRL.

        Even one with the same or a lower *number* can have some: another voter signed it, or this
        node was restored from a backup.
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
            data = await session.request(messages.REVOKED, b"", within=ASK_TIMEOUT)
            differs = data not in (b"", self._security.certificates.revocations.current.pem)
            if differs and await trio.to_thread.run_sync(self._taken_back, data):
                logger.warning(
                    "reissued the CRL with missing entries from node %s",
                    session.node_id,
                )
                await self._applied(None)
        except NovaCronError as exc:
            logger.warning(
                "cannot use the CRL of node %s: %s",
                session.node_id,
                exc,
                extra={"peer": session.node_id},
            )
        finally:
            done.set()

    def _taken_back(self, data: bytes) -> bool:
        from novacron.security.pki.revocations import check_list

        issuer = self._security.issuer()
        return issuer.take_back(check_list(data, issuer.authority.certificates()))

    async def _give_list(self, session: PeerSession, body: bytes) -> bytes:
        # Merge the peer's CRL first, since ours is about to replace it. Holders merge by
        # themselves, and two that waited for each other here would deadlock.
        if session.node_id not in self._issuers:
            await self._compare(session)
        return self._security.certificates.revocations.current.pem

    async def _watch(self) -> None:
        """Poll for CRL, bundle and certificate changes made by the CLI or by renewal."""
        revocations = self._security.certificates.revocations
        told = self._state()
        refused: documents.Stamp | None = None
        while True:
            await trio.sleep(WATCH_EVERY)
            present = self._state()
            if present.authority_ends > told.authority_ends or present.issues != told.issues:
                self._tell_all()
            told = present
            try:
                await self._bundles.look()
            except SecurityError as exc:
                if self._unread != str(exc):
                    logger.error("ignoring the CA bundle on disk: %s", exc)
                self._unread = str(exc)
                continue
            self._unread = ""
            # A peer's CRL may have replaced the rejected file without counting as a change on disk.
            replaced = self._failure and documents.stamp(revocations.path) != refused
            if replaced or revocations.changed_on_disk:
                try:
                    await trio.to_thread.run_sync(revocations.refresh_blocking)
                except SecurityError as exc:
                    if self._failure != str(exc):
                        logger.error("ignoring the CRL on disk: %s", exc)
                    self._failure, refused = str(exc), documents.stamp(revocations.path)
                    continue
                self._failure = ""
            # Compare by number: a CRL that this process signed is not a change on disk.
            await self._applied(None)

    async def _applied(self, source: PeerSession | None) -> None:
        """If the CRL is new, disconnect the revoked peers and announce it to the others."""
        current = self._security.certificates.revocations.current
        if current.number <= self._applied_number:
            return
        self._applied_number = current.number
        logger.info(
            "activated a new CRL",
            extra={
                "number": current.number,
                "entries": len(current.entries),
                "source": source.node_id if source is not None else "this node",
            },
        )
        expelled = self._network.expel_revoked()
        _EXPELLED.inc(by=len(expelled))
        self._tell_all(but=source)
        target = f"revocation-list:{current.number}"
        await record_change(self._security, "certificate.revocations", target, expelled)

    # --- The CA certificate ------------ -----------------------------------------------------------

    async def _pull_authority(self, session: PeerSession) -> None:
        joined = self._security.certificates.joined
        if joined is None:
            return
        async with self._pulling:
            data = await session.request(messages.AUTHORITY, b"", within=ASK_TIMEOUT)
            newer = await trio.to_thread.run_sync(joined.install_authority, data)
        if newer:
            # A renewal may have failed because the previous CA certificate had expired.
            self._wake()
            await self._security.renew_certificate(force=False)
            self._tell_all(but=session)

    async def _give_authority(self, session: PeerSession, body: bytes) -> bytes:
        return self._security.certificates.material.trusted[0]
