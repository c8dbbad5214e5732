"""Errors to HTTP answers: the one table, and the problem documents (RFC 9457) made from it."""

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
    TransientError,
    UnansweredError,
    UnavailableError,
)
from novacron.http.asgi import Send, respond_problem
from novacron.record import Record

STATUS: tuple[tuple[type[NovaCronError], int], ...] = (
    (UnauthenticatedError, 401),
    (BodyTooLargeError, 413),
    (MethodError, 405),
    (SlowBodyError, 408),
    (UpgradeRequiredError, 426),
    (DeniedError, 403),
    (NotFoundError, 404),
    (ConflictError, 409),
    # After those three: where an error is invalid input as well, they say more.
    (InvalidError, 422),
    (LimitError, 429),
    (UnansweredError, 503),
    (TransientError, 503),
    (UnavailableError, 503),
    (RemoteProtocolError, 502),
    (LocalProtocolError, 500),
)
"""The first class that fits decides. The first five are what HTTP has finer words for than the
axis "what the caller can do", whose classes follow; an error on none of them is ours: 500."""

RETRY_AFTER = 1
"""Seconds a client is told to wait after 503: transient failures here are restarts and locks."""


class Problem(Record):
    status: int
    title: str
    detail: str
    members: dict[str, Any]
    headers: list[tuple[bytes, bytes]]

    async def respond(self, send: Send, request_id: str) -> None:
        await respond_problem(
            send,
            self.status,
            self.title,
            self.detail,
            headers=self.headers,
            instance=request_id,
            **self.members,
        )


def status_of(error: NovaCronError) -> int:
    return next((status for kind, status in STATUS if isinstance(error, kind)), 500)


def problem_of(error: NovaCronError) -> Problem:
    """The answer to a call that failed with *error*; not for one that maps to 500."""
    status = status_of(error)
    # The database and the cluster's state say it by the code, which also survives forwarding.
    in_doubt = isinstance(error, UnansweredError) or error.code.endswith(".outcome_unknown")
    headers: list[tuple[bytes, bytes]] = []
    if isinstance(error, UnauthenticatedError):
        headers.append((b"www-authenticate", b'Bearer realm="novacron"'))
    elif isinstance(error, RateLimitedError):
        # Rounded up: a client that comes back early is refused again.
        headers.append((b"retry-after", b"%d" % max(1, -int(-error.retry_after // 1))))
    elif isinstance(error, MethodError):
        headers.append((b"allow", error.allowed.encode()))
    elif isinstance(error, UpgradeRequiredError):
        headers.append((b"upgrade", b"websocket"))
    elif isinstance(error, StreamInvalidError):
        headers.append((b"sec-websocket-version", b"13"))  # RFC 6455, 4.4
    elif status == 503 and not in_doubt:
        headers.append((b"retry-after", b"%d" % RETRY_AFTER))
    members: dict[str, Any] = {
        "code": error.code,
        "remedy": error.remedy or None,
        "key": error.key or None,
    }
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


def incident_of(request_id: str) -> Problem:
    """The answer to a call that ran into a fault of ours: nothing of it but where to look."""
    return Problem(
        500,
        "Internal Server Error",
        f"an unexpected error; the node's log has it as incident {request_id}",
        {"code": "api.incident", "incident": request_id},
        [],
    )
