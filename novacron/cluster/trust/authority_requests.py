"""Requests from a joined node to a CA key holder: certificate renewal and rotation reports.

Both are signed with the node's current key (proof of possession) and contain no secrets, so a peer
may forward one once and the node needs no direct session with a holder.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from random import random
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from novacron.cluster.errors import RenewalError
from novacron.cluster.trust.messages import (
    REPORT,
    SIGN,
    Report,
    Sign,
    Signed,
    encode_trust_message,
    unpack,
)
from novacron.component import Health, HealthState
from novacron.errors import NetworkError, NovaCronError
from novacron.files import documents
from novacron.network import Network
from novacron.network.session import PeerSession
from novacron.pacing.retry import Backoff, RetryPolicy
from novacron.security import Security
from novacron.security.errors import CertificateExpiredError, NotAuthorityError, RequestRefusedError
from novacron.security.keys.references import register
from novacron.security.pki.certificates import PeerIdentity
from novacron.security.pki.rotation_status import NodeReport, RotationStatus
from novacron.security.pki.trust_bundle import ISSUING, SETTLED
from novacron.security.storage import read_file

if TYPE_CHECKING:
    from novacron.security.pki.joined_material import JoinedMaterial

logger = logging.getLogger("novacron.trust")

RESPONSE_TIMEOUT_SECONDS: Final = 20.0
"""Long enough for the peer to forward the request."""
FORWARD_TIMEOUT_SECONDS: Final = 12.0
MAX_PEERS_PER_ATTEMPT: Final = 8
CLOCK_POLL_SECONDS: Final = 60.0
"""The wall clock may be stepped at any time."""
JITTER_FRACTION: Final = 0.1
"""Share of the renewal window to delay by, so that nodes renew at different times."""
RETRY: Final = RetryPolicy(delay=30.0, factor=2.0, max_delay=3600.0, jitter=0.25, reset_after=0.0)
"""Slow, since the renewal window is thirty days and a reconnecting peer is tried at once."""
REPORT_RETRY: Final = RetryPolicy(
    delay=1.0, factor=2.0, max_delay=60.0, jitter=0.25, reset_after=0.0
)
"""Quicker, since an operator waits for the report in ``novacron pki rotate status``."""
REPORT_DELAY_SECONDS: Final = 5.0
"""How long a report waits for peers to renew too. Slower peers show in the rotation status."""

NEW_KEY_SECONDS: Final = 15.0
ETCD_RESTART_SECONDS: Final = 120.0

Proven = TypeVar("Proven", Sign, Report)


class AuthorityRequests:
    """Sends, serves and forwards certificate renewals and CA rotation reports.

    *issuers* (CA key holders) are tried first. *etcd_lags* is whether local etcd lacks a new CA.
    """

    def __init__(
        self, security: Security, network: Network, issuers: set[str], etcd_lags: Callable[[], bool]
    ) -> None:
        self._etcd_lags = etcd_lags
        self._security = security
        self._network = network
        self._issuers = issuers
        self._renew_lock = trio.Lock()
        self._key: bytes = b""
        self._woken = trio.Event()
        self.failure = ""
        """Why the last renewal failed, until one succeeds."""
        self.attempts = 0

    def wake(self) -> None:
        """Retry pending work now, after a peer connected or the trust bundle changed."""
        self._woken.set()
        self._woken = trio.Event()

    async def run_renewals(self) -> None:
        """Renew the node certificate whenever due; return at once if the node has not joined."""
        backoff = Backoff(RETRY, random)
        spread, serial = random(), ""
        while (joined := self._security.certificates.joined) is not None:
            material = self._security.certificates.material
            if material.serial != serial:
                serial, spread = material.serial, random()
                backoff = Backoff(RETRY, random)
            woken = (
                self._woken
            )  # Read first, so that a wake-up during a failing renewal is not lost.
            due = joined.renewal_time(material)
            if due > 0:
                due += spread * JITTER_FRACTION * max(0.0, material.not_after - due)
            left = due - self._security.now()
            wait = min(left, CLOCK_POLL_SECONDS)
            if left <= 0:
                try:
                    await self.renew()
                except NovaCronError as exc:
                    logger.warning("certificate renewal failed, will retry: %s", exc)
                    wait = backoff.next_delay(trio.current_time())
                else:
                    continue
            with trio.move_on_after(wait):
                await woken.wait()

    async def renew(self) -> None:
        """Obtain a new node certificate from a peer and install it.

        Raises RenewalError (with each peer's response) if none issued one, NotAuthorityError if
        this node has not joined, or StorageFailedError.
        """
        async with self._renew_lock:
            joined = self._security.certificates.joined
            if joined is None:
                raise NotAuthorityError(
                    "cannot request a certificate", why="this node has not joined another node's CA"
                )
            self.attempts += 1
            try:
                await self._obtain_new_certificate(joined)
            except NovaCronError as exc:
                self.failure = str(exc)
                raise
            self.failure, self._key = "", b""

    async def _obtain_new_certificate(self, joined: JoinedMaterial) -> None:
        if self._security.now() >= self._security.certificates.material.not_after:
            # No voter was up in time, or the clock was far behind at boot. Sessions refuse it now.
            await trio.to_thread.run_sync(self._renew_expired, joined)
            await self._security.renew_certificate(force=False)
            return
        if self._security.certificates.holds_authority_key:
            await trio.to_thread.run_sync(lambda: joined.renew_with(self._security.issuer()))
            await self._security.renew_certificate(force=False)
            return
        sign, self._key = await trio.to_thread.run_sync(_build_renewal_request, joined, self._key)
        body = encode_trust_message(sign)
        failures: list[str] = []
        for session in self._sessions_ca_holders_first():
            try:
                response = unpack(
                    Signed, await session.request(SIGN, body, within=RESPONSE_TIMEOUT_SECONDS)
                )
                await trio.to_thread.run_sync(joined.install, self._key, response.certificate)
            except NovaCronError as exc:
                failures.append(f"{session.node_id}: {exc.why or exc.what}")
                continue
            if tuple(response.left_out) != joined.joined.left_out:
                await trio.to_thread.run_sync(joined.save_omitted_names, response.left_out)
            await self._security.renew_certificate(force=False)
            return
        raise RenewalError(
            "cannot renew the node certificate",
            why="; ".join(failures) if failures else "no peer is connected",
            remedy="check that a node with the CA key is running and reachable through network.seeds",
            key="network.seeds",
        )

    def _renew_expired(self, joined: JoinedMaterial) -> None:
        from novacron.security.pki.late_renewal import renew_expired

        certificates = self._security.certificates
        # An earlier attempt or a command may have replaced the file already.
        with contextlib.suppress(CertificateExpiredError):
            joined.material()
            return
        renew_expired(joined, self._security.keyring, certificates.seeds)

    def _sessions_ca_holders_first(self) -> Sequence[PeerSession]:
        """Return the peer connections to try, those to holders of the CA key first."""
        sessions = self._network.sessions()
        sessions.sort(key=lambda session: session.node_id not in self._issuers)
        return sessions[:MAX_PEERS_PER_ATTEMPT]

    def health(self) -> Health | None:
        """Return a degraded status if renewal is failing and overdue, otherwise None."""
        joined = self._security.certificates.joined
        if joined is None or not self.failure:
            return None
        material = self._security.certificates.material
        due, now = joined.renewal_time(material), self._security.now()
        # Early in the renewal window, a CA node that is down for maintenance is harmless.
        if due > 0 and now < due + (material.not_after - due) / 2:
            return None
        return Health(
            HealthState.DEGRADED,
            f"cannot renew the node certificate, which expires at {documents.format_time(material.not_after)}: {self.failure}",
        )

    async def run_rotation_reports(self, unsettled: Callable[[], bool]) -> None:
        """Report each new trust bundle and certificate during a rotation, until cancelled.

        *unsettled* returns whether any session still depends on the old CA.
        """
        backoff, reported = Backoff(REPORT_RETRY, random), (0, "")
        while True:
            changed, material = self._woken, self._security.certificates.material
            bundle, news = material.bundle, (material.roots_number, material.serial)
            if bundle is None or bundle.stage == SETTLED or news == reported:
                await changed.wait()
                continue
            if bundle.stage == ISSUING and material.issuer == material.authorities[0]:
                # This report ends the operator's wait, and the next step ends the old sessions.
                with trio.move_on_after(REPORT_DELAY_SECONDS):
                    while unsettled():
                        await self._network.wait_sessions_changed()
            await self._wait_until_ready()
            if await self._send_rotation_report(material.certificate, bundle.number):
                backoff, reported = Backoff(REPORT_RETRY, random), news
            else:
                with trio.move_on_after(backoff.next_delay(trio.current_time())):
                    await changed.wait()

    async def _wait_until_ready(self) -> None:
        """Wait until this voter has the new CA key and its etcd trusts the new CA.

        The operator proceeds once all nodes report. etcd rejects the handover certificate, so
        reporting earlier could cost the quorum.
        """
        certificates = self._security.certificates
        with trio.move_on_after(NEW_KEY_SECONDS):
            trusted = len(certificates.authority_hashes())
            while 0 < len(certificates.held_ca_keys()) < trusted:  # noqa: ASYNC110
                await trio.sleep(0.1)
        with trio.move_on_after(ETCD_RESTART_SECONDS):
            while self._etcd_lags():  # noqa: ASYNC110
                await trio.sleep(0.1)

    async def _send_rotation_report(self, path: Path, number: int) -> bool:
        # Holders exchange reports through the cluster state.
        here = self._security.certificates.holds_authority_key
        for session in [None] if here else self._sessions_ca_holders_first():
            try:
                report = await trio.to_thread.run_sync(lambda: _sign_message(Report, number, path))
                if session is None:
                    await trio.to_thread.run_sync(self._save_rotation_report, report)
                else:
                    await session.request(
                        REPORT, encode_trust_message(report), within=RESPONSE_TIMEOUT_SECONDS
                    )
                return True
            except NovaCronError as exc:
                logger.debug("cannot report the CA rotation status yet: %s", exc)
        return False

    async def handle_request(self, method: str, source: PeerSession, body: bytes) -> bytes:
        """Handle ``trust.sign`` or ``trust.report``, or forward it to a CA key holder."""
        message = unpack(Sign, body) if method == SIGN else unpack(Report, body)
        if self._security.certificates.holds_authority_key:
            if isinstance(message, Sign):
                return await trio.to_thread.run_sync(self._issue_renewed_certificate, message)
            return await trio.to_thread.run_sync(self._save_rotation_report, message)
        why = "this node does not hold the CA key"
        if message.passed_on:
            raise NotAuthorityError(why)
        why += " and is not connected to a node that does"
        body = encode_trust_message(message._replace(passed_on=True))
        for session in self._sessions_ca_holders_first():
            if session.node_id in self._issuers and session.node_id != source.node_id:
                try:
                    return await session.request(method, body, within=FORWARD_TIMEOUT_SECONDS)
                except NetworkError as exc:
                    why = exc.why or exc.what
        raise (RenewalError if method == SIGN else NotAuthorityError)(why)

    def _verify_sender(self, message: Sign | Report) -> PeerIdentity:
        """Verify the signature on *message* and return the identity of its sender."""
        from novacron.security.pki.inspection import is_valid_signature, load_der

        # Apply the same chain, validity and revocation checks as for opening a session.
        peer = self._security.certificates.identify(message.certificate)
        if not is_valid_signature(
            load_der(message.certificate), message.signed_text(), message.proof
        ):
            raise RequestRefusedError(
                f"the request is not signed by the key of node {peer.node_id}"
            )
        return peer

    def _issue_renewed_certificate(self, sign: Sign) -> bytes:
        from novacron.security.pki.inspection import load_der

        try:
            peer = self._verify_sender(sign)
            presented = load_der(sign.certificate)
            grant = self._security.issuer().renew(
                peer.node_id, peer.serial, sign.request, presented
            )
        except NovaCronError as exc:
            # A session transmits only an error's `what`.
            raise RequestRefusedError(exc.why or exc.what) from exc
        return encode_trust_message(Signed(grant.certificate.encode(), list(grant.left_out)))

    def _save_rotation_report(self, report: Report) -> bytes:
        peer, issuer = self._verify_sender(report), self._security.issuer()
        bundle = issuer.authority.bundle()
        if bundle is None or report.number > bundle.number:
            raise RequestRefusedError(f"CA bundle {report.number} does not exist yet")
        if bundle.stage != SETTLED:
            found = NodeReport(report.number, peer.authority, self._security.now())
            issuing = self._security.certificates.authority_hashes()[0]
            RotationStatus(issuer.directory).save_report(peer.node_id, found, issuing)
        return b""


def _sign_message(kind: type[Proven], content: Any, path: Path) -> Proven:
    """Build a message with *content*, signed with the key and certificate in *path*."""
    from cryptography.hazmat.primitives.serialization import Encoding

    from novacron.security.pki.inspection import load_certificates, load_private_key, sign

    data = read_file(path) or b""
    certificate = load_certificates(data, str(path))[0].public_bytes(Encoding.DER)
    message = kind(content, certificate, b"", False)
    key = load_private_key(data, str(path), "")
    return message._replace(proof=sign(key, message.signed_text()))


def _build_renewal_request(joined: JoinedMaterial, key: bytes) -> tuple[Sign, bytes]:
    """Build a signed CSR for a new key, or for *key* if the last response was lost."""
    from novacron.security.pki.inspection import (
        generate_p256_key,
        load_private_key,
        serialize_private_key,
    )
    from novacron.security.pki.requests import create_csr

    if not key:
        register(key := serialize_private_key(generate_p256_key()))
    fresh = load_private_key(key, "the new key", "")
    request = create_csr(fresh, joined.node_id, joined.required_names)  # type: ignore[arg-type]
    return _sign_message(Sign, request, joined.path), key
