"""The two requests of a joined node to a holder of the CA key: renew my certificate, and note how far I
am in a rotation.

Both are signed with the key of the node's present certificate (proof of possession) and carry nothing
secret. So a peer may pass one on, once, and a node needs no session with the authority's node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from random import random
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from novacron import documents
from novacron.cluster.errors import RenewalError
from novacron.cluster.messages import REPORT, SIGN, Report, Sign, Signed, pack, unpack
from novacron.component import Health, HealthState
from novacron.errors import NetworkError, NovaCronError
from novacron.network import Network
from novacron.network.session import PeerSession
from novacron.retry import Backoff, RetryPolicy
from novacron.security import Security
from novacron.security.errors import NotAuthorityError, RequestRefusedError
from novacron.security.keys.references import register
from novacron.security.pki.certificates import PeerIdentity
from novacron.security.pki.trust_bundle import ISSUING, SETTLED
from novacron.security.storage import read_file

if TYPE_CHECKING:
    from novacron.security.pki.joined_material import JoinedMaterial

logger = logging.getLogger("novacron.trust")

ANSWER_TIMEOUT: Final = 20.0
"""Seconds for a peer's answer, in which it may have to ask another."""
PASS_ON_TIMEOUT: Final = 12.0
"""Seconds for the answer to a request that is passed on; within the other."""
MOST_ASKED: Final = 8
"""Peers asked at one attempt."""
LOOK_EVERY: Final = 60.0
"""Seconds between looks at the clock, which may be set at any time."""
JITTER: Final = 0.1
"""A renewal is put off by up to this share of its window: a cluster that was set up in one
hour is not renewed in one."""
RETRY: Final = RetryPolicy(delay=30.0, factor=2.0, max_delay=3600.0, jitter=0.25, reset_after=0.0)
"""A renewal has thirty days, and a peer that comes back is asked at once."""
REPORT_RETRY: Final = RetryPolicy(
    delay=1.0, factor=2.0, max_delay=60.0, jitter=0.25, reset_after=0.0
)
"""Quicker, since an operator waits for the report in ``novacron pki rotate status``."""
SETTLING: Final = 5.0
"""Seconds a report waits for the node's peers to have new certificates too. A peer that takes longer
shows as behind in the rotation status itself."""

NEW_KEY_SECONDS: Final = 15.0
ETCD_RESTART_SECONDS: Final = 120.0

Proven = TypeVar("Proven", Sign, Report)


