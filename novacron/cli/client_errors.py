"""What a command's call to a node fails with."""

from __future__ import annotations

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
    """The node does not answer."""

    code = "cli.unreachable"


class NodeBusyError(NodeUnreachableError):
    """The node itself answers 429 or 503."""


class GatewayError(NodeUnreachableError):
    """A reverse proxy answers 502, 503 or 504 in the node's place."""


class OutcomeUnknownError(ApiError, UnavailableError):
    """A change was sent and not answered. No NodeUnreachableError, so that nothing sends it again."""

    code = "cli.outcome_unknown"


class NodeDeniedError(ApiError, DeniedError):
    """The node does not let this caller in."""

    code = "cli.denied"


class NodeAnswerError(ApiError, RemoteProtocolError):
    """The node answers what this command does not understand."""

    code = "cli.answer"


class NodeRefusedError(ApiError, InvalidError):
    """The node answered with an error."""

    code = "cli.refused"


class NodeLacksError(ApiError, NotFoundError):
    """The node has no such resource."""

    code = "cli.not_found"


class ProxyRefusedError(ApiError, DeniedError):
    """The context's proxy is invalid, or does not let this caller through."""

    code = "cli.proxy"
