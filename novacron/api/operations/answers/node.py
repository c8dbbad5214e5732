"""Answer records of the operations on the node itself."""

from typing import Any, Literal

from pydantic import ConfigDict, Field

from novacron.api.operations.answers.answer import Answer, Moment, Object

State = Literal["healthy", "degraded", "unhealthy", "unknown"]


class NodeStatus(Answer):
    """How a node is."""

    node_id: str
    boot_id: str = Field(description="The id of this boot.")
    version: str
    pid: int
    state: str = Field(description="starting, ready, degraded, stopping or failed.")
    started: Moment
    uptime_seconds: float
    ready_seconds: float | None = Field(description="From its start to READY.")
    addresses: dict[str, str] = Field(description="Where it listens, by what for.")
    degraded: list[Object] = Field(description="Components that it runs without, and why.")
    warnings: list[str]
    components: dict[str, int] = Field(description="How many there are in each state.")
    vms: Object | None = Field(
        None,
        description="How many virtual machines there are in each state, and what runs them; null until that is known.",
    )


class Version(Answer):
    """A release."""

    version: str
    python: str
    api: str
    node_id: str


class CallerView(Answer):
    """Who asked."""

    kind: str = Field(description="token or certificate.")
    name: str = Field(description="The token's id, or the node's.")
    role: str
    resources: list[str] = Field(description="What it is narrowed to.")


class HealthView(Answer):
    """How well a component is."""

    state: State
    message: str
    details: Object


class NodeHealth(Answer):
    """How well a node is: as its worst component."""

    state: State
    depth: str
    components: dict[str, HealthView]


class ComponentView(Answer):
    """A component."""

    name: str
    phase: str
    criticality: Literal["critical", "degraded", "warning"]
    state: str
    health: HealthView
    requires: list[str]
    wants: list[str] = Field(description="What it uses where it is there.")
    attempts: int = Field(description="To start it.")
    restorations: int = Field(description="How often it came back while the node ran.")
    start_seconds: float | None
    failure: Object | None = Field(description="The last one: what, why, remedy, key.")
    figures: Object | None = Field(
        None, description="The component's counters; only when it is asked for by name."
    )


class ComponentList(Answer):
    """The components of a node."""

    components: list[ComponentView]


class BootReport(Answer):
    """How a boot went; times are seconds since the process started. The page
    `docs/reference/boot-report.md` has every member."""

    model_config = ConfigDict(extra="allow")

    version: int = Field(description="The version of this format.")
    boot_id: str
    state: str
    seconds: float | None = Field(description="To READY or to failure; null while it boots.")
    phases: list[Object]
    components: list[Object]


class BootSummary(Answer):
    """A boot in short."""

    boot_id: str
    started: float
    state: str
    seconds: float | None
    degraded: list[str]
    failure: str | None = Field(description="The component that ended it.")


class BootList(Answer):
    """Boots whose reports are kept, newest first."""

    reports: list[BootSummary]
    unreadable: list[str] = Field(description="Why a report cannot be read, a sentence each.")


class ConfigurationView(Answer):
    """What a node was told."""

    digest: str
    files: list[str]
    values: Object = Field(description="By section and key, without secrets.")


class KeyView(Answer):
    """A configuration key."""

    key: str
    value: Any
    default: Any
    source: str = Field(description="default, FILE:LINE, the variable, the flag, or the profile.")
    meaning: str
    accepted: str
    reloadable: bool = Field(description="Whether SIGHUP makes a change effective.")
    environment: str = Field(description="The variable that sets it.")


class Facts(Answer):
    """What is known of a machine."""

    facts: Object = Field(
        description="By probe: state (known, unknown or pending), value, reason, took_ms. `docs/reference/environment.md` has the values."
    )


class PeerView(Answer):
    """A session with another node."""

    node_id: str
    address: str
    advertised: str | None = Field(description="Where it says that it can be reached.")
    role: str = Field(description="Who opened the session: initiator or acceptor.")
    state: str
    seconds: float = Field(description="Since it was opened.")
    round_trip_seconds: float | None
    round_trip_minimum_seconds: float | None
    jitter_seconds: float | None
    loss: float | None = Field(description="The share of pings that were lost, from 0 to 1.")
    clock_offset_seconds: float | None
    pings: int


class SeedView(Answer):
    """A configured address of another node."""

    seed: str
    state: str
    node_id: str | None
    attempts: int
    error: str | None
    next_attempt_seconds: float | None


class PeerList(Answer):
    """Who a node talks with."""

    peers: list[PeerView]
    seeds: list[SeedView]


class MemberView(Answer):
    """A node of the cluster."""

    node_id: str
    name: str
    address: str = Field(description="Where it listens; empty where that is unknown.")
    state: Literal["this node", "connected", "no session", "id in use twice"]
    seen_seconds: float = Field(description="Since any node had a session with it.")


class NodeList(Answer):
    """The nodes of a cluster, the one that answers first."""

    nodes: list[MemberView]


class VoterView(Answer):
    """A node that keeps the shared state."""

    node_id: str
    name: str
    role: Literal["voter", "copy"]
    leads: bool
    state: str = Field(description="serves, waits for the others, down or does not answer.")
    version: str = Field(description="The version of its etcd; empty where it is unknown.")


class OtherNode(Answer):
    """A node that does not keep it."""

    node_id: str
    name: str
    cannot_vote: str = Field(description="Why, and what to do; empty where it could.")


class AuthorityView(Answer):
    """Where the key of the cluster's CA is."""

    holders: list[str] = Field(description="Names of the reachable nodes that hold it.")
    warning: str = Field(description="Says so if one node or none does; else empty.")


class ClusterView(Answer):
    """Who keeps the state that the nodes share."""

    mode: Literal["embedded", "raft", "hybrid", "gossip", "unknown"] = Field(
        description="gossip: this node reaches no leader, or is set so. hybrid: it reaches one, and a node that is in gossip mode."
    )
    why: str
    leader: str | None = Field(description="Name of the node that leads; null where none does.")
    voters: list[VoterView]
    others: list[OtherNode]
    loss: str = Field(description="What a lost node would mean now.")
    next: str = Field(description="What the cluster waits for to have others vote.")
    authority: AuthorityView | None = None


class PathMode(Answer):
    """What was measured of the path to another node. Null where nothing was."""

    model_config = ConfigDict(extra="allow")

    peer: str
    mode: str | None
    measured: bool
    why: str


class ModeReport(Answer):
    """Which network a node takes its own for."""

    mode: str = Field(description="datacenter, internet or hybrid.")
    measured: bool
    forced: bool = Field(description="Whether dwcp.mode says so.")
    why: str
    seconds: float | None = Field(None, description="Since it is so.")
    paths: list[PathMode]
    switches: list[Object] = Field([], description="The latest, newest last.")


class Interface(Answer):
    """An OpenAPI document."""

    model_config = ConfigDict(extra="allow")

    openapi: str
    info: Object
    paths: Object