class AuthorityRequests:
    """*issuers*: ids of nodes that are known to hold the authority's key, to be asked first.
    *etcd_lags*: whether this node's etcd does not trust a new CA yet."""

    def __init__(
        self, security: Security, network: Network, issuers: set[str], etcd_lags: Callable[[], bool]
    ) -> None:
        self._etcd_lags = etcd_lags
        self._security = security
        self._network = network
        self._issuers = issuers
        self._asking = trio.Lock()
        self._key: bytes = b""
        self._met = trio.Event()
        self.failure = ""
        """Why the last renewal failed, until one succeeds."""
        self.attempts = 0

    # --- For this node --------------------------------------------------------------------------

    def wake(self) -> None:
        """A peer has come, or the trust bundle has changed: try now whatever is due."""
        self._met.set()
        self._met = trio.Event()

    async def keep_renewed(self) -> None:
        """Renew whenever it is due, until cancelled. Returns where the node has not joined."""
        backoff = Backoff(RETRY, random)
        spread, serial = random(), ""
        while (joined := self._security.certificates.joined) is not None:
            material = self._security.certificates.material
            if material.serial != serial:
                serial, spread = material.serial, random()
                backoff = Backoff(RETRY, random)
            met = self._met  # Now: what happens during a renewal that fails must count too.
            due = joined.due(material)
            if due > 0:
                due += spread * JITTER * max(0.0, material.not_after - due)
            left = due - self._security.now()
            wait = min(left, LOOK_EVERY)
            if left <= 0:
                try:
                    await self.renew()
                except NovaCronError as exc:
                    logger.warning("the node's certificate is not renewed yet: %s", exc)
                    wait = backoff.next_delay(trio.current_time())
                else:
                    continue
            with trio.move_on_after(wait):
                await met.wait()

    async def renew(self) -> None:
        """Have a peer issue a new certificate, and take it into use.

        Raises:
          RenewalError: no peer did; says what each has answered.
          NotAuthorityError: this node has not joined.
          StorageFailedError: the disk refuses.
        """
        async with self._asking:
            joined = self._security.certificates.joined
            if joined is None:
                raise NotAuthorityError(
                    "no certificate is asked for",
                    why="this node has not joined another's authority",
                )
            self.attempts += 1
            try:
                await self._renew(joined)
            except NovaCronError as exc:
                self.failure = str(exc)
                raise
            self.failure, self._key = "", b""

    async def _renew(self, joined: JoinedMaterial) -> None:
        if self._security.certificates.holds_authority_key:
            await trio.to_thread.run_sync(lambda: joined.renew_with(self._security.issuer()))
            await self._security.renew_certificate(force=False)
            return
        sign, self._key = await trio.to_thread.run_sync(_prepare, joined, self._key)
        body = pack(sign)
        answers: list[str] = []
        for session in self._candidates():
            try:
                answer = unpack(Signed, await session.request(SIGN, body, within=ANSWER_TIMEOUT))
                await trio.to_thread.run_sync(joined.install, self._key, answer.certificate)
            except NovaCronError as exc:
                answers.append(f"{session.node_id}: {exc.why or exc.what}")
                continue
            if tuple(answer.left_out) != joined.joined.left_out:
                await trio.to_thread.run_sync(joined.leave_out, answer.left_out)
            await self._security.renew_certificate(force=False)
            return
        raise RenewalError(
            "the node's certificate is not renewed",
            why="; ".join(answers) if answers else "there is no session with any other node",
            remedy="see that a node with the CA key runs and can be reached, by way of network.seeds; "
            "once the certificate has expired this node has to join again",
            key="network.seeds",
        )

    def _candidates(self) -> Sequence[PeerSession]:
        sessions = self._network.sessions()
        sessions.sort(key=lambda session: session.node_id not in self._issuers)
        return sessions[:MOST_ASKED]

    def health(self) -> Health | None:
        """None while nothing is amiss."""
        joined = self._security.certificates.joined
        if joined is None or not self.failure:
            return None
        material = self._security.certificates.material
        due, now = joined.due(material), self._security.now()
        # Right after it is due, a node that is down for maintenance is no news.
        if due > 0 and now < due + (material.not_after - due) / 2:
            return None
        return Health(
            HealthState.DEGRADED,
            f"the certificate, which ends at {documents.to_text(material.not_after)}, is not renewed: "
            f"{self.failure}",
        )

    async def keep_reporting(self, unsettled: Callable[[], bool]) -> None:
        """Report each new trust bundle and certificate during a rotation, until cancelled.

        Args:
          unsettled: Whether a session of this node still rests on the old authority.
        """
        backoff, reported = Backoff(REPORT_RETRY, random), (0, "")
        while True:
            changed, material = self._met, self._security.certificates.material
            bundle, news = material.bundle, (material.roots_number, material.serial)
            if bundle is None or bundle.stage == SETTLED or news == reported:
                await changed.wait()
                continue
            if bundle.stage == ISSUING and material.issuer == material.authorities[0]:
                # This report ends the operator's wait, and the next step ends the old sessions.
                with trio.move_on_after(SETTLING):
                    while unsettled():
                        await self._network.wait_sessions_changed()
            await self._wait_until_ready()
            if await self._report(material.certificate, bundle.number):
                backoff, reported = Backoff(REPORT_RETRY, random), news
            else:
                with trio.move_on_after(backoff.next_delay(trio.current_time())):
                    await changed.wait()

    async def _wait_until_ready(self) -> None:
        """The operator goes on when all have reported. By then a voter should have the new key, and its
        etcd must trust the new CA: it does not accept the handover, and the quorum would be lost."""
        certificates = self._security.certificates
        with trio.move_on_after(NEW_KEY_SECONDS):
            trusted = len(certificates.authority_hashes())
            while 0 < len(certificates.held_keys()) < trusted:  # noqa: ASYNC110
                await trio.sleep(0.1)
        with trio.move_on_after(ETCD_RESTART_SECONDS):
            while self._etcd_lags():  # noqa: ASYNC110
                await trio.sleep(0.1)

    async def _report(self, path: Path, number: int) -> bool:
        # Holders pass reports to each other through the shared state.
        here = self._security.certificates.holds_authority_key
        for session in [None] if here else self._candidates():
            try:
                report = await trio.to_thread.run_sync(lambda: _prove(Report, number, path))
                if session is None:
                    await trio.to_thread.run_sync(self._note, report)
                else:
                    await session.request(REPORT, pack(report), within=ANSWER_TIMEOUT)
                return True
            except NovaCronError as exc:
                logger.debug("the rotation status is not reported yet: %s", exc)
        return False

    # --- For others -----------------------------------------------------------------------------

    async def answer(self, method: str, source: PeerSession, body: bytes) -> bytes:
        """Handle ``trust.sign`` or ``trust.report``, or pass it on to the authority's node."""
        message = unpack(Sign, body) if method == SIGN else unpack(Report, body)
        if self._security.certificates.holds_authority_key:
            if isinstance(message, Sign):
                return await trio.to_thread.run_sync(self._issue, message)
            return await trio.to_thread.run_sync(self._note, message)
        why = "this node does not hold the authority's key"
        if message.passed_on:
            raise NotAuthorityError(why)
        why += ", and has no session with the one that does"
        body = pack(message._replace(passed_on=True))
        for session in self._candidates():
            if session.node_id in self._issuers and session.node_id != source.node_id:
                try:
                    return await session.request(method, body, within=PASS_ON_TIMEOUT)
                except NetworkError as exc:
                    why = exc.why or exc.what
        raise (RenewalError if method == SIGN else NotAuthorityError)(why)

    def _sender(self, message: Sign | Report) -> PeerIdentity:
        """Verify the proof of possession; returns the node that made *message*."""
        from novacron.security.pki.inspection import has_signed, load_der

        # Chain, dates, revocation: a node that may not open a session is not heard here either.
        peer = self._security.certificates.identify(message.certificate)
        if not has_signed(load_der(message.certificate), message.signed_text(), message.proof):
            raise RequestRefusedError(f"it is not signed by the key of node {peer.node_id}")
        return peer

    def _issue(self, sign: Sign) -> bytes:
        try:
            peer = self._sender(sign)
            grant = self._security.issuer().renew(peer.node_id, peer.serial, sign.request)
        except NovaCronError as exc:
            # A session carries the first part of an error alone.
            raise RequestRefusedError(exc.why or exc.what) from exc
        return pack(Signed(grant.certificate.encode(), list(grant.left_out)))

    def _note(self, report: Report) -> bytes:
        from novacron.security.pki.rotation_status import NodeReport, RotationStatus

        peer, issuer = self._sender(report), self._security.issuer()
        bundle = issuer.authority.bundle()
        if bundle is None or report.number > bundle.number:
            raise RequestRefusedError(f"there is no list of authorities {report.number} yet")
        if bundle.stage != SETTLED:
            found = NodeReport(report.number, peer.authority, self._security.now())
            issuing = self._security.certificates.authority_hashes()[0]
            RotationStatus(issuer.directory).note(peer.node_id, found, issuing)
        return b""


def _prove(kind: type[Proven], content: Any, path: Path) -> Proven:
    """A message with *content*, signed with the key and certificate in the file *path*."""
    from cryptography.hazmat.primitives.serialization import Encoding

    from novacron.security.pki.inspection import load_certificates, load_private_key, sign

    data = read_file(path) or b""
    certificate = load_certificates(data, str(path))[0].public_bytes(Encoding.DER)
    message = kind(content, certificate, b"", False)
    key = load_private_key(data, str(path), "")
    return message._replace(proof=sign(key, message.signed_text()))


def _prepare(joined: JoinedMaterial, key: bytes) -> tuple[Sign, bytes]:
    """A request for a fresh key, or for the *key* of an attempt whose answer was lost."""
    from novacron.security.pki.inspection import load_private_key, new_key, private_bytes
    from novacron.security.pki.requests import make_request

    if not key:
        register(key := private_bytes(new_key()))
    fresh = load_private_key(key, "the new key", "")
    request = make_request(fresh, joined.node_id, joined.wanted)  # type: ignore[arg-type]
    return _prove(Sign, request, joined.path), key
