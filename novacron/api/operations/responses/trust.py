"""Response records of token, certificate and audit log operations."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.responses.response import Object, Response

Scope = Literal["node", "cluster"]


class TokenView(Response):
    """A token, without its secret."""

    id: str
    name: str = Field(description="The token's purpose.")
    role: str
    resources: list[str] = Field(description="The resources that the token is restricted to.")
    created: str = Field(description="When the token was created; ISO 8601, like all token times.")
    expires: str | None
    state: str = Field(description="The token's state: active, expired or revoked.")
    former_until: str | None = Field(
        description="Until when the secret from before the last rotation is still accepted."
    )
    scope: Scope = Field(description="Where the token is valid: on this node or cluster-wide.")
    created_by: str | None = Field(None, description="Who created the token; cluster tokens only.")


class TokenList(Response):
    """Tokens, oldest first."""

    tokens: list[TokenView]
    cluster_unavailable: str | None = Field(None, description="Why cluster tokens are not listed.")


class CreatedToken(Response):
    """A new token."""

    id: str
    secret: str = Field(description="The bearer secret. It is returned only once.")
    role: str
    resources: list[str]
    scope: Scope


class RevokedToken(Response):
    """A revoked token."""

    id: str
    state: Literal["revoked"]
    scope: Scope


class RotatedToken(Response):
    """The new secret of a token."""

    id: str
    secret: str
    grace: float = Field(description="Seconds for which the old secret is still accepted.")


class Joined(Response):
    """The credentials that a node receives on joining the cluster, in PEM format."""

    node_id: str
    serial: str
    certificate: str = Field(
        description="The node's certificate, followed by the handover certificate if the CA key was recently rotated."
    )
    authority: str = Field(
        description="All trusted CA certificates, followed by the trust list if there is one."
    )
    not_after: str
    left_out: list[str] = Field(description="Names not certified: they belong to another node.")
    node_name: str = Field(description="The name that the token was bound to; empty for none.")
    notes: list[str] = Field(
        description="For the operator: what to do about an earlier node with this host's name or address."
    )
    revocations: str
    authority_node: str = Field(description="Id of the responding node.")
    peer: str = Field(
        description="The responding node's peer address; only the port if it listens on all addresses."
    )
    time: str = Field(description="Current time on the responding node.")


class CreatedJoinToken(Response):
    """A token that lets one host join the cluster."""

    id: str
    token: str = Field(
        description="The secret, for `novacron join`; with addresses, also for `novacron cluster join`."
    )
    authority: str = Field(description="SHA-256 of the CA's public key.")
    expires: str
    node_name: str | None
    any_voter: bool = Field(description="Whether all voters accept the token, or only this node.")


class RevokedCertificates(Response):
    """The result of a certificate revocation."""

    revoked: list[str] = Field(description="Serial numbers of the revoked certificates.")


class RenewedCertificate(Response):
    """The certificate that is in use now."""

    serial: str
    not_after: str


class Anchor(Response):
    """A checkpoint of a node's audit log, for detecting tampering."""

    node_id: str
    seq: int = Field(description="Sequence number of the audit record.")
    hash: str
    recorded: str


class AnchorList(Response):
    """Audit log anchors, newest first."""

    shared: bool = Field(description="Whether the nodes share a database for audit log anchors.")
    append_only: bool | None = Field(
        description="Whether the database prevents nodes from modifying audit log anchors."
    )
    anchors: list[Anchor]


class AuditPage(Response):
    """Records of the audit log, newest first."""

    records: list[Object] = Field(description="Audit records; see `docs/guide/audit.md`.")
    next: int | None = Field(
        description="Pass this as `before` to get the next page; null if there are no older records."
    )
    damaged: int = Field(description="Number of lines skipped because their hash is invalid.")
    next_time: float | None = Field(
        description="The time of the record with which `next` continues, in seconds since the epoch."
    )
