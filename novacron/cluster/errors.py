"""Errors of joining a cluster and of trust between nodes."""

from __future__ import annotations

from typing import ClassVar

from novacron.errors import (
    ConfigError,
    ConflictError,
    DeniedError,
    InvalidError,
    NetworkError,
    RemoteProtocolError,
    SecurityError,
    TransientError,
    UnavailableError,
)


class AuthorityUnreachableError(NetworkError, TransientError):
    """The node with the CA key is unreachable."""

    code: ClassVar[str] = "trust.unreachable"


class WrongEndpointError(NetworkError, InvalidError):
    """The service at the address is not the REST API of a CA node."""

    code: ClassVar[str] = "trust.wrong_address"


class WrongAuthorityError(SecurityError, DeniedError):
    """The server's CA does not match the join token. Nothing was sent."""

    code: ClassVar[str] = "trust.wrong_authority"


class JoinRefusedError(SecurityError, DeniedError):
    """The CA node rejected the join request."""

    code: ClassVar[str] = "trust.refused"


class JoinResponseError(SecurityError, RemoteProtocolError):
    """The CA node sent an invalid response to the join request."""

    code: ClassVar[str] = "trust.answer"


class NodeInitializedError(SecurityError, ConflictError):
    """The command would discard the node's existing id, CA or cluster membership."""

    code: ClassVar[str] = "trust.lived"


class HostSettingsError(ConfigError, ConflictError):
    """The host or its configuration conflicts with the settings that a cluster needs."""

    code: ClassVar[str] = "config.cluster_settings"


class TrustMessageError(SecurityError, RemoteProtocolError):
    """A peer sent an invalid trust message."""

    code: ClassVar[str] = "trust.message"


class RenewalError(SecurityError, UnavailableError):
    """No peer renewed the node certificate."""

    code: ClassVar[str] = "trust.renewal"
