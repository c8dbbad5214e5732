"""Runs the operations that the node itself calls for a task, such as a cluster test.

Each takes the way of a client's call: it is authorised, validated, routed and audited, under the
name of the person who has started the task.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any

import trio

from novacron.api.call_audit import AUDIT_TIMEOUT_SECONDS
from novacron.api.errors import DeadlineError
from novacron.api.gate import ApiGate
from novacron.api.operations.caller import Caller
from novacron.api.operations.operation import audit_action
from novacron.api.rest.call import PREFIX
from novacron.errors import NovaCronError
from novacron.security import AuditLog, Principal
from novacron.security.access.policy import RULES
from novacron.tasks.requesters import requester_of


async def call_operation(
    gate: ApiGate,
    audit: AuditLog,
    principal: Principal,
    name: str,
    fields: Mapping[str, object],
    node: str,
) -> Any:
    """Return the response of the operation *name* on *node*, by default that of its subject."""
    operation = next(one for one in gate.router.operations if one.name == name)
    request = operation.request_record().model_validate(fields)
    caller = Caller(principal)
    caller.authorize(operation.action, ())

    async def record(outcome: str) -> None:
        if RULES[operation.action].changes:
            await audit.append(
                action=audit_action(operation.action, dry_run=operation.is_dry_run(fields)),
                actor=str(caller),
                target=caller.target or PREFIX + operation.path.format_map(fields),
                outcome=outcome,
                source="node",
                details=requester_of(str(caller)) | caller.facts,
            )

    await record("started")
    outcome = "failure"
    try:
        with trio.move_on_after(gate.request_timeout) as deadline:
            state = {"caller": caller, "deadline": deadline}
            response = await gate.router.perform(operation, request, node, state)
            outcome = "success"
            return response
        raise DeadlineError(f"{name} timed out", key="api.request_timeout")
    finally:
        # The start is on record, and the caller must learn what has happened.
        with (
            trio.move_on_after(AUDIT_TIMEOUT_SECONDS, shield=True),
            contextlib.suppress(NovaCronError),
        ):
            await record(outcome)
