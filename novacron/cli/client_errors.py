"""Errors of the command line's API calls."""

from novacron.errors import (
    ApiError,
    DeniedError,
    InvalidError,
    NotFoundError,
    RemoteProtocolError,
    TransientError,
    UnavailableError,
)


class NodeNotRunningError(ApiError, UnavailableError):
    """No node runs on this data directory."""

    code = "cli.not_running"


class NodeUnreachableError(ApiError, TransientError):
    """The node does not respond."""

    code = "cli.unreachable"


class NodeBusyError(NodeUnreachableError):
    """The node itself returned 429 or 503."""

    node_code = ""
    """The code of the node's own error."""


class GatewayError(NodeUnreachableError):
    """A reverse proxy returned 502, 503 or 504."""


class OutcomeUnknownError(ApiError, UnavailableError):
    """A write request got no response. Not a NodeUnreachableError, so it is never retried."""

    code = "cli.outcome_unknown"


class NodeDeniedError(ApiError, DeniedError):
    """The node denied access."""

    code = "cli.denied"


class LoginInvalidError(NodeDeniedError):
    """The node knows logins, and says that this one has ended."""


class NodeResponseError(ApiError, RemoteProtocolError):
    """The node sent an invalid response."""

    code = "cli.answer"


class NodeRefusedError(ApiError, InvalidError):
    """The node rejected the request."""

    code = "cli.refused"

    node_code = ""
    """The code of the node's own error."""


class ResourceMissingError(ApiError, NotFoundError):
    code = "cli.not_found"
    missing = "unknown"


class CannotPlanError(ApiError, UnavailableError):
    """A dry run has no plan, because the node has none for that change."""

    code = "cli.cannot_plan"


class ProxyRefusedError(ApiError, DeniedError):
    """The context's proxy is invalid or denied access."""

    code = "cli.proxy"
