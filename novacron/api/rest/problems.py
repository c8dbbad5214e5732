"""Maps errors to HTTP statuses and problem documents (RFC 9457)."""

from __future__ import annotations

from http import HTTPStatus
from typing import Any

from novacron.api.errors import (
    BodyTooLargeError,
    InvalidRequestError,
    MethodError,
    SlowBodyError,
    StreamInvalidError,
    UnauthenticatedError,
    UpgradeRequiredError,
)
from novacron.errors import (
    ConflictError,
    DeniedError,
    InvalidError,
    LimitError,
    LocalProtocolError,
    NotFoundError,
    NovaCronError,
    RateLimitedError,
    RemoteProtocolError,
    StaleETagError,
    TransientError,
    UnansweredError,
    UnavailableError,
    missing_of,
)
from novacron.http.asgi import Send, respond_problem
from novacron.record import Record

STATUS: tuple[tuple[type[NovaCronError], int], ...] = (
    (UnauthenticatedError, 401),
    (BodyTooLargeError, 413),
    (MethodError, 405),
    (SlowBodyError, 408),
    (UpgradeRequiredError, 426),
    (StaleETagError, 412),
    (DeniedError, 403),
    (NotFoundError, 404),
    (ConflictError, 409),
    # After the three above, which are more specific if an error is also InvalidError.
    (InvalidError, 422),
    (LimitError, 429),
    (UnansweredError, 503),
    (TransientError, 503),
    (UnavailableError, 503),
    (RemoteProtocolError, 502),
    (LocalProtocolError, 500),
)
"""The first matching class wins. The first six have a more specific HTTP status than their
category; an error that matches none is an internal error (500)."""

RETRY_AFTER_SECONDS = 1  # Sent with 503. Short, since transient failures are restarts and locks.


class Problem(Record):
    status: int
    title: str
    detail: str
    members: dict[str, Any]
    headers: list[tuple[bytes, bytes]]

    async def send_http_response(self, send: Send, request_id: str) -> None:
        """Send this error to the client as an RFC 9457 problem document."""
        await respond_problem(
            send,
            self.status,
            self.title,
            self.detail,
            headers=self.headers,
            instance=request_id,
            **self.members,
        )


def http_status_of(error: NovaCronError) -> int:
    return next((status for kind, status in STATUS if isinstance(error, kind)), 500)


def problem_of(error: NovaCronError) -> Problem:
    """Return the HTTP problem document for *error*, which must not map to 500."""
    status = http_status_of(error)
    # The database and cluster state signal this by error code, which survives forwarding.
    in_doubt = isinstance(error, UnansweredError) or error.code.endswith(".outcome_unknown")
    headers: list[tuple[bytes, bytes]] = []
    if isinstance(error, UnauthenticatedError):
        headers.append((b"www-authenticate", b'Bearer realm="novacron"'))
    elif isinstance(error, RateLimitedError):
        # Rounded up: a client that retries early is refused again.
        headers.append((b"retry-after", b"%d" % max(1, -int(-error.retry_after // 1))))
    elif isinstance(error, MethodError):
        headers.append((b"allow", error.allowed.encode()))
    elif isinstance(error, UpgradeRequiredError):
        headers.append((b"upgrade", b"websocket"))
    elif isinstance(error, StreamInvalidError):
        headers.append((b"sec-websocket-version", b"13"))  # RFC 6455, 4.4
    elif status == 503 and not in_doubt:
        headers.append((b"retry-after", b"%d" % RETRY_AFTER_SECONDS))
    members: dict[str, Any] = {
        "code": error.code,
        "remedy": error.remedy or None,
        "key": error.key or None,
        **missing_of(error),
    }
    if error.node:
        members["node"] = error.node
    if error.elsewhere:
        members["elsewhere"] = error.elsewhere
    if in_doubt:
        members["outcome"] = "unknown"
    if isinstance(error, InvalidRequestError):
        members["errors"] = [
            {"where": where, "message": message} for where, message in error.errors
        ]
    return Problem(
        status,
        HTTPStatus(status).phrase,
        f"{error.what}: {error.why}" if error.why else error.what,
        members,
        headers,
    )


def incident_problem(request_id: str) -> Problem:
    """Return the problem document for an internal error, which reveals only the incident id."""
    return Problem(
        500,
        "Internal Server Error",
        f"an unexpected error; see incident {request_id} in the node's log",
        {"code": "api.incident", "incident": request_id},
        [],
    )
