"""Responses of operations on the node itself."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from novacron.responses.fields import Object, Timestamp, open_ended
from novacron.responses.people import LoginView, ProjectRole

LoopState = Literal["waiting", "idle", "running", "failing", "finished", "stopped"]
State = Literal["healthy", "degraded", "unhealthy", "unknown"]
MemberState = Literal["this node", "connected", "no session", "id in use twice"]
ClusterMode = Literal["embedded", "raft", "hybrid", "gossip", "unknown"]


class NodeStatus(TypedDict):
    """The status of a node."""

    node_id: str
    boot_id: Annotated[str, "The id of this run of the node daemon."]
    host_boot_id: NotRequired[str | None]
    """The kernel's boot id, which changes only when the host reboots."""
    host_uptime_seconds: NotRequired[Annotated[float | None, "Time since the host booted."]]
    version: str
    pid: int
    state: Annotated[str, "The node's state: starting, ready, degraded, stopping, failed."]
    started: Timestamp
    uptime_seconds: float
    ready_seconds: Annotated[float | None, "Time from process start to READY."]
    addresses: Annotated[dict[str, str], "Listen addresses, by service."]
    degraded: Annotated[list[Object], "Unavailable components, and why."]
    warnings: list[str]
    components: Annotated[dict[str, int], "Number of components in each state."]
    vms: NotRequired[Object | None]
    """Number of VMs in each state, and the hypervisor in use; null until known."""


class Version(TypedDict):
    """The software versions of a node."""

    version: str
    python: str
    api: str
    node_id: str


class CallerView(TypedDict):
    """The authenticated caller."""

    kind: Annotated[str, "How the caller authenticated: token, user or certificate."]
    name: Annotated[str, "The caller's token id, user name or node id."]
    role: str
    resources: Annotated[list[str], "The resources that the caller is restricted to."]
    cluster_role: NotRequired[Annotated[str | None, "A user's role in the whole cluster."]]
    projects: NotRequired[Annotated[list[ProjectRole], "The caller's roles in projects."]]
    login: NotRequired[Annotated[LoginView | None, "A user's login."]]
    has_totp: NotRequired[Annotated[bool, "Whether a local user has a second factor."]]


class HealthView(TypedDict):
    """The health of a component."""

    state: State
    message: str
    details: Object


class NodeHealth(TypedDict):
    """The health of a node, which is that of its least healthy component."""

    state: State
    depth: str
    components: dict[str, HealthView]


class LoopView(TypedDict):
    """A component's background loop or controller. Times are seconds since the epoch."""

    name: str
    state: LoopState
    last_run: float | None
    last_error_at: float | None
    error: Annotated[str | None, "The last error, which stays after a recovery."]
    runs: int
    errors: int
    queued: NotRequired[Annotated[int | None, "A controller's keys that wait for their turn."]]
    retrying: NotRequired[Annotated[int | None, "A controller's keys whose last run failed."]]


class ComponentView(TypedDict):
    """The status of a component."""

    name: str
    phase: str
    criticality: Literal["critical", "degraded", "warning"]
    state: str
    health: HealthView
    requires: list[str]
    wants: Annotated[list[str], "Components that this one optionally depends on."]
    attempts: Annotated[int, "Number of attempts to start the component."]
    restorations: Annotated[int, "Automatic component restarts since the node started."]
    start_seconds: float | None
    failure: Annotated[Object | None, "Last component failure: what, why, remedy, key."]
    figures: NotRequired[Object | None]
    """The component's statistics; only when it is requested by name."""
    loops: NotRequired[Annotated[list[LoopView], "The component's background work."]]


class ComponentList(TypedDict):
    """The components of a node."""

    components: list[ComponentView]


@open_ended
class BootReport(TypedDict):
    """The report of one node boot. Times are seconds since process start.

    `docs/reference/boot-report.md` describes every field.
    """

    version: Annotated[int, "The version of the node startup report's format."]
    boot_id: str
    state: str
    seconds: Annotated[float | None, "Node startup time to READY or failure; else null."]
    phases: list[Object]
    components: list[Object]
    all_loaded: NotRequired[Annotated[float | None, "When the last feature had loaded; else null."]]


class BootSummary(TypedDict):
    """Summary of one node boot."""

    boot_id: str
    started: float
    state: str
    seconds: float | None
    degraded: list[str]
    failure: Annotated[str | None, "The component that made the node's startup fail."]


class BootList(TypedDict):
    """Stored boot reports, newest first."""

    reports: list[BootSummary]
    unreadable: Annotated[list[str], "One error per unreadable node startup report."]


class ConfigurationView(TypedDict):
    """The effective configuration of a node."""

    digest: str
    files: list[str]
    values: Annotated[Object, "Configuration values by section and key, without secrets."]


