"""Request records of the operations on the node itself.

Path parameters are named like their fields. Annotations are objects: Pydantic must compile strings.
"""

from typing import Annotated, Any, Literal

from pydantic import ConfigDict, Field

from novacron.api.operations.base_requests import Nothing as Nothing
from novacron.api.operations.base_requests import Request
from novacron.dwcp.amst.transfers import options
from novacron.security.access.token_policy import MAX_TTL_SECONDS, NAME_PATTERN


class Health(Request):
    """A health check of the node."""

    depth: str = Field(
        "shallow", pattern="^(shallow|deep|full)$", description="Depth of the health check."
    )


class OfComponent(Request):
    """One component."""

    name: str = Field(pattern="^[a-z][a-z0-9_]{0,63}$", description="The component's name.")


class OfBoot(Request):
    """One stored boot report."""

    # The report store also accepts paths and positions; the pattern excludes both.
    boot_id: str = Field(
        pattern="^[0-9a-f][0-9a-f-]{3,35}$",
        description="The id of a node startup, or a prefix of at least four characters.",
    )


class OfKey(Request):
    """One configuration key."""

    key: str = Field(pattern="^[^/]{1,200}$", description="A configuration key, dotted: api.port.")


class OfNode(Request):
    """The audit log anchors of a node."""

    node_id: str = Field(
        "",
        pattern="^[0-9a-f-]{0,36}$",
        description="A node id; empty for the newest anchor of each node.",
    )


class _AuditFilter(Request):
    limit: int = Field(100, ge=1, le=500, description="Maximum number of audit records.")
    search: str = Field("", max_length=200, description="Words required in each audit record.")
    action: str = Field("", max_length=200, description="Prefix of the audited action.")
    actor: str = Field("", max_length=200, description="Prefix of the audit record's actor.")
    outcome: str = Field(
        "",
        pattern="^(started|success|denied|failure)?$",
        description="Only audit records with this outcome.",
    )
    since: float | None = Field(
        None,
        ge=0,
        le=2**40,
        description="Only records at or after this time, in seconds since the epoch.",
    )
    until: float | None = Field(
        None,
        ge=0,
        le=2**40,
        description="Only records before this time, in seconds since the epoch.",
    )


class ReadAudit(_AuditFilter):
    """A page of the audit log."""

    before: int | None = Field(None, ge=1, description="Only audit records with a lower number.")


