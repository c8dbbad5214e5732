"""Serves calls forwarded by peers. Each is authorised and audited like a direct call."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import trio
from pydantic import ValidationError

from novacron.api.errors import ForbiddenError, StreamInvalidError
from novacron.api.operations.caller import Caller, refusal_error
from novacron.api.operations.operation import audit_action
from novacron.api.operations.plans import run_assuming
from novacron.api.rest.call import PREFIX
from novacron.api.rest.problems import http_status_of
from novacron.api.websocket.remote import ForwardedClientStream, error_to_json
from novacron.component import JsonObject
from novacron.errors import DeniedError, NovaCronError
from novacron.http.websocket import unwrap_group
from novacron.orchestration.nodes.calls import (
    ATTEMPT,
    CALL,
    CALL_ONCE,
    IF_MATCH,
    IF_NONE_MATCH,
    OF_MEMBER,
    STREAM,
    AttemptQuery,
    AttemptReport,
    ForwardedRequest,
    ForwardedResponse,
    KeyedRequest,
)
from novacron.pacing.timeouts import hang_timeout
from novacron.security import Principal, Role
from novacron.security.access.policy import RULES, decide
from novacron.tasks.requesters import Requester, acting_for, requester_of

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations import Operation
    from novacron.api.operations.operation import Response
    from novacron.api.repeats.attempt import Attempt
    from novacron.api.repeats.service import Repeats
    from novacron.api.websocket.streams import StreamOperation, Streams
    from novacron.orchestration.frame.peers import Peers
    from novacron.security import AuditLog

log = logging.getLogger("novacron.api")

MAX_FORWARDED_ROLE: Final = Role.OPERATOR
"""A stolen node certificate must not grant admin rights. The exceptions are ``gathered`` reads,
such as the audit log, and :data:`FORWARDED_ADMIN_ACTIONS`."""
FORWARDED_ADMIN_ACTIONS: Final = frozenset(
    {"site.migrate", "node.address.set", "node.address.remove"}
)
"""Only one node can run these, and a peer gains little: it can switch any VM to a site anyway, and
stop a node. A second address must be one that the node's host already has."""
AUDIT_TIMEOUT_SECONDS: Final = hang_timeout(2.0)  # For recording the outcome of a change.
MAX_PENDING_STREAMS: Final = 64  # Requested but not yet opened; beyond this the oldest is dropped.
_MAX_CALLER_FIELD_CHARS: Final = 200


