"""Response records of operations on the node itself."""

from typing import Any, Literal

from pydantic import ConfigDict, Field

from novacron.api.operations.responses.response import Object, Response, Timestamp

State = Literal["healthy", "degraded", "unhealthy", "unknown"]


class NodeStatus(Response):
    """The status of a node."""

    node_id: str
    boot_id: str = Field(description="The id of this run of the node daemon.")
    host_boot_id: str | None = Field(
        None, description="The kernel's boot id, which changes only when the host reboots."
    )
    host_uptime_seconds: float | None = Field(None, description="Time since the host booted.")
    version: str
    pid: int
    state: str = Field(description="The node's state: starting, ready, degraded, stopping, failed.")
    started: Timestamp
    uptime_seconds: float
    ready_seconds: float | None = Field(description="Time from process start to READY.")
    addresses: dict[str, str] = Field(description="Listen addresses, by service.")
    degraded: list[Object] = Field(description="Unavailable components, and why.")
    warnings: list[str]
    components: dict[str, int] = Field(description="Number of components in each state.")
    vms: Object | None = Field(
        None,
        description="Number of VMs in each state, and the hypervisor in use; null until known.",
    )


class Version(Response):
    """The software versions of a node."""

    version: str
    python: str
    api: str
    node_id: str


class CallerView(Response):
    """The authenticated caller."""

    kind: str = Field(description="How the caller authenticated: token or certificate.")
    name: str = Field(description="The caller's token id or node id.")
    role: str
    resources: list[str] = Field(description="The resources that the caller is restricted to.")


class HealthView(Response):
    """The health of a component."""

    state: State
    message: str
    details: Object


class NodeHealth(Response):
    """The health of a node, which is that of its least healthy component."""

    state: State
    depth: str
    components: dict[str, HealthView]


class LoopView(Response):
    """A component's background loop or controller. Times are seconds since the epoch."""

    name: str
    state: Literal["waiting", "idle", "running", "failing", "finished", "stopped"]
    last_run: float | None
    last_error_at: float | None
    error: str | None = Field(description="The last error, which stays after a recovery.")
    runs: int
    errors: int
    queued: int | None = Field(None, description="A controller's keys that wait for their turn.")
    retrying: int | None = Field(None, description="A controller's keys whose last run failed.")


class ComponentView(Response):
    """The status of a component."""

    name: str
    phase: str
    criticality: Literal["critical", "degraded", "warning"]
    state: str
    health: HealthView
    requires: list[str]
    wants: list[str] = Field(description="Components that this one optionally depends on.")
    attempts: int = Field(description="Number of attempts to start the component.")
    restorations: int = Field(description="Automatic component restarts since the node started.")
    start_seconds: float | None
    failure: Object | None = Field(description="Last component failure: what, why, remedy, key.")
    figures: Object | None = Field(
        None, description="The component's statistics; only when it is requested by name."
    )
    loops: list[LoopView] = Field([], description="The component's background work.")


class ComponentList(Response):
    """The components of a node."""

    components: list[ComponentView]


class BootReport(Response):
    """The report of one node boot. Times are seconds since process start.

    `docs/reference/boot-report.md` describes every field.
    """

    model_config = ConfigDict(extra="allow")

    version: int = Field(description="The version of the node startup report's format.")
    boot_id: str
    state: str
    seconds: float | None = Field(description="Node startup time to READY or failure; else null.")
    phases: list[Object]
    components: list[Object]


class BootSummary(Response):
    """Summary of one node boot."""

    boot_id: str
    started: float
    state: str
    seconds: float | None
    degraded: list[str]
    failure: str | None = Field(description="The component that made the node's startup fail.")


class BootList(Response):
    """Stored boot reports, newest first."""

    reports: list[BootSummary]
    unreadable: list[str] = Field(description="One error per unreadable node startup report.")


class ConfigurationView(Response):
    """The effective configuration of a node."""

    digest: str
    files: list[str]
    values: Object = Field(description="Configuration values by section and key, without secrets.")


