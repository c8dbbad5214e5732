"""Turns a connection into a session: TLS handshake, certificate check, Hello and Welcome."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import trio

from novacron.config.schema import NetworkSettings
from novacron.errors import NetworkError, NovaCronError, SecurityError
from novacron.network.authorization import record_rejection
from novacron.network.errors import NodeIdInUseError, TlsError
from novacron.network.id_conflicts import OwnIdConflicts
from novacron.network.metrics import HANDSHAKE_FAILURES
from novacron.network.seeds import SelfDialledError
from novacron.network.session import FLUSH_TIMEOUT_SECONDS, PeerSession, RequestHandler
from novacron.network.tcp_tls import TlsDialer, TlsIncoming, TlsStream
from novacron.parsing.address import join_address
from novacron.protocol.codes import (
    FEATURE_LZ4,
    FEATURE_PATHS,
    FEATURE_REQUESTS,
    FEATURE_STARTING,
    FEATURE_TRACES,
    ErrorCode,
    ViolationError,
)
from novacron.protocol.events import Failed, RefusedError, SessionTimeoutError
from novacron.protocol.messages import Error, encode
from novacron.protocol.session import LocalParty
from novacron.protocol.states import Role
from novacron.security import Security
from novacron.security.errors import PeerRejectedError, ReplacedAuthorityError, RevokedError
from novacron.security.pki.joined_material import REJOIN_REMEDY
from novacron.security.pki.material import LATE_RENEWAL_PREAMBLE

logger: Final = logging.getLogger("novacron.network")

LateRenewalHandler = Callable[[trio.SocketStream, str], Awaitable[None]]
"""Answers the request on a stream without TLS; also gets the sender's address."""


def local_party(node_id: str, boot_id: str, address: str, settings: NetworkSettings) -> LocalParty:
    """Return what this node says of itself in a handshake, and the timeouts of its sessions."""
    return LocalParty(
        node_id,
        boot_id,
        address=address,
        optional=FEATURE_REQUESTS | FEATURE_TRACES | FEATURE_LZ4 | FEATURE_STARTING,
        max_frame_bytes=settings.max_frame_bytes,
        handshake_timeout=settings.handshake_timeout,
        idle_timeout=settings.idle_timeout,
        ping_interval=settings.ping_interval,
    )


