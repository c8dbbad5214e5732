"""Errors that the API returns to callers, by REST, gRPC or WebSocket."""

from __future__ import annotations

from novacron.errors import (
    ApiError,
    ConflictError,
    DeniedError,
    InvalidError,
    LimitError,
    LocalProtocolError,
    NotFoundError,
    TransientError,
    UnansweredError,
    UnavailableError,
)


class NotHereError(ApiError, UnavailableError):
    """This node has no such component."""

    code = "api.not_here"


class NotSharedError(ApiError, ConflictError):
    """It takes the shared state or a shared database, and this node has neither."""

    code = "api.not_shared"


class PolicyError(ApiError, LocalProtocolError):
    """The table of operations and that of roles disagree; the API is not built."""

    code = "api.policy"


class UnauthenticatedError(ApiError, DeniedError):
    """The call says not, or not truly, who makes it."""

    code = "api.unauthenticated"


class ForbiddenError(ApiError, DeniedError):
    """The caller's role is not enough."""

    code = "api.forbidden"


class BodyTooLargeError(ApiError, LimitError):
    """The request's body is above ``api.max_request_bytes``."""

    code = "api.body_too_large"


class DeadlineError(ApiError, UnansweredError):
    """The request took longer than ``api.request_timeout``."""

    code = "api.deadline"


class SlowBodyError(ApiError, TransientError):
    """The request's body did not arrive within ``api.request_timeout``."""

    code = "api.slow_body"


class InvalidRequestError(ApiError, InvalidError):
    """Parameters or a body that the operation does not take."""

    code = "api.invalid"

    def __init__(self, errors: list[tuple[str, str]]) -> None:
        """*errors*: where, and what is wrong there; never the value, which may be a secret."""
        super().__init__(
            "the request is not valid",
            why="; ".join(f"{where}: {message}" for where, message in errors[:LISTED]),
            remedy="see /api/v1/openapi.json for what is accepted",
        )
        self.errors = errors[:LISTED]


LISTED = 20
"""Faults of one body that are listed: more are noise, and a body can hold thousands."""


class RouteNotFoundError(ApiError, NotFoundError):
    """Nothing is served at the path."""

    code = "api.no_route"


class MethodError(ApiError, InvalidError):
    """The path is served, but not with this method."""

    code = "api.method"

    def __init__(self, what: str, *, allowed: str, **fields: str) -> None:
        super().__init__(what, **fields)
        self.allowed = allowed


class ClearTextError(ApiError, InvalidError):
    """A join token came over a connection that anybody can read."""

    code = "api.clear_text"


class UnsupportedEncodingError(ApiError, InvalidError):
    """A gRPC message is compressed by neither gzip nor deflate."""

    code = "api.encoding"


class StreamInvalidError(ApiError, InvalidError):
    """A stream that is not opened, or not used, as it is meant."""

    code = "api.stream"


class UpgradeRequiredError(ApiError, InvalidError):
    """There is a stream at the path, and the call does not open one."""

    code = "api.upgrade"


class FeedFullError(ApiError, TransientError):
    """As many clients follow the events as may."""

    code = "api.feed_full"


class GuestAwayError(ApiError, TransientError):
    """A machine's console, screen or port does not answer."""

    code = "api.guest_away"
