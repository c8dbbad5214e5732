"""Checks each request of a peer against the rules of the role ``node``, and records it in the audit log."""

from __future__ import annotations

import logging
from typing import Final

import trio

from novacron.errors import NovaCronError, SecurityError
from novacron.network.errors import PeerForbiddenError, TlsError
from novacron.network.session import PeerSession, RequestHandler
from novacron.observe import Counter
from novacron.security import AuditLog, Principal, Role
from novacron.security.access.policy import RULES, decide

logger = logging.getLogger("novacron.network")

OUTCOME_TIMEOUT: Final = 2.0
"""Seconds to record how a change ended, also when the session has ended meanwhile."""

_STRANGERS: Final = frozenset({"untrusted", "expired", "no_certificate"})
"""Failures of TLS that are about the caller's certificate."""

DENIED = Counter("novacron_peer_requests_denied_total", "Requests of peers that were denied.")


def guarded(method: str, handler: RequestHandler, audit: AuditLog) -> RequestHandler:
    """*handler*, asked only where the rule of *method* allows it to a node; a change is in the audit
    log before it is made, and how it ended after.

    Raises:
      ValueError: there is no such rule: nobody could ask for it.
    """
    rule = RULES.get(method)
    if rule is None:
        raise ValueError(
            f"no rule says who may do {method}; see novacron/security/access/policy.py"
        )

    async def record(session: PeerSession, outcome: str) -> None:
        await audit.append(
            action=method,
            actor=f"node:{session.node_id}",
            target=method,
            outcome=outcome,
            source=session.stream.peer_address,
        )

    async def answer(session: PeerSession, body: bytes) -> bytes:
        # Read anew: a rule may be another one than at registration.
        decision = decide(Principal("certificate", session.node_id, Role.NODE), method)
        if not decision.allowed:
            DENIED.inc()
            error = PeerForbiddenError(f"{method} is denied", why=decision.why)
            actor = f"node:{session.node_id}"
            await _record_denial(audit, method, actor, method, session.stream.peer_address, error)
            raise error
        if not rule.changes:
            return await handler(session, body)
        await record(session, "started")
        outcome = "failure"
        try:
            answered = await handler(session, body)
            outcome = "success"
            return answered
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + OUTCOME_TIMEOUT):
                try:
                    await record(session, outcome)
                except NovaCronError as exc:
                    logger.error("the outcome of a peer's request is not in the audit log: %s", exc)

    return answer


async def record_rejection(audit: AuditLog, address: str, error: NovaCronError) -> None:
    """Record a handshake that failed with *error*, if the caller's identity was the reason."""
    if isinstance(error, SecurityError) or (
        isinstance(error, TlsError) and error.reason in _STRANGERS
    ):
        await _record_denial(audit, "peer.session", "anonymous", "session", address, error)


async def _record_denial(
    audit: AuditLog, action: str, actor: str, target: str, source: str, error: NovaCronError
) -> None:
    try:
        details = {"reason": error.code, "why": error.why}
        await audit.append_denied(action, actor, target, source, details)
    except NovaCronError as exc:
        # It is denied either way.
        logger.error("a denied request of a peer is not in the audit log: %s", exc)