class KeyView(Response):
    """A configuration key."""

    key: str
    value: Any
    default: Any
    source: str = Field(
        description="Where the value was set: default, FILE:LINE, a variable, a flag or the profile."
    )
    meaning: str
    accepted: str
    reloadable: bool = Field(description="Whether SIGHUP applies a change of this config key.")
    environment: str = Field(description="The environment variable that sets the config key.")


class Facts(Response):
    """Detected facts about the host."""

    facts: Object = Field(
        description="By probe: state (known, unknown or pending), value, reason, took_ms. `docs/reference/environment.md` has the values."
    )


class PeerView(Response):
    """A session with another node."""

    node_id: str
    address: str
    advertised: str | None = Field(description="The address that the peer advertises.")
    role: str = Field(description="This node's role in the peer session: initiator or acceptor.")
    state: str
    seconds: float = Field(description="Age of the session with the peer.")
    round_trip_seconds: float | None
    round_trip_minimum_seconds: float | None
    jitter_seconds: float | None
    loss: float | None = Field(description="Fraction of pings lost, from 0 to 1.")
    clock_offset_seconds: float | None
    pings: int


class SeedView(Response):
    """A configured address of another node."""

    seed: str
    state: str
    node_id: str | None
    attempts: int
    error: str | None
    next_attempt_seconds: float | None


class PeerList(Response):
    """A node's peer sessions and seed addresses."""

    peers: list[PeerView]
    seeds: list[SeedView]


class MemberView(Response):
    """A node of the cluster."""

    node_id: str
    name: str
    address: str = Field(description="The node's listen address; empty if unknown.")
    state: Literal["this node", "connected", "no session", "id in use twice"]
    seen_seconds: float = Field(description="Time since any peer last saw the node.")


class NodeList(Response):
    """The nodes of a cluster, starting with the responding node."""

    nodes: list[MemberView]


class VoterView(Response):
    """An etcd member that stores the cluster state: a voter, or a learner (role `copy`)."""

    node_id: str
    name: str
    role: Literal["voter", "copy"]
    leads: bool
    state: str = Field(description="`serves`, `waits for the others`, `down` or `does not answer`.")
    version: str = Field(description="The member's etcd version; empty if unknown.")


class OtherNode(Response):
    """A node that is not an etcd member."""

    node_id: str
    name: str
    cannot_vote: str = Field(description="Why the node cannot vote, and the remedy; else empty.")


class AuthorityView(Response):
    """The nodes that hold the cluster CA's private key."""

    holders: list[str] = Field(description="Names of the reachable nodes that hold the CA key.")
    warning: str = Field(description="Set if fewer than two nodes hold the CA key; else empty.")


class ClusterView(Response):
    """The membership and status of the cluster state store."""

    mode: Literal["embedded", "raft", "hybrid", "gossip", "unknown"] = Field(
        description="gossip: this node cannot reach a leader, or is configured for gossip. hybrid: it reaches a leader and also a node in gossip mode."
    )
    why: str
    leader: str | None = Field(description="Name of the leader; null if there is none.")
    voters: list[VoterView]
    others: list[OtherNode]
    loss: str = Field(description="The effect on the cluster of losing a node now.")
    next: str = Field(description="What the cluster needs before it can add voters.")
    authority: AuthorityView | None = None


class PathMode(Response):
    """Measurements of the network path to a peer. Values that were not measured are null."""

    model_config = ConfigDict(extra="allow")

    peer: str
    mode: str | None
    measured: bool
    why: str


class ModeReport(Response):
    """The network mode that a node has detected or is configured for."""

    mode: str = Field(description="The network mode: datacenter, internet or hybrid.")
    measured: bool
    forced: bool = Field(description="Whether the network mode is forced by dwcp.mode.")
    why: str
    seconds: float | None = Field(None, description="Time since the network mode last changed.")
    paths: list[PathMode]
    switches: list[Object] = Field([], description="Recent network mode changes, oldest first.")


class Interface(Response):
    """An OpenAPI document."""

    model_config = ConfigDict(extra="allow")

    openapi: str
    info: Object
    paths: Object
