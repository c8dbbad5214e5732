"""Turns a connection into a session: the TLS handshake, the check of the certificate, Hello and Welcome."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Mapping
from typing import Final

import trio

from novacron.address import join_address
from novacron.config.schema import NetworkSettings
from novacron.errors import NetworkError, NovaCronError, SecurityError
from novacron.network.authorization import record_rejection
from novacron.network.errors import NodeIdInUseError, TlsError
from novacron.network.id_conflicts import Claims
from novacron.network.metrics import HANDSHAKE_FAILURES
from novacron.network.seeds import SelfDialledError
from novacron.network.session import FLUSH_TIMEOUT, PeerSession, RequestHandler
from novacron.network.tcp_tls import TlsDialer, TlsIncoming, TlsStream
from novacron.protocol.codes import ErrorCode, ViolationError
from novacron.protocol.events import Failed, RefusedError, SessionTimeoutError
from novacron.protocol.messages import Error, encode
from novacron.protocol.session import LocalParty
from novacron.protocol.states import Role
from novacron.security import Security
from novacron.security.errors import PeerRejectedError, ReplacedAuthorityError, RevokedError

logger: Final = logging.getLogger("novacron.network")


class Handshakes:
    """Makes sessions; the caller runs them.

    Args:
      handlers: The methods that peers may call on these sessions.
      claims: Is told where this node's id is in use as well.
    """

    def __init__(
        self,
        security: Security,
        settings: NetworkSettings,
        local: LocalParty,
        handlers: Mapping[str, RequestHandler],
        claims: Claims,
    ) -> None:
        self._security = security
        self._settings = settings
        self._local = local
        self._dialer = TlsDialer(security.certificates.client_context)
        self._handlers = handlers
        self._claims = claims
        self.shut_out = ""
        """Why peers refuse this node (revoked, or authority replaced); emptied by the next session."""

    async def accept(self, incoming: TlsIncoming) -> PeerSession | None:
        """A session with the caller; None if the handshake failed, which is counted and logged."""
        started_at = trio.current_time()
        stream = session = None
        try:
            with trio.move_on_at(started_at + self._settings.handshake_timeout):
                stream = await incoming.handshake()
            if stream is None:
                HANDSHAKE_FAILURES.inc(Role.ACCEPTOR, "handshake_timeout")
                return None
            own_issuer = self._security.certificates.issuer()
            session = await self._authenticate(stream, Role.ACCEPTOR, started_at, own_issuer)
            await session.handshake()
        except NovaCronError as exc:
            reason, said = _reason(exc, session), self.explain(exc)
            HANDSHAKE_FAILURES.inc(Role.ACCEPTOR, reason)
            # At info: anybody who reaches the port can cause these, and the metric counts them all.
            logger.info(
                "no session with %s: %s", incoming.peer_address, said, extra={"reason": reason}
            )
            if isinstance(exc, ViolationError) and exc.error_code is ErrorCode.IN_USE:
                self._claims.note(incoming.peer_host)
            await record_rejection(self._security.audit, incoming.peer_address, exc)
        finally:
            if session is None:
                incoming.close()
            elif session.peer is None:
                await session.close()
        return session if session is not None and session.peer is not None else None

    async def dial(self, host: str, port: int) -> PeerSession:
        """A session with the node at that address.

        Raises:
          NetworkError, SecurityError: none could be made.
          SelfDialledError: this node is there.
        """
        settings, address = self._settings, join_address(host, port)
        started_at = trio.current_time()
        session = None
        try:
            with trio.move_on_after(settings.connect_timeout + settings.handshake_timeout):
                # Before the handshake: if another is shown by then, the session is made once more.
                own_issuer = self._security.certificates.issuer()
                stream = await self._dialer.dial(host, port)
                now = trio.current_time()
                session = await self._authenticate(stream, Role.INITIATOR, now, own_issuer)
                await session.handshake()
                return session
            raise SessionTimeoutError(
                f"no session with {address}",
                why=f"it took longer than {trio.current_time() - started_at:.0f} s",
                key="network.connect_timeout",
            )
        except NovaCronError as exc:
            HANDSHAKE_FAILURES.inc(Role.INITIATOR, _reason(exc, session))
            if (
                session is not None
                and session.node_id == self._local.node_id
                and not isinstance(exc, SessionTimeoutError)
            ):
                if isinstance(exc, RefusedError) and exc.error_code == ErrorCode.SELF:
                    raise SelfDialledError from exc
                # This node would have known itself, so it was another one, of whatever version.
                self._claims.note(address)
                raise NodeIdInUseError(session.node_id, address) from exc
            if (explained := self.explain(exc)) is not exc:
                raise explained from exc
            if (
                session is not None
                and isinstance(exc, TlsError)
                and exc.reason == "refused"
                and self._security.certificates.succeeded_by(session.issuer)
            ):
                # The peer has shown the handover from this node's authority to another one.
                error = ReplacedAuthorityError(
                    f"no session with {address}",
                    why="the cluster's authority was replaced while this node was away, and certificates "
                    "of the one it has joined are not valid there any more",
                    remedy=self._join_again(),
                )
                self.shut_out = f"{error.why}; {error.remedy}"
                raise error from exc
            raise
        finally:
            if session is not None and session.peer is None:
                await session.close()

    async def _authenticate(
        self, stream: TlsStream, role: Role, started_at: float, own_issuer: str
    ) -> PeerSession:
        try:
            # In a thread: it verifies a signature, and the first call imports the X.509 library.
            peer = await trio.to_thread.run_sync(
                self._security.certificates.identify, stream.peer_certificate, stream.peer_chain
            )
        except BaseException as exc:
            if isinstance(exc, PeerRejectedError) and exc.told:
                # It has proven to be the node that this is about; to strangers nothing is said.
                with trio.move_on_after(FLUSH_TIMEOUT), contextlib.suppress(NetworkError):
                    await stream.send_all(encode(Error(ErrorCode.REVOKED, exc.told)))
            await stream.aclose()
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

    def explain(self, error: NovaCronError) -> NovaCronError:
        """*error*, or what it means where a peer says that this node's certificate was revoked."""
        if not isinstance(error, RefusedError) or error.error_code != ErrorCode.REVOKED:
            return error
        revoked = RevokedError(
            "the other nodes do not serve this one any more",
            why=f"its certificate {error.why}",
            remedy=f"if it is to come back, {self._join_again()}",
        )
        self.shut_out = f"{revoked.why}; {revoked.remedy}"
        return revoked

    def _join_again(self) -> str:
        from novacron.security.pki.joined_material import JOIN_AGAIN  # a boot needs none of it

        return JOIN_AGAIN.format(node_id=self._local.node_id)


def _reason(exc: NovaCronError, session: PeerSession | None) -> str:
    if isinstance(exc, TlsError):
        return exc.reason
    if isinstance(exc, SecurityError):
        return "certificate"
    if isinstance(exc, ViolationError):
        return exc.error_code.name.lower()
    if session is not None and isinstance(session.outcome, Failed):
        return session.outcome.reason
    return exc.code.rpartition(".")[2]
