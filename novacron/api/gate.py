"""The gate for all calls: authentication, rate limit, role check, size limit, deadline, audit.

The steps run in order of increasing cost: the body is read only after the caller is authenticated,
rate-limited and authorised for the route.
"""

from __future__ import annotations

import json
import logging
from functools import cached_property, partial
from typing import TYPE_CHECKING

import trio

from novacron import observe
from novacron.api.authentication import Authenticator
from novacron.api.call_audit import CallAudit
from novacron.api.errors import (
    BodyTooLargeError,
    ClearTextError,
    DeadlineError,
    ForbiddenError,
    KeyUnsupportedError,
    RouteNotFoundError,
    SlowBodyError,
    UnauthenticatedError,
    UpgradeRequiredError,
)
from novacron.api.operations.caller import Caller, refusal_error
from novacron.api.operations.conditional import check_if_none_match, read_if_match
from novacron.api.operations.operation import (
    Services,
    add_node_prefix,
    split_node_prefix,
)
from novacron.api.rest.call import (
    PREFIX,
    SESSION_PATH,
    ApiCall,
    Disconnected,
    current_project,
    is_from_other_site,
    is_unchecked_browser_post,
    linger_on_close,
    replay_body,
)
from novacron.api.rest.problems import http_status_of, incident_problem, problem_of
from novacron.api.rest.router import Router
from novacron.api.web.files import serve_file
from novacron.component import JsonObject
from novacron.errors import NovaCronError, RateLimitedError
from novacron.http.asgi import (
    AsgiApp,
    Message,
    Receive,
    Scope,
    Send,
    cross_site_origin,
    find_header,
    is_confidential,
    is_encrypted,
    wants_websocket,
)
from novacron.log import spans
from novacron.pacing.rates import Buckets, address_key
from novacron.security import Principal, Role
from novacron.security.access.policy import CONFIDENTIAL_ACTIONS, RULES, decide

if TYPE_CHECKING:
    from novacron.api.websocket.streams import Streams

log = logging.getLogger("novacron.api")


DENIAL_COST_TOKENS = 10.0
"""Charged to the address of a denied call, so guessing is ten times slower than valid use."""

FOREIGN_SITE_REMEDY = "use a page served by this node; a reverse proxy must pass the Host header with its port, or send X-Forwarded-Host from an address in api.trusted_proxies"
JSON_TYPE_REMEDY = "send the header Content-Type: application/json"

ANONYMOUS = Principal("anonymous", "", Role.ANONYMOUS)

_denied = observe.Counter("novacron_api_denied_total", "Denied API calls, by reason.", ("reason",))
_incidents = observe.Counter(
    "novacron_api_incidents_total", "API calls that failed with an unexpected error."
)


