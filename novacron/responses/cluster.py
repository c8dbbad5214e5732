"""Responses of cluster-wide operations."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.condition import ConditionReason, ConditionState, NodeCondition
from novacron.responses.missing_nodes import MissingNodes
from novacron.responses.node import MemberView
from novacron.responses.plans import Planned, VmPromises
from novacron.responses.tasks import Task
from novacron.responses.vms import VmSummary
from novacron.units import VmId

Status = Annotated[
    Literal["up", "unknown", "older"],
    "unknown: unreachable from this node. older: its release does not report its VMs to peers.",
]

Outage = Literal["down", "stopped", "unreachable"]


class NodeAnswer(TypedDict):
    """Whether a peer responded."""

    node_id: str
    name: str
    status: Status
    why: Annotated[str, "Why the node's current state is unknown; otherwise empty."]
    heard_at: float | None
    """Time of the node's last response, in seconds since the epoch; null if there was none since this node started."""
    version: Annotated[str | None, "The node's release; null if never reported."]


class ClusterVms(TypedDict):
    """The VMs of a cluster."""

    vms: Annotated[list[VmSummary], "The VMs of the responding node."]
    elsewhere: list[VmSummary]
    """The VMs of all other nodes. If a node is unreachable, its VMs have the state unknown and their last known values."""
    nodes: Annotated[list[NodeAnswer], "The other nodes, and whether each responded."]


class DistantTask(Task):
    """A task of another node."""


class ClusterTasks(TypedDict):
    """The tasks of a cluster."""

    tasks: Annotated[list[Task], "The tasks of the responding node."]
    elsewhere: Annotated[list[DistantTask], "The tasks of all other reachable nodes."]
    missing_nodes: MissingNodes


class CountedVms(TypedDict):
    """The number of VMs on a node."""

    running: int
    all: int


class ClusterNode(MemberView):
    """A node and its host. Values that the node never reported are null."""

    status: Status
    why: Annotated[str, "Why the node is not up; otherwise empty."]
    heard_at: float | None
    """Time of the node's last response, in seconds since the epoch; null for this node."""
    seen_by: Annotated[list[str], "Names of the nodes that have a session with this node."]
    not_seen_by: Annotated[list[str], "Names of the nodes not connected to this node."]
    vms: CountedVms | None
    cordoned: Annotated[bool | None, "Whether the node refuses new VMs."]
    reason: str | None
    until: Annotated[float | None, "When the cordon expires; null if it does not expire."]
    memory_limit_bytes: Annotated[
        int | None, "Total memory that the running VMs and one more may use."
    ]
    memory_reserved_bytes: NotRequired[int | None]
    """Memory that the host keeps back for itself and for the QEMUs of its running VMs."""
    memory_committed_bytes: Annotated[int | None, "Memory committed to running VMs."]
    cpus_limit: int | None
    cpus_committed: int | None
    mode: Annotated[str | None, "Network mode: datacenter, internet or hybrid."]
    version: Annotated[str | None, "The node's NovaCron release."]
    labels: dict[str, str] | None
    cpus: NotRequired[Annotated[int | None, "The host's CPUs; `cpus_limit` allows for overcommit."]]
    memory_bytes: NotRequired[Annotated[int | None, "The host's memory."]]
    taken_vms: NotRequired[dict[str, str]]
    """VMs that failed over from this node since it was lost: VM name to new node."""
    in_doubt: NotRequired[bool]
    """Whether the node became unreachable together with half of the nodes or more. Its VMs do not fail over until an operator confirms the loss; see `DELETE /cluster/nodes/{node}`."""
    condition: NotRequired[NodeCondition | None]
    """As in `GET /condition`; unknown if the node does not report it."""
    outage: NotRequired[Outage | None]
    """Why the node does not respond; null if it does. down: most nodes respond, and none reaches it. stopped: it has announced its stop, or was drained. unreachable: it may be running."""


class RecoverableVm(TypedDict):
    """A VM of an absent node that does not fail over, but that another node can run."""

    id: str
    name: str
    node: Annotated[str, "Name of the absent node."]
    replica_node: Annotated[str | None, "Name of the node with its replica, if it has one."]


class Consequence(ConditionReason):
    """A reason in a node's condition that follows from what a headline says."""

    node: Annotated[str, "The name of that node."]


class Headline(TypedDict):
    """Something that has happened to the cluster, in a few sentences for people."""

    code: Annotated[str, "Stable code, such as `node.down`, or that of a condition's reason."]
    severity: Literal["critical", "warning", "info"]
    text: Annotated[str, "Times in it have the form 2026-01-31T17:55:00Z."]
    remedy: Annotated[str, "What to do; may be empty."]
    nodes: Annotated[list[str], "Names of the nodes that it is about."]
    recoverable: Annotated[list[RecoverableVm], "Up to ten VMs for `vm.recover`."]
    consequences: NotRequired[
        Annotated[list[Consequence], "Worst first; absent if there are none."]
    ]


