"""Writes the changes and the denials that pass the gate to the audit log."""

from __future__ import annotations

import logging

import trio

from novacron.api.operations.operation import Services, audit_action
from novacron.api.rest.call import (
    ApiCall,
    audit_actor,
    audit_relay_and_refusal,
    audit_subject,
    audit_target,
    audit_user,
)
from novacron.errors import NovaCronError
from novacron.http.asgi import AsgiApp, Receive
from novacron.pacing.timeouts import hang_timeout
from novacron.security.access.token_policy import MEMBER_PREFIX
from novacron.tasks.requesters import acting_for

log = logging.getLogger("novacron.api")

# For recording a change's outcome, even past its deadline or shutdown.
AUDIT_TIMEOUT_SECONDS = hang_timeout(2.0)


class CallAudit:
    def __init__(self, services: Services) -> None:
        self._services = services
        self._security = services.security

    async def run_change(self, call: ApiCall, action: str, app: AsgiApp, receive: Receive) -> None:
        """Run an API call that makes changes, auditing its start and then its outcome."""
        # Audit first, so no change goes unrecorded; with audit_on_failure: stop, a failure here
        # prevents the change.
        await self._record(call, action, "started")
        outcome = "failure"
        try:
            with acting_for(audit_actor(call), audit_user(call) | self._token_name(call)):
                await app(call.scope, receive, call.send)
            if call.status is not None and call.status < 400:
                outcome = "success"
            elif call.status == 403:
                outcome = "denied"
        finally:
            with trio.CancelScope(
                shield=True, deadline=trio.current_time() + AUDIT_TIMEOUT_SECONDS
            ):
                try:
                    await self._record(call, action, outcome)
                except NovaCronError as exc:
                    # The change has been made and its start audited, so do not report a failure.
                    log.error("cannot write the outcome of a call to the audit log: %s", exc)

    async def record_denial(self, call: ApiCall, action: str, reason: str, why: str) -> None:
        try:
            await self._security.audit.append_denied(
                audit_action(action, dry_run=call.dry_run),
                audit_actor(call),
                audit_target(call),
                call.source,
                {
                    "request": call.id,
                    "method": call.method[:16],
                    "reason": reason,
                    "why": why,
                    **audit_relay_and_refusal(call),
                    **self._token_name(call),
                },
            )
        except NovaCronError as exc:
            # The call is denied regardless.
            log.error("cannot write a denied call to the audit log: %s", exc)

    async def _record(self, call: ApiCall, action: str, outcome: str) -> None:
        await self._security.audit.append(
            action=audit_action(action, dry_run=call.dry_run),
            actor=audit_actor(call),
            target=audit_target(call),
            outcome=outcome,
            source=call.source,
            details={
                "request": call.id,
                "method": call.method[:16],
                "status": call.status,
                **audit_user(call),
                **audit_subject(call),
                **audit_relay_and_refusal(call),
                **self._token_name(call),
                **({"dry_run": True} if call.dry_run else {}),
            },
        )

    def _token_name(self, call: ApiCall) -> dict[str, str]:
        """Return for the audit log what cannot be looked up later, or on other nodes."""
        if call.principal and call.credential.startswith(MEMBER_PREFIX):
            own = self._services.use_logins().tokens.find(call.principal.name)
            return {"token_name": own.name, "token_owner": own.owner} if own else {}
        token = self._security.tokens.find_by_id(call.principal.name) if call.principal else None
        return {"token_name": token.name} if token else {}
