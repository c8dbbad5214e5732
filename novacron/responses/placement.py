"""Responses for VM placement and rebalancing."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.plans import Planned

Criterion = Literal[
    "faults",
    "cpu_flags",
    "distance",
    "memory",
    "load",
    "lifetime",
    "fullness",
    "fetching",
    "order",
    "room",
]


class PlaceCandidate(TypedDict):
    """A node that can host the VM."""

    node: str
    node_id: str
    share: float
    """Fraction of the node's CPUs or memory that would be used, whichever is higher."""
    costs: dict[str, float]
    """Ranking criteria, most important first; lower is better. faults: faults of the host that the VM tolerates, because it is stopped or has them now. cpu_flags: how many of its CPU flags the VM would boot without. distance: latency in seconds to related VMs. memory: 1 if VMs would be given more than the physical memory, plus 2 if little would be available, or 4 under memory pressure. load: steps of 20 % by which the predicted CPU load is too high. fullness: utilisation, in steps. lifetime: chance, out of 300, that this VM alone will keep the node in use. fetching: bytes of images and disks to copy."""
    cpu_load: NotRequired[float | None]
    """The host's predicted CPU load with the VM, as a fraction; null if it is unknown."""
    drawbacks: NotRequired[list[str]]
    """The host's faults that the VM would suffer, and what is wrong with the path to it."""
    memory_used: NotRequired[float | None]
    """Fraction of the host's memory that would really be in use with the VM; null if unknown."""


class Unfit(TypedDict):
    """A node that cannot host the VM."""

    node: str
    node_id: str
    why: str


class Placement(TypedDict):
    """The placement decision for a VM."""

    vm: str
    node: Annotated[str | None, "The best node; null if no node can host the VM."]
    decided_by: Criterion | None
    """The criterion that ranked the best node above the second. order: they tie, and the second comes later. room: there is no second candidate."""
    candidates: Annotated[list[PlaceCandidate], "Nodes that can host the VM, best first."]
    excluded: list[Unfit]
    remedy: NotRequired[str]
    """If the nodes lack memory or vCPUs: the migrations that would make room, or that none would."""


class RebalanceMove(TypedDict):
    """One migration in a rebalancing plan."""

    vm: str
    from_node: str
    to_node: str
    gain: float
    """Reduction in the fuller node's CPU or memory utilisation, as a fraction; plus 1 if the migration separates anti-affine VMs."""
    before: Annotated[list[float], "Source and destination load before the migration."]
    after: list[float]
    live: Annotated[bool, "Whether the migration is live."]
    bytes: Annotated[int, "Upper bound of the bytes that the migration sends."]
    cause: NotRequired[Literal["load", "memory", "allocation", "anti-affinity"] | None]
    """With load, `before` and `after` are predicted CPU loads; with memory, the memory in use; otherwise allocated vCPUs or memory."""
    reason: NotRequired[Annotated[str, "Why the VM migrates, in a sentence."]]


class PlannedLoad(TypedDict):
    """A host before and after the migrations of a plan."""

    node: str
    node_id: str
    cpus: Annotated[float | None, "The CPUs that its load is measured against."]
    pressure: float | None
    """Fraction of the last interval in which tasks waited for a CPU. Null: the load is unknown, or the kernel has no PSI."""
    load_before: Annotated[float | None, "Predicted CPU load, as a fraction; null if unknown."]
    load_after: float | None
    allocated_before: Annotated[float, "Fraction of its vCPUs or memory that VMs were given."]
    allocated_after: float
    unknown: Annotated[str, "Why its load is unknown; otherwise empty."]
    memory_before: NotRequired[float | None]
    """Fraction of its memory that is really in use, without caches; null if unknown."""
    memory_after: NotRequired[float | None]


class RebalancePlan(Planned):
    """The migrations of a rebalancing plan, in order."""

    moves: list[RebalanceMove]
    refused: Annotated[list[str], "Migrations that a node refused, and why."]
    hosts: NotRequired[list[PlannedLoad]]
    overloaded: NotRequired[Annotated[list[str], "The hosts that stay overloaded, and why."]]
    warnings: NotRequired[list[str]]
    """Guests that would be throttled, paused throughout or disconnected, and a network that is down."""


class AutomaticMove(TypedDict):
    """A migration that automatic balancing has ordered."""

    vm: str
    from_node: str
    to_node: str
    reason: str
    started_at: float
    task: Annotated[str, "The id of its task, if it has started."]
    state: Literal["running", "done", "failed", "unknown"]
    """unknown: its source became unreachable, or was interrupted in the hand-over."""
    error: str


class NodeCpu(TypedDict):
    """The CPU of one host, compared with the default CPU."""

    name: str
    cpu: Annotated[str, "The CPU's name, as the host's kernel has it."]
    accelerator: Annotated[str, "kvm or tcg; empty if it is not known yet."]
    unused_flags: Annotated[list[str], "What the default CPU would gain if all hosts were like it."]


class ClusterCpu(TypedDict):
    """The CPU that a new VM gets by default."""

    cpu_model: Annotated[str, "QEMU's CPU model, with the flags of its level and the mitigations."]
    level: Annotated[str, "x86-64-v2, x86-64-v3 or x86-64-v4."]
    cpu_flags: Annotated[list[str], "Its further flags, as QEMU names them."]
    paravirtual: Annotated[bool, "Whether it has KVM's paravirtual features."]
    cap: Annotated[str | None, "The level or model that it does not exceed; null without a cap."]
    nodes: list[NodeCpu]
    warning: Annotated[str, "Why it has no further flags although the hosts do; otherwise empty."]


class Balancing(TypedDict):
    """The settings and the state of automatic balancing."""

    enabled: bool
    interval_seconds: Annotated[float, "Seconds between two measurements, and between two checks."]
    max_copy_bytes: Annotated[int, "The most bytes of disks that one migration may copy."]
    node: Annotated[str | None, "The node that runs it; null while it is off."]
    checked_at: Annotated[float | None, "The last check of the loads; null before the first."]
    outcome: Annotated[str, "What that check did, or why it did nothing."]
    problem: Annotated[str, "Why this state may be out of date; otherwise empty."]
    overloaded: Annotated[list[str], "The overloaded hosts that no migration relieves, and why."]
    moves: Annotated[list[AutomaticMove], "The last 20 migrations, newest first."]
    limit_bytes_per_second: NotRequired[int]
    """The rate limit of a migration that nobody has ordered; 0: half of the link's speed."""