class ClusterNodes(TypedDict):
    """The nodes of a cluster, starting with the responding node."""

    nodes: list[ClusterNode]
    condition: NotRequired[Annotated[ConditionState | None, "The worst of the nodes' states."]]
    headlines: NotRequired[list[Headline]]
    """What has happened, causes first. A member gets only what concerns their VMs."""
    verdict: NotRequired[ConditionState | None]
    """Like `condition`, but a node that does not respond counts with its headline's severity."""


class FormerHolder(TypedDict):
    """A VM that held the released name."""

    id: str
    node: Annotated[str, "Name of the VM's node, which is unreachable."]


class ReleasedName(TypedDict):
    """A VM name that was released for reuse."""

    name: str
    vms: list[FormerHolder]


class FormerVmName(TypedDict):
    """A name that a VM had before it was renamed, moved or restored."""

    name: Annotated[str, "The former full name, in lower case."]
    vm: Annotated[str | None, "The VM's present name; null if the caller may not see its project."]
    vm_id: Annotated[str | None, "The VM's id; null like `vm`."]
    vm_created_at: Annotated[float | None, "Seconds since the epoch; null like `vm`."]


class FormerVmNames(TypedDict):
    """The former names of the VMs of this site, also of those that another site runs now."""

    names: list[FormerVmName]


class VmFate(TypedDict):
    """The outcome for a VM of a removed node."""

    id: str
    name: str
    fate: Literal["restarts", "recoverable", "lost"]
    """restarts: the VM restarts on another node with capacity. recoverable: use `vm.recover`."""
    why: Annotated[str, "Why the VM is lost; otherwise empty."]


class VmForecast(TypedDict):
    """The predicted outcome for a fail-over VM if its node were lost."""

    id: VmId
    name: str
    restarts_on: Annotated[str | None, "The VM's new node; null if there is none."]
    why: Annotated[str, "Why no node could restart the VM; otherwise empty."]


class NodeLoss(TypedDict):
    """The predicted effect of losing one node."""

    node_id: str
    name: str
    keeps_quorum: Annotated[bool, "Whether the other voters would have a quorum."]
    vms_without_failover: Annotated[int, "VMs that stay down until the node returns."]
    vms: Annotated[list[VmForecast], "The node's VMs that have fail-over enabled."]


class LossForecast(TypedDict):
    """The predicted effect of losing each node that is up, one at a time."""

    nodes: list[NodeLoss]


class VmCheck(VmPromises):
    """What holds for one VM of the cluster."""

    id: str
    name: str
    node: Annotated[str, "Name of the VM's node."]
    ok: Annotated[bool, "Whether all its `promises` hold."]


class VmChecks(TypedDict):
    """What holds for the VMs of the cluster."""

    ok: Annotated[bool, "Whether all that could be checked holds."]
    vms: Annotated[list[VmCheck], "Sorted by name."]
    unchecked: Annotated[list[str], "What could not be checked, such as a node that is down."]
    forecast: NotRequired[list[NodeLoss]]
    """As in `GET /cluster/forecast`. Absent with `ids`, for the members of projects, outside a cluster, and if it has failed."""


class LostCopy(TypedDict):
    """The copy of another site's VM, which gets no round until it is discarded."""

    name: Annotated[str, "The VM's full name at its primary site."]
    site: Annotated[str, "That site."]


class RemovedNode(Planned):
    """A node that was removed from the cluster."""

    node_id: str
    name: str
    vms: Annotated[list[str], "Names of the node's VMs that have not failed over yet."]
    fates: NotRequired[list[VmFate]]
    """The outcome for each of those VMs that the cluster has a record of."""
    lost_copies: NotRequired[Annotated[list[LostCopy], "The copies of other sites that it held."]]


class RecordNote(TypedDict):
    """A record that a cluster restore brings back, or that a cluster backup lacks."""

    kind: Annotated[str, "The record's collection, such as backup-targets."]
    text: str
    command: Annotated[str, "Adds the record again, or puts it in force again; may be empty."]


class ClusterBackupPart(TypedDict):
    """A part of a backup file."""

    id: str
    size_bytes: Annotated[int, "Size of the whole backup file."]
    records: int
    data: Annotated[str, "This part of the backup file, base64-encoded."]
    lacking: NotRequired[Annotated[list[RecordNote], "What the cluster has and the file lacks."]]


class ClusterBackupUpload(TypedDict):
    """A backup file upload in progress."""

    id: str
    part_bytes: Annotated[int, "Maximum backup bytes per upload request, before base64."]


class ClusterRestore(TypedDict):
    """The result of a cluster restore, or of its dry run."""

    created: Annotated[str, "When the backup was created."]
    records: Annotated[int, "Number of cluster state records in the backup."]
    restored: Annotated[dict[str, int], "Number of restored records, by collection."]
    tokens_left_out: Annotated[int, "Skipped API tokens; with_tokens restores them."]
    dry_run: bool
    conflicts: Annotated[list[str], "Records and rights that were skipped, and why."]
    people_left_out: NotRequired[Annotated[int, "Skipped users and groups."]]
    revived: NotRequired[Annotated[list[RecordNote], "What returns, or replaces a record."]]
    lacking: NotRequired[Annotated[list[RecordNote], "What neither the file nor the cluster has."]]
    names_what_it_lacks: NotRequired[bool]
    """False for the file of an earlier release; `lacking` then has every kind that no file holds."""
