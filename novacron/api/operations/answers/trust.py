"""Answer records of the operations on tokens, certificates and audit logs."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.answers.answer import Answer, Object

Scope = Literal["node", "cluster"]


class TokenView(Answer):
    """A token, without its secret."""

    id: str
    name: str = Field(description="What it is for.")
    role: str
    resources: list[str] = Field(description="What it is narrowed to.")
    created: str = Field(description="A time in ISO 8601, as the others.")
    expires: str | None
    state: str = Field(description="active, expired or revoked.")
    former_until: str | None = Field(
        description="How long its secret before the last rotation is still accepted."
    )
    scope: Scope = Field(description="Who takes it.")
    created_by: str | None = Field(
        None, description="Who made it; only for a token of the cluster."
    )


class TokenList(Answer):
    """Tokens, oldest first."""

    tokens: list[TokenView]
    cluster_unavailable: str | None = Field(
        None, description="Why those of the cluster are missing."
    )


class CreatedToken(Answer):
    """A new token."""

    id: str
    secret: str = Field(description="What to send; it is nowhere else.")
    role: str
    resources: list[str]
    scope: Scope


class RevokedToken(Answer):
    """A token that is no longer taken."""

    id: str
    state: Literal["revoked"]
    scope: Scope


class RotatedToken(Answer):
    """The new secret of a token."""

    id: str
    secret: str
    grace: float = Field(description="Seconds that the old one is still accepted.")


class Joined(Answer):
    """What a node needs to be one of the cluster. Texts are PEM."""

    node_id: str
    serial: str
    certificate: str = Field(
        description="Behind it the handover, where the authority's key was replaced lately."
    )
    authority: str = Field(
        description="Every authority that is trusted; behind them the list of them, if there is one."
    )
    not_after: str
    left_out: list[str] = Field(description="Names that were asked for and are another node's.")
    node_name: str = Field(description="The name that the token was bound to; empty for none.")
    notes: list[str] = Field(
        description="For the operator: what to do about an earlier node with this host's name or address."
    )
    revocations: str
    authority_node: str = Field(description="Id of the node that answers.")
    peer: str = Field(
        description="Where other nodes reach it; only the port where it listens on every address."
    )
    time: str = Field(description="By its clock.")


class CreatedJoinToken(Answer):
    """A token with which one host joins."""

    id: str
    token: str = Field(
        description="The secret, for `novacron join`; with addresses, also for `novacron cluster join`."
    )
    authority: str = Field(description="SHA-256 of the CA's public key.")
    expires: str
    node_name: str | None
    any_voter: bool = Field(description="Whether all voters accept it; else only this node does.")


class RevokedCertificates(Answer):
    """What a revocation has covered."""

    revoked: list[str] = Field(description="Serials.")


class RenewedCertificate(Answer):
    """The certificate that is in use now."""

    serial: str
    not_after: str


class Anchor(Answer):
    """Where the audit log of a node stood."""

    node_id: str
    seq: int = Field(description="Number of the entry.")
    hash: str
    recorded: str


class AnchorList(Answer):
    """Anchors, newest first."""

    shared: bool = Field(description="Whether nodes share a database that keeps them.")
    append_only: bool | None = Field(
        description="Whether the database keeps nodes from changing them."
    )
    anchors: list[Anchor]


class AuditPage(Answer):
    """Records of the audit log, newest first."""

    records: list[Object] = Field(description="`docs/guide/audit.md` has their members.")
    next: int | None = Field(description="What to give as `before`; null: there are no older ones.")
    damaged: int = Field(description="Lines that were left out because they fail their own hash.")
    next_time: float | None = Field(
        description="The time of the record with which `next` continues, in seconds since the epoch."
    )