class ForwardedCalls:
    """Serves those *operations* that are ``orchestrated`` or ``gathered`` to peers."""

    _repeats: Callable[[], Repeats]

    def __init__(
        self, operations: Iterable[Operation], streams: Streams, audit: AuditLog, peers: Peers
    ) -> None:
        self._operations = {one.name: one for one in operations if one.forwardable}
        self._stream_rows = {row.name: row for row in streams.list_stream_operations()}
        self._streams = streams
        self._audit = audit
        self._peers = peers
        self._unopened: list[str] = []
        CALL.serve(peers, self._run_forwarded_operation)
        STREAM.serve(peers, self._open_stream)

    def serve_keyed_calls(self, repeats: Callable[[], Repeats]) -> None:
        """Also serve the calls that have an ``Idempotency-Key``, and questions about them."""

        async def report(node: str, query: AttemptQuery) -> AttemptReport:
            return repeats().inquiry.report(query)

        self._repeats = repeats
        CALL_ONCE.serve(self._peers, self._run_forwarded_operation)
        ATTEMPT.serve(self._peers, report)

    async def _run_forwarded_operation(
        self, node: str, body: ForwardedRequest
    ) -> ForwardedResponse:
        outcome: JsonObject = {}

        async def authorize_and_run_operation(facts: JsonObject) -> JsonObject:
            operation, caller, request = _parse_request(self._operations, node, body)
            caller.if_match = body.if_match or ()
            caller.if_none_match = body.name.startswith(IF_NONE_MATCH)
            if RULES[operation.action].changes:
                caller.facts = facts
            work = partial(self._run_in_callers_projects, operation, caller, request)
            if isinstance(body, KeyedRequest):
                work = partial(self._repeats().perform_forwarded, body.key, operation, caller, work)
            if body.assumed is not None and operation.answer == "Plan":
                work = partial(run_assuming, body.assumed, self._streams.node_id, work, outcome)
            target = _audit_target(operation, request)
            dry_run = operation.is_dry_run(body.request)
            with acting_for(str(caller), body.caller.requester):
                result: JsonObject = await self._run_audited(
                    operation, caller, target, work, dry_run=dry_run
                )
            if caller.etag:
                facts["etag"] = caller.etag
            return result

        response = await _respond(authorize_and_run_operation)
        # Not among the facts until now: the audit log must not get the specs of VMs.
        facts = {**(response.facts or {}), **outcome}
        return response.model_copy(update={"facts": facts}) if outcome else response

    async def _run_in_callers_projects(
        self,
        operation: Operation,
        caller: Caller,
        request: BaseModel,
        attempt: Attempt | None = None,
    ) -> Response:
        if guard := self._streams.guard(operation, caller, request):
            request = await guard.resolve_here(await guard.admit(request))
        names = self._streams.names(operation, caller)
        request = await names.resolve(request)
        if attempt is not None:
            await attempt.before_handler()
        response = await self._streams.handler(operation)(caller, names.for_handler(request))
        self._streams.note_response(caller, operation.action, response)
        return guard.filter(response) if guard else response

    async def _open_stream(self, node: str, body: ForwardedRequest) -> ForwardedResponse:
        """Authorise a forwarded stream and return a single-use service name for opening it."""

        async def register_single_use_stream(facts: JsonObject) -> JsonObject:
            """Authorise a peer's forwarded stream request and register a one-time service for it."""
            row, caller, request = _parse_request(self._stream_rows, node, body)
            await self._require_permission(row, caller, _audit_target(row, request))
            if guard := self._streams.guard(row, caller, request):
                request = await guard.admit(request)
            caller.target, caller.facts = _audit_target(row, request), facts
            request = await self._streams.names(row, caller).resolve(request)
            service = f"operation.{secrets.token_hex(16)}"
            serve = partial(self._serve_forwarded_stream, service, row, caller, request)
            self._peers.serve_streams(service, partial(serve, body.caller.requester))
            self._unopened.append(service)
            while len(self._unopened) > MAX_PENDING_STREAMS:
                self._peers.stop_serving_streams(self._unopened.pop(0))
            return {"service": service}

        return await _respond(register_single_use_stream)

    async def _serve_forwarded_stream(
        self,
        service: str,
        row: StreamOperation,
        caller: Caller,
        request: BaseModel,
        requester: Requester | None,
        stream: trio.abc.HalfCloseableStream,
    ) -> None:
        """Run and audit an authorised stream, such as a console, for a client of another node."""
        self._peers.stop_serving_streams(service)
        if service in self._unopened:
            self._unopened.remove(service)
        remote = ForwardedClientStream(stream)
        work = partial(self._streams.run, row, caller, request, remote)
        problem: JsonObject | None = None
        try:
            with acting_for(str(caller), requester):
                await self._run_audited(row, caller, caller.target, work)
        except Exception as exc:
            problem = _encode_error(unwrap_group(exc))
        await remote.finish(problem)

    async def _run_audited(
        self,
        row: Operation | StreamOperation,
        caller: Caller,
        target: str,
        work: Callable[[], Awaitable[Any]],
        *,
        dry_run: bool = False,
    ) -> Any:
        """Run *work* if *caller* may call *row*. A change is audited before it starts."""
        await self._require_permission(row, caller, target, dry_run=dry_run)
        action = row.action
        if not RULES[action].changes:
            return await work()
        await self._write_audit_record(action, caller, target, "started", dry_run=dry_run)
        outcome = "failure"
        try:
            result = await work()
            outcome = "success"
        except DeniedError:
            outcome = "denied"
            raise
        finally:
            with trio.CancelScope(
                shield=True, deadline=trio.current_time() + AUDIT_TIMEOUT_SECONDS
            ):
                try:
                    await self._write_audit_record(action, caller, target, outcome, dry_run=dry_run)
                except NovaCronError as exc:
                    log.error("cannot write the outcome of a call to the audit log: %s", exc)
        return result

    async def _require_permission(
        self,
        row: Operation | StreamOperation,
        caller: Caller,
        target: str,
        *,
        dry_run: bool = False,
    ) -> None:
        action = row.action
        decision = decide(caller.principal, action, open_to_members=row.access.is_open)
        if decision.allowed:
            return
        details = {"reason": ForbiddenError.code, "why": decision.why, **_origin(caller)}
        try:
            await self._audit.append_denied(
                audit_action(action, dry_run=dry_run), str(caller), target, caller.via, details
            )
        except NovaCronError as exc:
            log.error("cannot write a denied call to the audit log: %s", exc)
        raise refusal_error(caller.principal, decision, row.name)

    async def _write_audit_record(
        self, action: str, caller: Caller, target: str, outcome: str, *, dry_run: bool
    ) -> None:
        await self._audit.append(
            action=audit_action(action, dry_run=dry_run),
            actor=str(caller),
            target=caller.target or target,
            outcome=outcome,
            source=caller.via,
            details={**_origin(caller), **caller.facts, **({"dry_run": True} if dry_run else {})},
        )