class ReadCluster(Request):
    """A query of all nodes, or of one."""

    node: str | None = Field(
        None, min_length=1, max_length=253, description="Query only the node with this name or id."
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

    id: str = Field(pattern="^[A-Za-z0-9_-]{1,64}$", description="The token's id, not its secret.")


class TokenRequest(Request):
    """An API token to create."""

    name: str = Field(
        description="The token's purpose.", json_schema_extra={"pattern": f"^{NAME_PATTERN}$"}
    )
    role: str = Field(pattern="^(viewer|operator|admin)$", description="The token's role.")
    ttl: float | None = Field(
        None, ge=1, le=MAX_TTL_SECONDS, description="Token lifetime in seconds; null for no expiry."
    )
    resources: list[str] = Field(
        ["*"],
        min_length=1,
        max_length=32,
        description="Resources to restrict the token to: either project:NAME, for a member of that project, or tenant:NAME and directory:/PATH, with a trailing * to match a prefix. For each of the last two kinds listed, the token can access only those resources; the other is governed by its role.",
    )
    scope: Literal["node", "cluster"] | None = Field(
        None,
        description="Where the token is valid: on this node only, or on every node of the cluster. Null means cluster if the nodes share PostgreSQL, otherwise node.",
    )


class RotationRequest(OfToken):
    """A rotation of a token's secret."""

    model_config = ConfigDict(strict=True)

    grace: float = Field(
        3600.0,
        ge=0,
        le=30 * 86400,
        description="Seconds for which the old secret is still accepted; use 0 if it has leaked.",
    )
    ttl: float | None = Field(
        None,
        ge=1,
        le=MAX_TTL_SECONDS,
        description="The token's new lifetime in seconds from now; null keeps the previous one.",
    )


class ListLinks(Request):
    history: int = Field(120, ge=0, le=300, description="Number of recent rate samples per link.")


class ListTransfers(Request):
    """Transfers of this node."""

    state: str = Field(
        "all",
        pattern="^(all|active|ended)$",
        description="Which transfers to list: active, ended or all.",
    )


class OfTransfer(Request):
    """One transfer."""

    id: str = Field(
        pattern="^[0-9a-f]{4,32}$",
        description="A transfer id, or a prefix of at least four characters.",
    )


class TransferRequest(Request):
    """Files to send to or receive from another node."""

    model_config = ConfigDict(strict=True)

    direction: Literal["send", "receive"] = Field(
        description="send: transfer files from this node to the peer. receive: the reverse."
    )
    node: str = Field(
        min_length=1, max_length=255, description="The peer: its id, an id prefix, or host[:port]."
    )
    paths: list[Annotated[str, Field(min_length=1)]] = Field(
        min_length=1,
        max_length=options.MAX_PATHS,
        description=f"Files and directories to transfer, up to {options.MAX_PATHS}. Local paths must be absolute; remote paths may be relative to the peer's first dwcp.amst.directories entry.",
    )
    path: str = Field(
        min_length=1,
        description="The destination. A local path must be absolute; a remote path may be relative to the peer's first dwcp.amst.directories entry. With a trailing / or several source paths, it is a directory.",
    )
    recursive: bool = Field(False, description="Whether to transfer directories recursively.")
    overwrite: bool = Field(False, description="Whether to replace existing files.")
    on_change: options.OnChange = Field(
        "refuse", description="What to do if a file changes while it is being sent."
    )
    priority: options.Priority = Field(
        "normal",
        description="The transfer's share of a contended link, weighted by dwcp.acp.weights (default 16, 4 or 1).",
    )
    limit_bps: int = Field(0, ge=0, lt=2**63, description="Maximum bytes per second; 0: no limit.")
    floor_bps: int = Field(
        0,
        ge=0,
        lt=2**53,
        description="Minimum bytes per second that other flows on the link leave to this transfer. Only with direction send.",
    )
    codec: str = Field(
        "",
        pattern=r"^(|auto|off|lz4|zstd(:-?[0-9]{1,2})?)$",
        description="Compression: auto, off, lz4, zstd or zstd:LEVEL (-7 to 19); empty for this node's dwcp.hde setting. Only with direction send, since the sender chooses.",
    )
    deadline_seconds: float | None = Field(
        None,
        gt=0,
        le=366 * 86400,
        description="Seconds after which an unfinished transfer fails; null for no deadline.",
    )
    tenant: str | None = Field(
        None,
        pattern=options.TENANT_PATTERN,
        description="The tenant that owns the files. The receiver never reuses another tenant's data. Null for dwcp.hde.tenant.",
    )
    dedup: options.DedupPolicy | None = Field(
        None,
        description="Whether the receiver deduplicates against its other files. Null for dwcp.hde.dedup.",
    )


class LimitRequest(OfTransfer):
    """A new rate limit for a transfer."""

    model_config = ConfigDict(strict=True)

    limit_bps: int = Field(ge=0, lt=2**63, description="Maximum bytes per second; 0: no limit.")


class RecoverCluster(Request):
    """A recovery of the cluster state on this node alone, after a permanent loss of quorum."""

    others_stay_off: bool = Field(
        False,
        description="Confirms that no other former member is running, or will run before it can reach this node.",
    )
    start_over: bool = Field(
        False,
        description="If no node has the cluster state any more, create a new one from this node's replica of the records.",
    )


class BackUpCluster(Request):
    """A part of a backup of the cluster's records."""

    id: str = Field(
        "",
        pattern="^[0-9a-f]{0,16}$",
        description="The id from the first response; empty to start.",
    )
    offset: int = Field(0, ge=0, le=2**31, description="Byte offset of this part in the backup.")


class UploadClusterBackup(BackUpCluster):
    """A part of a backup file to restore."""

    data: str = Field("", description="This part of the backup file, base64-encoded.")


class RestoreCluster(Request):
    """A backup of the cluster's records to restore."""

    id: str = Field(pattern="^[0-9a-f]{1,16}$", description="Id of the uploaded backup file.")
    dry_run: bool = Field(False, description="Only report what would be restored.")
    with_tokens: bool = Field(
        False,
        description="After start_over, or if the cluster has none, also restore API tokens, users and the roles of groups, which may have been revoked since the backup.",
    )


class JoinRequest(Request):
    """A node's request to join the cluster."""

    model_config = ConfigDict(strict=True)

    csr: str = Field(
        min_length=1,
        max_length=16384,
        description="A CSR (PKCS #10, PEM) with the URI name urn:novacron:node:<id>, signed by the node's ECDSA key.",
    )


class JoinTokenRequest(Request):
    """A join token to create."""

    node_name: str | None = Field(
        None,
        pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$",
        description="The new node's name, which is included in its certificate. A reinstalled host replaces the dead node with this name and its address.",
    )
    ttl: float | None = Field(
        None, ge=1, le=30 * 86400, description="Join token lifetime in seconds; null for 600."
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
        description="A node's name, id or id prefix, or a certificate serial number.",
    )
    reason: Literal[
        "unspecified",
        "key-compromise",
        "superseded",
        "cessation-of-operation",
        "privilege-withdrawn",
    ] = Field("unspecified", description="The revocation reason, as in RFC 5280.")


class OfModel(Request):
    """One ML model."""

    model: str = Field(pattern="^(bandwidth|lifetimes)$", description="The ML model's name.")


class OfModelVersion(OfModel):
    """A version of a model."""

    version: str | None = Field(None, max_length=64, description="ML model version, or `shipped`.")


class TrainModel(OfModel):
    """A training run of an ML model."""

    traces: str | None = Field(
        None,
        max_length=4096,
        description="File or directory of bandwidth traces on the node; null for the node's own measurements.",
    )
    seed: int = Field(0, ge=0, lt=2**32, description="The random seed for training.")
    promote: bool = Field(
        False, description="Activate the new version if it beats the active one and the heuristics."
    )


class Step(Request):
    """A request that is planned, but not made."""

    method: Literal["POST", "PUT", "PATCH", "DELETE"] = Field(description="Its HTTP method.")
    path: str = Field(
        max_length=2000,
        description="Its path after /api/v1, with its query, as in /vms/db?trash=true.",
    )
    body: dict[str, Any] = Field(default_factory=dict, description="Its JSON body.")
    project: str | None = Field(
        None,
        pattern="^[a-z0-9][a-z0-9-]{0,62}$",
        description="Like the header Novacron-Project, but an earlier step may create the project.",
    )


class PlanSteps(Request):
    """Changes in the order in which they would be made."""

    steps: tuple[Step, ...] = Field(max_length=100, description="At most 100; may be empty.")
    sequence: str | None = Field(
        None,
        max_length=64,
        description="From an earlier response of this node, whose steps then precede these.",
    )
