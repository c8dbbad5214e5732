"""Distributes the trust bundle between peers and replaces the sessions that it outdates.

Peers announce their bundle number; one that is behind fetches and verifies the bundle, then
announces it in turn. Once both ends of a session have certificates from the new CA, the initiator
opens a new session before closing the old one, so no member is disconnected when the old CA is
dropped.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final

import trio

from novacron.cluster.trust.messages import ROOTS, State
from novacron.errors import NovaCronError, SecurityError
from novacron.files import documents
from novacron.network import Network
from novacron.network.session import PeerSession
from novacron.observe import Counter, Gauge
from novacron.protocol.states import Role
from novacron.security import Security
from novacron.security.errors import RevocationListError

logger = logging.getLogger("novacron.trust")

REQUEST_TIMEOUT_SECONDS: Final = 15.0
REDIAL_INTERVAL_SECONDS: Final = 10.0
"""Limits redials per node, in case a peer announces one issuer but presents another."""

_BUNDLE_NUMBER = Gauge(
    "novacron_trusted_roots_number",
    "Number of the CA bundle in use; 0 until the first CA rotation.",
)
_BUNDLES_OFFERED = Counter(
    "novacron_trusted_roots_lists_total", "CA bundles offered by peers, by outcome.", ("outcome",)
)


class CaBundleExchange:
    """Keeps the trusted CA bundle current; calls *changed* when it or this node's issuer changes."""

    def __init__(self, security: Security, network: Network, changed: Callable[[], None]) -> None:
        self._security = security
        self._network = network
        self._changed = changed
        self._stamp: documents.Stamp | None = None
        self._in_use = 0
        self._issuer = ""
        self._redialled: dict[tuple[str, str], float] = {}

    @property
    def number(self) -> int:
        """The sequence number of the trusted CA bundle in use."""
        return self._security.certificates.material.roots_number

    def record_initial_bundle(self) -> None:
        """Note the trust bundle and issuing CA in use at start-up, to detect later changes."""
        material = self._security.certificates.material
        self._stamp = documents.file_stamp(material.authority)
        self._in_use, self._issuer = self.number, material.issuer
        _BUNDLE_NUMBER.set(self._in_use)

    async def fetch_bundle(self, session: PeerSession, number: int, *, other_holders: bool) -> None:
        """Fetch and install a peer's trust bundle if its *number* is newer than ours.

        *other_holders* is whether other nodes hold the CA key and so may have created the bundle.
        Raises TrustBundleError, NetworkError, or StorageFailedError (the bundle is then not in
        use).
        """
        certificates = self._security.certificates
        if number <= self.number:
            return
        if certificates.is_first_node and other_holders:
            data = await session.request(ROOTS, b"", within=REQUEST_TIMEOUT_SECONDS)
            await trio.to_thread.run_sync(certificates.become_member, data)
            if certificates.joined is None:
                return
        if certificates.joined is None:
            if certificates.is_first_node:
                raise SecurityError(
                    "this node's CA is older than that of its peers",
                    why=f"peers trust CA bundle {number} but pki/ holds bundle {self.number}, as after a restore from an old backup",
                    remedy="if the backup was taken during the rotation, repeat the remaining steps (`novacron pki rotate status`); otherwise restore pki/ and secrets/ from the newest backup; see the runbook authority-key",
                )
            return
        data = await session.request(ROOTS, b"", within=REQUEST_TIMEOUT_SECONDS)
        try:
            newer = await trio.to_thread.run_sync(certificates.joined.install_bundle, data)
        except SecurityError:
            _BUNDLES_OFFERED.inc("refused")
            raise
        _BUNDLES_OFFERED.inc("taken" if newer else "known")
        if newer:
            await self._security.renew_certificate(force=False)
            await self._activate_bundle(session)

    async def handle_bundle_request(self, session: PeerSession, body: bytes) -> bytes:
        """Handle ``trust.roots``: return this node's trust bundle."""
        bundle = self._security.certificates.material.bundle
        return bundle.block() if bundle is not None else b""

    async def poll_files(self) -> None:
        """Pick up certificate renewals and on-disk changes made by ``novacron pki rotate``.

        Costs one ``stat``. Raises SecurityError if the files are unusable.
        """
        certificates = self._security.certificates
        if certificates.held_ca_keys():
            stamp = documents.file_stamp(certificates.material.authority)
            if stamp != self._stamp:
                await self._security.renew_certificate(force=False)
                self._stamp = stamp
        await self._activate_bundle(None)

    async def _activate_bundle(self, source: PeerSession | None) -> None:
        certificates = self._security.certificates
        bundle, issuer = certificates.material.bundle, certificates.material.issuer
        if issuer != self._issuer:
            self._issuer = issuer
            self._changed()
        if bundle is None or bundle.number == self._in_use:
            return
        self._in_use = bundle.number
        _BUNDLE_NUMBER.set(bundle.number)
        details = {"stage": bundle.stage, "authorities": list(certificates.authority_hashes())}
        origin = source.node_id if source is not None else "this node"
        logger.info(
            "activated a new CA bundle",
            extra={"number": bundle.number, **details, "source": origin},
        )
        expelled = self._network.expel_revoked()
        self._changed()
        try:
            await trio.to_thread.run_sync(certificates.revocations.save_cache_blocking)
        except RevocationListError:
            # The CRL is signed by the dropped CA; the same peer sends the new one next.
            logger.debug("the current CRL was signed by a retired CA")
        target = f"authorities:{bundle.number}"
        await audit_trust_change(self._security, "authority.trust", target, expelled, **details)

    @property
    def _issuing_ca_hash(self) -> str:
        return self._security.certificates.authority_hashes()[0]

    def _uses_old_ca(self, session: PeerSession) -> bool:
        return not session.issuer == session.own_issuer == self._issuing_ca_hash

    def has_old_ca_sessions(self) -> bool:
        """Return whether any session would end when the old CA is no longer trusted."""
        return any(map(self._uses_old_ca, self._network.sessions()))

    def should_redial(self, session: PeerSession, state: State) -> bool:
        """Return whether to reopen *session* under the new CA, given the peer's *state*."""
        last = self._redialled.get(
            (session.node_id, self._issuing_ca_hash), -REDIAL_INTERVAL_SECONDS
        )
        return (
            session.role is Role.INITIATOR
            and session.outcome is None
            and self._security.certificates.material.issuer == self._issuing_ca_hash == state.issuer
            and self._uses_old_ca(session)
            and trio.current_time() - last >= REDIAL_INTERVAL_SECONDS
        )

    async def reconnect_under_new_ca(self, session: PeerSession) -> None:
        now = trio.current_time()
        self._redialled = {
            key: at for key, at in self._redialled.items() if now - at < REDIAL_INTERVAL_SECONDS
        }
        self._redialled[session.node_id, self._issuing_ca_hash] = now
        try:
            await self._network.renew_session(session)
        except NovaCronError as exc:
            # The session ends when the old CA is dropped, and is redialled then.
            logger.debug("cannot reopen the peer session with %s: %s", session.node_id, exc)


async def audit_trust_change(
    security: Security,
    action: str,
    target: str,
    expelled: Sequence[tuple[str, NovaCronError]],
    **more: object,
) -> None:
    """Audit a new trust bundle or CRL, and log each node that it *expelled*."""
    for node_id, why in expelled:
        logger.warning("disconnected untrusted node %s: %s", node_id, why)
    try:
        await security.record(action, target, expelled=[node for node, _ in expelled], **more)
    except SecurityError as exc:
        logger.error("cannot record %s in the audit log: %s", target, exc)
