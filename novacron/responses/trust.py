"""Responses of token, certificate and audit log operations."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.fields import Object
from novacron.responses.missing_nodes import MissingNodes

Scope = Literal["node", "cluster"]


class TokenMetadata(TypedDict):
    id: str
    name: Annotated[str, "The token's purpose."]
    role: str
    resources: Annotated[list[str], "The resources that the token is restricted to."]
    created: Annotated[str, "When the token was created; ISO 8601, like all token times."]
    expires: str | None
    state: Annotated[str, "The token's state: active, expired or revoked."]
    former_until: str | None
    """Until when the secret from before the last rotation is still accepted."""


class TokenOrigin(TypedDict):
    scope: Annotated[Scope, "Where the token is valid: on this node or cluster-wide."]
    created_by: NotRequired[str | None]
    """Who created the token: user:NAME, token:ID or cli:LOGIN; null if that was not recorded."""


class TokenView(TokenMetadata, TokenOrigin):
    """A token, without its secret."""

    owner: NotRequired[Annotated[str | None, "The user whose role a member's token depends on."]]
    node: NotRequired[Annotated[str | None, "The node of a node token, in a list of all nodes."]]


class TokenList(TypedDict):
    """Tokens, oldest first."""

    tokens: list[TokenView]
    cluster_unavailable: NotRequired[Annotated[str | None, "Why cluster tokens are not listed."]]
    max_ttl: NotRequired[float | None]
    """In a list of one's own tokens, their longest lifetime in seconds; null for no limit."""


class UserTokens(TypedDict):
    """The tokens that a user has created, or that one of those has, oldest first."""

    tokens: Annotated[list[TokenView], "Those that were valid before the call."]
    missing_nodes: MissingNodes
    problems: Annotated[
        list[str], "Why cluster tokens could not be listed, or a token not revoked."
    ]


class CreatedToken(TypedDict):
    """A new token."""

    id: str
    secret: Annotated[str, "The bearer secret. It is returned only once."]
    role: str
    resources: list[str]
    scope: Scope
    expires: NotRequired[Annotated[str | None, "When a member's token expires; null for never."]]


class RevokedToken(TypedDict):
    """A revoked token."""

    id: str
    state: Literal["revoked"]
    scope: Scope


class RotatedToken(TypedDict):
    """The new secret of a token."""

    id: str
    secret: str
    grace: Annotated[float, "Seconds for which the old secret is still accepted."]


class Joined(TypedDict):
    """The credentials that a node receives on joining the cluster, in PEM format."""

    node_id: str
    serial: str
    certificate: str
    """The node's certificate, followed by the handover certificate if the CA key was recently rotated."""
    authority: str
    """All trusted CA certificates, followed by the trust list if there is one."""
    not_after: str
    left_out: Annotated[list[str], "Names not certified: they belong to another node."]
    node_name: Annotated[str, "The name that the token was bound to; empty for none."]
    notes: list[str]
    """For the operator: what to do about an earlier node with this host's name or address."""
    revocations: str
    authority_node: Annotated[str, "Id of the responding node."]
    peer: str
    """The responding node's peer address; only the port if it listens on all addresses."""
    time: Annotated[str, "Current time on the responding node."]


class CreatedJoinToken(TypedDict):
    """A token that lets one host join the cluster."""

    id: str
    token: str
    """The secret, for `novacron join`; with addresses, also for `novacron cluster join`."""
    authority: Annotated[str, "SHA-256 of the CA's public key."]
    expires: str
    node_name: str | None
    any_voter: Annotated[bool, "Whether all voters accept the token, or only this node."]


class RevokedCertificates(TypedDict):
    """The result of a certificate revocation."""

    revoked: Annotated[list[str], "Serial numbers of the revoked certificates."]


class RenewedCertificate(TypedDict):
    """The certificate that is in use now."""

    serial: str
    not_after: str


class Anchor(TypedDict):
    """A checkpoint of a node's audit log, for detecting tampering."""

    node_id: str
    seq: Annotated[int, "Sequence number of the audit record."]
    hash: str
    recorded: str


class AnchorList(TypedDict):
    """Audit log anchors, newest first."""

    shared: Annotated[bool, "Whether the nodes share a database for audit log anchors."]
    append_only: bool | None
    """Whether the database prevents nodes from modifying audit log anchors."""
    anchors: list[Anchor]


class AuditPage(TypedDict):
    """Records of the audit log, newest first."""

    records: Annotated[list[Object], "Audit records; see `docs/reference/audit.md`."]
    next: int | None
    """Pass this as `before` to get the next page; null if there are no older records."""
    damaged: Annotated[int, "Number of lines skipped because their hash is invalid."]
    next_time: float | None
    """The time of the record with which `next` continues, in seconds since the epoch."""