class ApiGate:
    """The API as an ASGI application. *request_timeout* (seconds) includes body and response."""

    def __init__(
        self,
        router: Router,
        services: Services,
        buckets: Buckets,
        *,
        max_request_bytes: int,
        request_timeout: float,
    ) -> None:
        self.router = router
        self._services = services
        self._authenticator = Authenticator(router, services)
        self._audit = CallAudit(services)
        self._buckets = buckets
        self._public_paths = {
            PREFIX + one.path
            for one in router.operations
            if RULES[one.action].role is Role.ANONYMOUS
        }
        self.max_request_bytes = max_request_bytes
        self.request_timeout = request_timeout

    @cached_property
    def streams(self) -> Streams:
        """The handlers of WebSocket streams, uploads and downloads."""
        from novacron.api.websocket.streams import Streams

        return Streams(self._services)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        call = ApiCall(scope, send)
        with call.span or spans.UNTRACED:
            await self._serve_call_with_timeout(call, receive)
            call.annotate_trace_span()

    async def _serve_call_with_timeout(self, call: ApiCall, receive: Receive) -> None:
        try:
            with trio.move_on_after(self.request_timeout) as deadline:
                # Long-running calls extend the deadline.
                call.scope["state"]["deadline"] = deadline
                if not await self._serve_public(call):
                    await self._authorize_and_dispatch(call, receive)
            if deadline.cancelled_caught:
                raise self._request_timeout_error(call)
        except Disconnected:
            return
        except NovaCronError as exc:
            await self._send_error_response(call, exc, receive)
        except Exception as exc:
            await self._report_internal_error(call, exc)

    async def _serve_public(self, call: ApiCall) -> bool:
        """Serve the web page, manual and session status, which are public; return if it did."""
        path = call.scope["path"]
        if call.method == "GET" and path == SESSION_PATH:
            await self._authenticator.browser_sessions.send_status(call.scope, call.send)
        elif call.method == "GET" and (path == "/" or path.startswith("/web/")):
            await serve_file(call.scope, call.send, self.router.operations)
        elif call.method == "GET" and (path == "/manual" or path.startswith("/manual/")):
            from novacron.api.web.manual_pages import serve_manual

            await serve_manual(call.scope, call.send)
        return call.status is not None

    async def _authorize_and_dispatch(self, call: ApiCall, receive: Receive) -> None:
        try:
            public = call.scope["path"] in self._public_paths or call.scope["state"].get("public")
            call.principal = ANONYMOUS if public else await self._authenticator.authenticate(call)
        except UnauthenticatedError as exc:
            if call.by_cookie:
                self._authenticator.browser_sessions.end_session(call.scope)
            # Audit before rate limiting: the attempt was made either way, and the audit log has its
            # own limit for repeated denials.
            await self._audit.record_denial(call, "api.call", exc.code, exc.why)
            self._apply_rate_limit(call)
            _denied.inc("unauthenticated")
            raise
        except RateLimitedError as exc:
            # This address has caused too many lookups of unknown tokens.
            await self._audit.record_denial(call, "api.call", exc.code, exc.why)
            _denied.inc("rate")
            raise
        self._apply_rate_limit(call)
        if named := find_header(call.scope["headers"], b"novacron-node"):
            # Normalise to the path form, also for the audit log.
            call.scope["path"] = add_node_prefix(
                PREFIX, call.scope["path"], named.decode("latin-1")
            )
        node, path = split_node_prefix(PREFIX, call.scope["path"])
        call.scope["state"]["node"] = node
        stream = self._route_stream(call, path)
        # A gRPC call supplies its own routing function.
        route = call.scope["state"].pop("route", self._route_rest_call)
        template, action, app = stream or route(call, path)
        if call.person is not None:
            call.principal = call.person.principal_for(action)
        decision = decide(call.principal, action, open_to_members=call.open_to_members)
        call.route = template
        why, remedy = decision.why, ""
        if decision.allowed:
            why = ""
            if (stream or call.by_cookie) and (
                site := self._find_cross_site_origin(call, bool(stream))
            ):
                # Browsers let any page open a WebSocket with the user's cookies, and SameSite
                # treats another port of this host as the same site.
                why, remedy = f"cross-site request from {site}", FOREIGN_SITE_REMEDY
            elif public and is_unchecked_browser_post(call.scope):
                # Any page could use up the budget for failed logins at its visitor's address.
                why, remedy = "a browser sent it without the type JSON", JSON_TYPE_REMEDY
        if why:
            _denied.inc("forbidden")
            error = refusal_error(call.principal, decision, call.name)
            if decision.allowed:
                error = ForbiddenError(error.what, why=why, remedy=remedy)
            await self._audit.record_denial(call, action, error.code, why)
            raise error
        if action in CONFIDENTIAL_ACTIONS and not is_confidential(call.scope):
            raise ClearTextError(
                "refusing a password or a login over an unencrypted connection",
                remedy="connect with https://, and change a password that was sent; a reverse proxy on another host must use TLS to the node too",
                key="api.tls",
            )
        if call.method == "PUT" and stream:
            receive = self._stream_body(call, receive)
        else:
            body = await self._read_body(call, receive)
            receive = replay_body(body, receive)
            if call.operation is not None and call.operation.dry_run == "on request":
                call.dry_run = call.operation.is_dry_run(_parse_json_fields(body))
        if RULES[action].changes:
            call.principal = call.principal._replace(address=call.source)
            if (key := find_header(call.scope["headers"], b"idempotency-key")) is not None:
                if stream or call.scope["state"].get("lasts"):
                    raise KeyUnsupportedError.of(call.name)
                call.scope["state"]["idempotency_key"] = key
        if project := current_project(call.scope, is_stream=bool(stream)):
            call.principal = call.principal._replace(project=project)
        via = call.scope["state"].get("via", "")  # The node that relays the call to this voter.
        caller = call.caller = Caller(call.principal, private=is_encrypted(call.scope), via=via)
        caller.person, caller.credential, caller.source = call.person, call.credential, call.source
        call.scope["state"]["caller"] = caller
        if find_header(call.scope["headers"], b"if-match") is not None:
            operation = next((one for one in self.router.operations if one.name == call.name), None)
            caller.if_match = read_if_match(operation, call.scope["headers"])
        # Browsers and caches send it with reads, which may ignore it.
        has_none_match = find_header(call.scope["headers"], b"if-none-match") is not None
        if has_none_match and RULES[action].changes:
            check_if_none_match(call.name, call.scope["headers"])
            caller.if_none_match = True
        if stream or call.scope["state"].get("lasts"):
            # Only for streams: this creates a reference cycle that needs the garbage collector.
            call.scope["state"]["authenticate"] = (
                partial(
                    self._services.use_logins().checks.recheck,
                    call.person,
                    lambda: caller.principal,
                    action,
                )
                if call.person
                else partial(self._authenticator.recheck_token, call, action)
            )
        # A stranger must not fill the audit log: only denials are limited. Handlers record logins.
        if RULES[action].changes and not public:
            await self._audit.run_change(call, action, app, receive)
        else:
            await app(call.scope, receive, call.send)
            if call.status == 403 or caller.refusal:
                await self._audit.record_denial(call, action, ForbiddenError.code, "")
        if call.status == 403:
            # The handler denied access to a specific resource.
            _denied.inc("resource")

    def _find_cross_site_origin(self, call: ApiCall, is_stream: bool) -> str:
        """Return the foreign origin of a cross-site browser request, or "" if it is same-site."""
        scope = call.scope
        login_origin = (
            self._authenticator.browser_sessions.origin(scope, call.person)
            if call.by_cookie
            else ""
        )
        is_download = is_stream and call.method == "GET" and not wants_websocket(scope["headers"])
        return cross_site_origin(scope, login_origin, is_download=is_download)

    def _apply_rate_limit(self, call: ApiCall) -> None:
        """Charge the caller's token bucket, or raise RateLimitedError if it is empty."""
        now = trio.current_time()
        if call.principal is None or call.principal is ANONYMOUS:
            key, cost = address_key(call.source), DENIAL_COST_TOKENS
            if is_from_other_site(call.scope):
                # Or any page could keep its visitor's address from logging in.
                key += " cross-site"
        else:
            key, cost = f"{call.principal.kind} {call.principal.name}", 1.0
        wait = self._buckets.take(key, now, cost)
        if wait > 0:
            _denied.inc("rate")
            raise RateLimitedError(
                "too many requests",
                why=f"the rate limit is {self._buckets.rate:g} per second with a burst of {self._buckets.burst}",
                remedy="retry after the time given in the Retry-After header",
                key="api.rate_limit",
                retry_after=wait,
            )

    def _route_stream(self, call: ApiCall, path: str) -> tuple[str, str, AsgiApp] | None:
        """Route a WebSocket, upload or download request; return None for any other request."""
        opens = call.method == "GET" and wants_websocket(call.scope["headers"])
        # Check the suffix first, so other GETs skip the lookup. A HEAD must not start an export.
        downloads = (
            path.endswith(("/export", "/download")) and call.method == "GET" and not call.head
        )
        if not opens and not downloads and call.method != "PUT":
            return None
        found = self.streams.find(PREFIX, path)
        if found is None or not (opens or (found[0].downloads if downloads else found[0].uploads)):
            return None
        row, in_path = found
        call.open_to_members, call.name = row.access.is_open, row.name
        return PREFIX + row.path, row.action, partial(self.streams.serve, row, in_path)

    def _route_rest_call(self, call: ApiCall, path: str) -> tuple[str, str, AsgiApp]:
        if path == SESSION_PATH:
            call.open_to_members = True
            return SESSION_PATH, "access.read", self._authenticator.browser_sessions.handle_request
        try:
            operation, in_path = self.router.find(call.method, path)
        except RouteNotFoundError:
            if self.streams.find(PREFIX, path):
                raise UpgradeRequiredError(
                    f"{path[:200]} requires a WebSocket upgrade",
                    remedy="connect with a WebSocket client",
                ) from None
            raise
        call.operation, call.dry_run = operation, operation.dry_run == "always"
        call.open_to_members, call.name = operation.access.is_open, operation.name
        handler = partial(self.router.handle_request, operation, in_path)
        return PREFIX + operation.path, operation.action, handler

    async def _read_body(self, call: ApiCall, receive: Receive) -> bytes:
        """Read the whole request body, failing as soon as it exceeds the size limit."""
        limit = self.max_request_bytes
        length = find_header(call.scope["headers"], b"content-length")
        # h11 has checked that it is a number.
        if length is not None and int(length) > limit:
            raise self._body_too_large_error()
        received = bytearray()
        call.reading = True
        while True:
            message = await receive()
            if message["type"] == "http.disconnect":
                raise Disconnected
            received += message.get("body", b"")
            if len(received) > limit:
                raise self._body_too_large_error()
            if not message.get("more_body", False):
                call.reading = False
                return bytes(received)

    def _stream_body(self, call: ApiCall, receive: Receive) -> Receive:
        """Return a ``receive`` for a body of any size, with a timeout on each chunk."""
        call.reading = True

        async def receive_chunk_with_timeout() -> Message:
            with trio.move_on_after(self.request_timeout) as late:
                message = await receive()
                call.reading = message["type"] == "http.request" and message.get("more_body", False)
            if late.cancelled_caught:
                raise self._request_timeout_error(call)
            return message

        return receive_chunk_with_timeout

    def _body_too_large_error(self) -> BodyTooLargeError:
        return BodyTooLargeError(
            "the request is too large",
            why=f"the body is limited to {self.max_request_bytes} bytes",
            key="api.max_request_bytes",
        )

    def _request_timeout_error(self, call: ApiCall) -> NovaCronError:
        why = f"the time limit is {self.request_timeout:g} s"
        if call.reading:
            return SlowBodyError("timed out reading the request body", why=why)
        return DeadlineError("the request timed out", why=why, key="api.request_timeout")

    async def _send_error_response(
        self, call: ApiCall, error: NovaCronError, receive: Receive
    ) -> None:
        if http_status_of(error) == 500:
            await self._report_internal_error(call, error)
            return
        if call.status is not None:
            return
        send: Send = call.send
        if isinstance(error, BodyTooLargeError) or call.reading:
            send = linger_on_close(call.send, receive)
        await problem_of(error).send_http_response(send, call.id)

    async def _report_internal_error(self, call: ApiCall, error: Exception) -> None:
        _incidents.inc()
        log.error(
            "incident %s: %s %s failed unexpectedly",
            call.id,
            call.method,
            call.scope["path"],
            exc_info=error,
            extra={"request": call.id},
        )
        if call.status is None:
            await incident_problem(call.id).send_http_response(call.send, call.id)


def _parse_json_fields(body: bytes) -> JsonObject:
    """Return the fields of a JSON body, or {} if it is malformed; validation reports that later."""
    try:
        fields = json.loads(body)
    except (ValueError, RecursionError):
        return {}
    return fields if isinstance(fields, dict) else {}
