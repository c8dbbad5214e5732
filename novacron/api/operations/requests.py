"""Request records of the operations on the node itself.

A field that a route names in its path has the path's name. Annotations are objects, not strings:
Pydantic would compile each.
"""

from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from novacron.dwcp.amst.transfers import options
from novacron.security.access.token_policy import LONGEST_TTL, NAME


class Request(BaseModel):
    """Unknown fields are errors: a misspelt option must not be ignored."""

    # defer_build: most nodes are never asked most of this.
    model_config = ConfigDict(extra="forbid", frozen=True, defer_build=True)


class Nothing(Request):
    """A request without parameters."""


class Health(Request):
    """How well the node is."""

    depth: str = Field("shallow", pattern="^(shallow|deep|full)$", description="How hard to look.")


class OfComponent(Request):
    """One component."""

    name: str = Field(pattern="^[a-z][a-z0-9_]{0,63}$", description="The component's name.")


class OfBoot(Request):
    """One kept boot report."""

    # The store behind it also takes paths and positions: neither matches.
    boot_id: str = Field(
        pattern="^[0-9a-f][0-9a-f-]{3,35}$",
        description="A boot's id, or the first four or more characters of one.",
    )


class OfKey(Request):
    """One configuration key."""

    key: str = Field(pattern="^[^/]{1,200}$", description="A configuration key, dotted: api.port.")


class OfNode(Request):
    """The anchors of a node."""

    node_id: str = Field(
        "",
        pattern="^[0-9a-f-]{0,36}$",
        description="The id of a node; empty for the newest anchor of each.",
    )


class _AuditFilter(Request):
    limit: int = Field(100, ge=1, le=500, description="How many at most.")
    search: str = Field("", max_length=200, description="Words that each record holds.")
    action: str = Field("", max_length=200, description="Only actions with this prefix.")
    actor: str = Field("", max_length=200, description="Only actors with this prefix.")
    outcome: str = Field(
        "", pattern="^(started|success|denied|failure)?$", description="Only with this outcome."
    )
    since: float | None = Field(
        None, ge=0, le=2**40, description="Only from then on, in seconds since the epoch."
    )
    until: float | None = Field(
        None, ge=0, le=2**40, description="Only before then, in seconds since the epoch."
    )


class ReadAudit(_AuditFilter):
    """A page of the audit log."""

    before: int | None = Field(None, ge=1, description="Only records below this number.")


class ReadCluster(Request):
    """What all nodes have, or one."""

    node: str | None = Field(
        None, min_length=1, max_length=253, description="Only of the node with this name or id."
    )


class ReadClusterAudit(ReadCluster, _AuditFilter):
    """A page of the audit logs of all nodes."""

    cursor: str | None = Field(
        None,
        max_length=14000,
        pattern=r"^a(\.[0-9a-f]{12}-[0-9]{1,18})*$",
        description="The `cursor` of the previous page. Null: begin with the newest records.",
    )


class OfToken(Request):
    """One token."""

    id: str = Field(pattern="^[A-Za-z0-9_-]{1,64}$", description="The token's id; not the token.")


class TokenRequest(Request):
    """A token to make."""

    name: str = Field(
        description="What it is for; people read it.", json_schema_extra={"pattern": f"^{NAME}$"}
    )
    role: str = Field(pattern="^(viewer|operator|admin)$", description="What it may do.")
    ttl: float | None = Field(
        None, ge=1, le=LONGEST_TTL, description="Seconds it is valid; null until it is revoked."
    )
    resources: list[str] = Field(
        ["*"],
        min_length=1,
        max_length=32,
        description="What it is narrowed to: tenant:NAME, directory:/PATH, with * at the end for all that begin so. Of each kind that is named it may touch nothing else; kinds that are not named are as the role gives them.",
    )
    scope: Literal["node", "cluster"] | None = Field(
        None,
        description="Who takes it: this node alone, or every node of its cluster. Null for cluster where the nodes share PostgreSQL, else node.",
    )


class RotationRequest(OfToken):
    """How a token is to get its new secret."""

    model_config = ConfigDict(strict=True)

    grace: float = Field(
        3600.0,
        ge=0,
        le=30 * 86400,
        description="Seconds the old secret is still accepted; 0 for one that leaked.",
    )
    ttl: float | None = Field(
        None,
        ge=1,
        le=LONGEST_TTL,
        description="Seconds the token is valid from now on; null for as long as before.",
    )


class ListLinks(Request):
    history: int = Field(120, ge=0, le=300, description="How many of each link's last samples.")


class ListTransfers(Request):
    """Transfers of this node."""

    state: str = Field(
        "all",
        pattern="^(all|active|ended)$",
        description="Which transfers: those under way, those that ended, or all.",
    )


class OfTransfer(Request):
    """One transfer."""

    id: str = Field(
        pattern="^[0-9a-f]{4,32}$",
        description="A transfer's id, or the first four or more characters of one.",
    )