class Handshakes:
    """Establishes sessions, and notifies *claims* if this node's id is in use elsewhere."""

    def __init__(
        self,
        security: Security,
        settings: NetworkSettings,
        local: LocalParty,
        handlers: Mapping[str, RequestHandler],
        claims: OwnIdConflicts,
    ) -> None:
        self._security = security
        self._settings = settings
        self._local = local
        self._dialer = TlsDialer(security.certificates.client_context)
        self._handlers = handlers
        self._claims = claims
        self.rejection_reason = ""
        """Why peers reject this node (revoked, or retired CA); cleared by the next session."""

    @property
    def timeout_seconds(self) -> float:
        return self._settings.handshake_timeout

    def offer_paths(self, offers: bool) -> None:
        """Set whether later sessions are offered to run on two networks."""
        others = self._local.optional & ~FEATURE_PATHS
        self._local = self._local._replace(optional=others | (FEATURE_PATHS if offers else 0))

    def note_failure(
        self, address: str, exc: NovaCronError, session: PeerSession | None = None
    ) -> None:
        """Count and log the failed handshake of an incoming connection."""
        reason, error = _handshake_failure_metric_label(exc, session), self.translate_error(exc)
        HANDSHAKE_FAILURES.inc(Role.ACCEPTOR, reason)
        # Only info: anyone who reaches the port can cause these, and a metric counts them.
        logger.info("handshake with %s failed: %s", address, error, extra={"reason": reason})

    async def accept(
        self, incoming: TlsIncoming, serve_late_renewal: LateRenewalHandler | None = None
    ) -> PeerSession | None:
        """Perform the handshake on an incoming connection; log a failure and return None.

        A node with an expired certificate gets no session, only *serve_late_renewal*.
        """
        started_at = trio.current_time()
        stream = session = None
        try:
            with trio.move_on_at(started_at + self._settings.handshake_timeout):
                if serve_late_renewal is not None and (
                    plain := await incoming.stream_after(LATE_RENEWAL_PREAMBLE)
                ):
                    await serve_late_renewal(plain, incoming.peer_address)
                    return None
                stream = await incoming.handshake()
            if stream is None:
                HANDSHAKE_FAILURES.inc(Role.ACCEPTOR, "handshake_timeout")
                return None
            own_issuer = self._security.certificates.issuer_hash()
            session = await self._verify_peer_certificate(
                stream, Role.ACCEPTOR, started_at, own_issuer
            )
            await session.handshake()
        except NovaCronError as exc:
            self.note_failure(incoming.peer_address, exc, session)
            if isinstance(exc, ViolationError) and exc.error_code is ErrorCode.IN_USE:
                self._claims.record_duplicate_at_address(incoming.peer_host)
            await record_rejection(self._security.audit, incoming.peer_address, exc)
        finally:
            if session is None:
                incoming.close()
            elif session.peer is None:
                await session.close()
        return session if session is not None and session.peer is not None else None

    async def secure(self, transport: trio.SocketStream, address: str) -> TlsStream:
        """Perform the TLS handshake on a connection that the caller opened, for :meth:`dial`."""
        return await self._dialer.secure(transport, address)

    async def dial(
        self, host: str, port: int, connect: Callable[[], Awaitable[TlsStream]] | None = None
    ) -> PeerSession:
        """Connect to the node at an address, by *connect* if given, and perform the handshake.

        Raises NetworkError, SecurityError, or SelfDialledError if the address is this node's.
        """
        settings, address = self._settings, join_address(host, port)
        started_at = trio.current_time()
        session = None
        try:
            with trio.move_on_after(settings.connect_timeout + settings.handshake_timeout):
                # Read first: if the certificate changes meanwhile, the session is just redialled.
                own_issuer = self._security.certificates.issuer_hash()
                stream = await (connect() if connect else self._dialer.dial(host, port))
                now = trio.current_time()
                session = await self._verify_peer_certificate(
                    stream, Role.INITIATOR, now, own_issuer
                )
                await session.handshake()
                return session
            raise SessionTimeoutError(
                f"cannot connect to {address}",
                why=f"timed out after {trio.current_time() - started_at:.0f} s",
                key="network.connect_timeout",
            )
        except NovaCronError as exc:
            HANDSHAKE_FAILURES.inc(Role.INITIATOR, _handshake_failure_metric_label(exc, session))
            if (
                session is not None
                and session.node_id == self._local.node_id
                and not isinstance(exc, SessionTimeoutError)
            ):
                if isinstance(exc, RefusedError) and exc.error_code == ErrorCode.SELF:
                    raise SelfDialledError from exc
                # This node would have recognised itself, so another node has the same id.
                self._claims.record_duplicate_at_address(address)
                raise NodeIdInUseError(session.node_id, address) from exc
            if (explained := self.translate_error(exc)) is not exc:
                raise explained from exc
            if (
                session is not None
                and isinstance(exc, TlsError)
                and exc.reason == "refused"
                and self._security.certificates.is_superseded_by(session.issuer)
            ):
                # The peer presented a handover from this node's CA to a new one.
                error = ReplacedAuthorityError(
                    f"cannot connect to {address}",
                    why="the cluster's CA was replaced while this node was offline, so its certificate is no longer accepted",
                    remedy=self._rejoin_instructions(),
                )
                self.rejection_reason = f"{error.why}; {error.remedy}"
                raise error from exc
            raise
        finally:
            if session is not None and session.peer is None:
                await session.close()

    async def _verify_peer_certificate(
        self, stream: TlsStream, role: Role, started_at: float, own_issuer: str
    ) -> PeerSession:
        try:
            # In a thread: it verifies a signature, and the first call imports the X.509 library.
            peer = await trio.to_thread.run_sync(
                self._security.certificates.identify, stream.peer_certificate, stream.peer_chain
            )
        except BaseException as exc:
            async with contextlib.aclosing(stream):
                if isinstance(exc, PeerRejectedError) and exc.peer_message:
                    # Give the reason only to a peer that has proven to be the revoked node.
                    notice = encode(Error(ErrorCode.REVOKED, exc.peer_message))
                    with (
                        trio.move_on_after(FLUSH_TIMEOUT_SECONDS),
                        contextlib.suppress(NetworkError),
                    ):
                        await stream.send_all(notice)
            raise
        return PeerSession(
            stream,
            role,
            self._local,
            peer.node_id,
            self._handlers,
            started_at=started_at,
            serial=peer.serial,
            issuer=peer.authority,
            own_issuer=own_issuer,
        )

    def error_if_untrusted(
        self, node_id: str, serial: str, issuer: str
    ) -> PeerRejectedError | None:
        """Return why a certificate that has passed a handshake is no longer trusted, or None."""
        certificates = self._security.certificates
        what = f"node {node_id} is no longer trusted"
        found = certificates.revocations.find(serial)
        if found is not None:
            error = PeerRejectedError(
                what,
                why=f"its certificate {serial} {found}",
                remedy="see the runbook certificate-revoked",
            )
            error.peer_message = f"{serial} {found}"
            return error
        if certificates.is_retired_ca(issuer):
            return PeerRejectedError(
                what,
                why=f"its certificate {serial} was issued by a retired CA",
                remedy="renew its certificate so that it reconnects, or join it again; see the runbook authority-key",
            )
        return None

    def translate_error(self, error: NovaCronError) -> NovaCronError:
        """Convert a peer's "revoked" rejection to a RevokedError; return others unchanged."""
        if not isinstance(error, RefusedError) or error.error_code != ErrorCode.REVOKED:
            return error
        revoked = RevokedError(
            "the cluster has revoked this node",
            why=f"its certificate {error.why}",
            remedy=f"to bring this node back, {self._rejoin_instructions()}",
        )
        self.rejection_reason = f"{revoked.why}; {revoked.remedy}"
        return revoked

    def _rejoin_instructions(self) -> str:
        """Return the text that tells an operator how to rejoin this revoked node to the cluster."""
        return REJOIN_REMEDY.format(node_id=self._local.node_id)


def _handshake_failure_metric_label(exc: NovaCronError, session: PeerSession | None) -> str:
    if isinstance(exc, TlsError):
        return exc.reason
    if isinstance(exc, SecurityError):
        return "certificate"
    if isinstance(exc, ViolationError):
        return exc.error_code.name.lower()
    if session is not None and isinstance(session.outcome, Failed):
        return session.outcome.reason
    return exc.code.rpartition(".")[2]