def _origin(caller: Caller) -> dict[str, str]:
    """Return the audit details: the forwarding node and, if known, the client's address and person."""
    client = {"client": address} if (address := caller.principal.address) else {}
    return {"via": caller.via, **client, **requester_of(str(caller))}


def _audit_target(row: Operation | StreamOperation, request: BaseModel) -> str:
    """Return the audit target: the path that a direct call would have had."""
    return PREFIX + row.path.format(**request.model_dump())


def _parse_request(
    rows: dict[str, Any], node: str, body: ForwardedRequest
) -> tuple[Any, Caller, Any]:
    """Parse a forwarded request into operation, caller and record, or raise StreamInvalidError."""
    try:
        name = body.name.removeprefix(IF_MATCH).removeprefix(IF_NONE_MATCH)
        row = rows[name.removeprefix(OF_MEMBER)]
        # The node that has the client filters and pages a list.
        record = getattr(row, "handler_record", row.request_record)()
        request = record.model_validate(body.request)
        role = body.caller.role
        keeps_role = getattr(row, "gathered", False) or row.action in FORWARDED_ADMIN_ACTIONS
        if role.allows(MAX_FORWARDED_ROLE) and not keeps_role:
            role = MAX_FORWARDED_ROLE
        principal = Principal(
            body.caller.kind[:_MAX_CALLER_FIELD_CHARS],
            body.caller.name[:_MAX_CALLER_FIELD_CHARS],
            role,
            body.caller.resources,
            body.caller.address[:_MAX_CALLER_FIELD_CHARS],
            project=(body.caller.project or "")[:_MAX_CALLER_FIELD_CHARS],
        )
    except (KeyError, TypeError, ValueError, ValidationError) as exc:
        # Omit the values: they may be secrets.
        raise StreamInvalidError(
            "cannot parse a request forwarded by another node",
            why=f"the nodes may run different releases ({type(exc).__name__})",
            remedy="upgrade the older of the two nodes",
        ) from None
    return row, Caller(principal, via=node), request


async def _respond(handler: Callable[[JsonObject], Awaitable[JsonObject]]) -> ForwardedResponse:
    """Run *handler* and wrap its result or its error in a response, with the facts it has noted."""
    facts: JsonObject = {}
    try:
        return ForwardedResponse(answer=await handler(facts), facts=facts or None)
    except Exception as exc:
        return ForwardedResponse(problem=_encode_error(exc), facts=facts or None)


def _encode_error(error: Exception) -> JsonObject:
    """Encode *error* so that the forwarding node can raise it as its own."""
    if isinstance(error, NovaCronError) and http_status_of(error) != 500:
        return error_to_json(error, http_status_of(error))
    incident = secrets.token_hex(8)
    log.error("incident %s: a forwarded call failed unexpectedly", incident, exc_info=error)
    return {
        "status": 500,
        "code": "api.incident",
        "what": "an unexpected error",
        "why": f"see incident {incident} in the log of the node that hosts the VM",
        "remedy": "",
        "key": "",
    }