class KeyView(TypedDict):
    """A configuration key."""

    key: str
    value: Any
    default: Any
    source: str
    """Where the value was set: default, FILE:LINE, a variable, a flag or the profile."""
    meaning: str
    accepted: str
    reloadable: Annotated[bool, "Whether SIGHUP applies a change of this config key."]
    environment: Annotated[str, "The environment variable that sets the config key."]


class Facts(TypedDict):
    """Detected facts about the host."""

    facts: Object
    """By probe: state (known, unknown or pending), value, reason, took_ms. `docs/reference/environment.md` has the values."""


class PathView(TypedDict):
    """The way to a peer over one of two networks."""

    name: Annotated[str, "The network of this path: first or second."]
    local_host: Annotated[str, "This node's address on that network."]
    remote_host: Annotated[str, "The peer's address on that network."]
    is_up: Annotated[bool, "Whether the path works."]
    in_use: Annotated[bool, "Whether the path carries what this node sends in the session."]
    why: Annotated[str | None, "Why the path is down."]


class PeerView(TypedDict):
    """A session with another node."""

    node_id: str
    address: str
    advertised: Annotated[str | None, "The address that the peer advertises."]
    role: Annotated[str, "This node's role in the peer session: initiator or acceptor."]
    state: str
    seconds: Annotated[float, "Age of the session with the peer."]
    round_trip_seconds: float | None
    round_trip_minimum_seconds: float | None
    jitter_seconds: float | None
    loss: Annotated[float | None, "Fraction of pings lost, from 0 to 1."]
    clock_offset_seconds: float | None
    pings: int
    paths: NotRequired[Annotated[list[PathView], "Only if both nodes have a second address."]]


class SeedView(TypedDict):
    """A configured address of another node."""

    seed: str
    state: str
    node_id: str | None
    attempts: int
    error: str | None
    next_attempt_seconds: float | None


class PeerList(TypedDict):
    """A node's peer sessions and seed addresses."""

    peers: list[PeerView]
    seeds: list[SeedView]


class MemberView(TypedDict):
    """A node of the cluster."""

    node_id: str
    name: str
    address: Annotated[str, "The node's listen address; empty if unknown."]
    state: MemberState
    seen_seconds: Annotated[float, "Time since any peer last saw the node."]


class NodeList(TypedDict):
    """The nodes of a cluster, starting with the responding node."""

    nodes: list[MemberView]


class VoterView(TypedDict):
    """An etcd member that stores the cluster state: a voter, or a learner (role `copy`)."""

    node_id: str
    name: str
    role: Literal["voter", "copy"]
    leads: bool
    state: Annotated[str, "`serves`, `waits for the others`, `down` or `does not answer`."]
    version: Annotated[str, "The member's etcd version; empty if unknown."]


class OtherNode(TypedDict):
    """A node that is not an etcd member."""

    node_id: str
    name: str
    cannot_vote: Annotated[str, "Why the node cannot vote, and the remedy; else empty."]


class AuthorityView(TypedDict):
    """The nodes that hold the cluster CA's private key."""

    holders: Annotated[list[str], "Names of the reachable nodes that hold the CA key."]
    warning: Annotated[str, "Set if fewer than two nodes hold the CA key; else empty."]


class ClusterView(TypedDict):
    """The membership and status of the cluster state store."""

    mode: ClusterMode
    """gossip: this node cannot reach a leader, or is configured for gossip. hybrid: it reaches a leader and also a node in gossip mode."""
    why: str
    leader: Annotated[str | None, "Name of the leader; null if there is none."]
    voters: list[VoterView]
    others: list[OtherNode]
    loss: Annotated[str, "The effect on the cluster of losing a node now."]
    next: Annotated[str, "What the cluster needs before it can add voters."]
    authority: NotRequired[AuthorityView | None]


@open_ended
class PathMode(TypedDict):
    """Measurements of the network path to a peer. Values that were not measured are null."""

    peer: str
    mode: str | None
    measured: bool
    why: str


class MeasuredPath(PathMode):
    """A path as this release reports it. The API promises none of these fields."""

    same_host: bool
    samples: int
    sampled_seconds_ago: float
    round_trip_seconds: float | None
    round_trip_minimum_seconds: float | None
    jitter_seconds: float | None
    loss: float | None
    segments: int
    ecn: bool | None
    ce_share: float | None
    rate_bps: float | None
    rate_spread: float | None
    rdma: bool | None
    scores: dict[str, float] | None


class ModeReport(TypedDict):
    """The network mode that a node has detected or is configured for."""

    mode: Annotated[str, "The network mode: datacenter, internet or hybrid."]
    measured: bool
    forced: Annotated[bool, "Whether the network mode is forced by dwcp.mode."]
    why: str
    seconds: NotRequired[Annotated[float | None, "Time since the network mode last changed."]]
    paths: list[PathMode]
    switches: NotRequired[Annotated[list[Object], "Recent network mode changes, oldest first."]]


@open_ended
class Interface(TypedDict):
    """An OpenAPI document."""

    openapi: str
    info: Object
    paths: Object