class TransferRequest(Request):
    """Files to send to another node, or to have it send here."""

    model_config = ConfigDict(strict=True)

    direction: Literal["send", "receive"] = Field(description="Away from this node, or to it.")
    node: str = Field(
        min_length=1,
        max_length=255,
        description="The other node: its id, the first characters of one, or host[:port].",
    )
    paths: list[Annotated[str, Field(min_length=1)]] = Field(
        min_length=1,
        max_length=options.MAX_PATHS,
        description=f"Files and directories to move, up to {options.MAX_PATHS}: absolute on this node; on another also relative to the first of its dwcp.amst.directories.",
    )
    path: str = Field(
        min_length=1,
        description="Where to: absolute on this node; on another also relative to the first of its dwcp.amst.directories. With / at its end, or with several paths, a directory to put them in.",
    )
    recursive: bool = Field(False, description="Whether directories are moved with what they hold.")
    overwrite: bool = Field(False, description="Whether files that are there are replaced.")
    on_change: options.OnChange = Field(
        "refuse", description="What to do about a file that changes while it is sent."
    )
    priority: options.Priority = Field(
        "normal",
        description="Its share of a link beside others, by dwcp.acp.weights: 16, 4 or 1 unless set.",
    )
    limit_bps: int = Field(0, ge=0, lt=2**63, description="Bytes a second at most; 0 for no limit.")
    floor_bps: int = Field(
        0,
        ge=0,
        lt=2**53,
        description="Bytes a second that others on its link leave to it. With direction send only.",
    )
    codec: str = Field(
        "",
        pattern=r"^(|auto|off|lz4|zstd(:-?[0-9]{1,2})?)$",
        description="How what is sent is encoded: auto, off, lz4, zstd or zstd:LEVEL (-7 to 19); empty for what dwcp.hde of this node says. With direction send only: the sender decides.",
    )
    deadline_seconds: float | None = Field(
        None,
        gt=0,
        le=366 * 86400,
        description="Seconds after which it has failed if it is not done; null for never.",
    )
    tenant: str | None = Field(
        None,
        pattern=options.TENANT_PATTERN,
        description="Whose files these are: what the receiver has of another tenant is never made use of. Null for dwcp.hde.tenant.",
    )
    dedup: options.DedupPolicy | None = Field(
        None,
        description="Whether the receiver looks for what it holds in other files. Null for dwcp.hde.dedup.",
    )


class LimitRequest(OfTransfer):
    """A new limit for a transfer."""

    model_config = ConfigDict(strict=True)

    limit_bps: int = Field(ge=0, lt=2**63, description="Bytes a second at most; 0 for no limit.")


class RecoverCluster(Request):
    """A node that is to go on alone with the shared state."""

    others_stay_off: bool = Field(
        False,
        description="That no other node that kept the state runs on anywhere, or will before it can reach this one.",
    )
    start_over: bool = Field(
        False,
        description="No node has the state any more: begin a new one with this node's copy of the records.",
    )


class BackUpCluster(Request):
    """A part of a backup of the cluster's records."""

    id: str = Field(
        "", pattern="^[0-9a-f]{0,16}$", description="From the first answer; empty begins."
    )
    offset: int = Field(0, ge=0, le=2**31, description="Bytes of the file before this part.")


class UploadClusterBackup(BackUpCluster):
    """A part of a backup file that is to be restored."""

    data: str = Field("", description="Base64.")


class RestoreCluster(Request):
    """A backup of the cluster's records to restore."""

    id: str = Field(pattern="^[0-9a-f]{1,16}$", description="Of the complete upload.")
    dry_run: bool = Field(False, description="Only say what would be restored.")
    with_tokens: bool = Field(
        False,
        description="After a start-over: also restore API tokens, which may have been revoked since.",
    )


class JoinRequest(Request):
    """A node that wants to join."""

    model_config = ConfigDict(strict=True)

    csr: str = Field(
        min_length=1,
        max_length=16384,
        description="A certificate request (PKCS #10, PEM) with the URI name urn:novacron:node:<id>, signed by the node's ECDSA key.",
    )


class JoinTokenRequest(Request):
    """A join token to create."""

    node_name: str | None = Field(
        None,
        pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$",
        description="The new node's name, which its certificate then holds. A reinstalled host replaces the dead node with this name and its address.",
    )
    ttl: float | None = Field(
        None, ge=1, le=30 * 86400, description="Seconds it is valid; null for 600."
    )
    with_addresses: bool = Field(
        False,
        description="Add node_name and the voters' addresses to the token, for `novacron cluster join`.",
    )


class RevocationRequest(Request):
    """Certificates to revoke."""

    target: str = Field(
        min_length=1,
        max_length=128,
        description="A node's name, its id or the beginning of that, or a serial.",
    )
    reason: Literal[
        "unspecified",
        "key-compromise",
        "superseded",
        "cessation-of-operation",
        "privilege-withdrawn",
    ] = Field("unspecified", description="As in RFC 5280.")


class OfModel(Request):
    """One model."""

    model: str = Field(pattern="^(bandwidth|lifetimes)$", description="Its name.")


class OfModelVersion(OfModel):
    """A version of a model."""

    version: str | None = Field(None, max_length=64, description="A number, or shipped.")


class TrainModel(OfModel):
    """What to learn from."""

    traces: str | None = Field(
        None,
        max_length=4096,
        description="File or directory of bandwidth traces on the node; null: what the node has seen.",
    )
    seed: int = Field(0, ge=0, lt=2**32, description="Of the random numbers.")
    promote: bool = Field(
        False, description="Use it if it beats the version in use and the simple rules."
    )
