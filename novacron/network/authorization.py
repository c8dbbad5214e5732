"""Authorises each peer request against the ``node`` role, and records it in the audit log."""

from __future__ import annotations

import logging
from typing import Final

import trio

from novacron.errors import NovaCronError, SecurityError
from novacron.network.errors import PeerForbiddenError, TlsError
from novacron.network.session import PeerSession, RequestHandler
from novacron.observe import Counter
from novacron.pacing.timeouts import hang_timeout
from novacron.security import AuditLog, Principal, Role
from novacron.security.access.policy import RULES, decide

logger = logging.getLogger("novacron.network")

AUDIT_TIMEOUT_SECONDS: Final = hang_timeout(2.0)
"""For recording a request's outcome, even if the session has ended."""

_CERTIFICATE_FAILURES: Final = frozenset({"untrusted", "expired", "no_certificate"})

DENIED = Counter("novacron_peer_requests_denied_total", "Peer requests that were denied.")


def with_authorization(method: str, handler: RequestHandler, audit: AuditLog) -> RequestHandler:
    """Wrap *handler* to enforce the access rule for *method* and to audit changes.

    A change is audited before it starts and after it ends. Raises ValueError if there is no rule.
    """
    rule = RULES.get(method)
    if rule is None:
        raise ValueError(f"no access rule for {method}; see novacron/security/access/policy.py")

    async def append_audit_record(session: PeerSession, outcome: str) -> None:
        await audit.append(
            action=method,
            actor=f"node:{session.node_id}",
            target=method,
            outcome=outcome,
            source=session.stream.peer_address,
        )

    async def authorize_and_handle_request(session: PeerSession, body: bytes) -> bytes:
        # Evaluated per request, since the rule may have changed since registration.
        decision = decide(Principal("certificate", session.node_id, Role.NODE), method)
        if not decision.allowed:
            DENIED.inc()
            error = PeerForbiddenError(f"permission denied for {method}", why=decision.why)
            actor = f"node:{session.node_id}"
            await _audit_denied_request(
                audit, method, actor, method, session.stream.peer_address, error
            )
            raise error
        if not rule.changes:
            return await handler(session, body)
        await append_audit_record(session, "started")
        outcome = "failure"
        try:
            response = await handler(session, body)
            outcome = "success"
            return response
        finally:
            with trio.CancelScope(
                shield=True, deadline=trio.current_time() + AUDIT_TIMEOUT_SECONDS
            ):
                try:
                    await append_audit_record(session, outcome)
                except NovaCronError as exc:
                    logger.error("cannot audit the outcome of a peer request: %s", exc)

    return authorize_and_handle_request


async def record_rejection(audit: AuditLog, address: str, error: NovaCronError) -> None:
    """Record a handshake that failed with *error*, if the caller's identity was the reason."""
    if isinstance(error, SecurityError) or (
        isinstance(error, TlsError) and error.reason in _CERTIFICATE_FAILURES
    ):
        await _audit_denied_request(audit, "peer.session", "anonymous", "session", address, error)


async def _audit_denied_request(
    audit: AuditLog, action: str, actor: str, target: str, source: str, error: NovaCronError
) -> None:
    try:
        details = {"reason": error.code, "why": error.why}
        await audit.append_denied(action, actor, target, source, details)
    except NovaCronError as exc:
        # It is denied either way.
        logger.error("cannot audit a denied peer request: %s", exc)
