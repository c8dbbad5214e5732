"""Response records of cluster-wide operations."""

from typing import Annotated, Literal

from pydantic import Field

from novacron.api.operations.responses.condition import ConditionState, NodeCondition
from novacron.api.operations.responses.node import MemberView
from novacron.api.operations.responses.response import Response
from novacron.api.operations.responses.vms import Task, VmSummary

Status = Literal["up", "unknown", "older"]
_STATUS = (
    "unknown: unreachable from this node. older: its release does not report its VMs to peers."
)


class NodeAnswer(Response):
    """Whether a peer responded."""

    node_id: str
    name: str
    status: Status = Field(description=_STATUS)
    why: str = Field(description="Why the node's current state is unknown; otherwise empty.")
    heard_at: float | None = Field(
        description="Time of the node's last response, in seconds since the epoch; null if there was none since this node started."
    )
    version: str | None = Field(description="The node's release; null if never reported.")


class MissingNode(Response):
    """A node whose data is missing from the response."""

    node_id: str
    name: str
    reason: Literal["unreachable", "older", "failed"] = Field(
        description="older: the node's release does not support this request. failed: the node returned an error."
    )
    why: str


MissingNodes = Annotated[
    list[MissingNode], Field(description="Nodes that could not be queried; empty if all responded.")
]


class ClusterVms(Response):
    """The VMs of a cluster."""

    vms: list[VmSummary] = Field(description="The VMs of the responding node.")
    elsewhere: list[VmSummary] = Field(
        description="The VMs of all other nodes. If a node is unreachable, its VMs have the state unknown and their last known values."
    )
    nodes: list[NodeAnswer] = Field(description="The other nodes, and whether each responded.")


class DistantTask(Task):
    """A task of another node."""

    node: str = Field(description="Name of the node that runs the task.")


class ClusterTasks(Response):
    """The tasks of a cluster."""

    tasks: list[Task] = Field(description="The tasks of the responding node.")
    elsewhere: list[DistantTask] = Field(description="The tasks of all other reachable nodes.")
    missing_nodes: MissingNodes


class CountedVms(Response):
    """The number of VMs on a node."""

    running: int
    all: int


class ClusterNode(MemberView):
    """A node and its host. Values that the node never reported are null."""

    status: Status = Field(description=_STATUS)
    why: str = Field(description="Why the node is not up; otherwise empty.")
    heard_at: float | None = Field(
        description="Time of the node's last response, in seconds since the epoch; null for this node."
    )
    seen_by: list[str] = Field(description="Names of the nodes that have a session with this node.")
    not_seen_by: list[str] = Field(description="Names of the nodes not connected to this node.")
    vms: CountedVms | None
    cordoned: bool | None = Field(description="Whether the node refuses new VMs.")
    reason: str | None
    until: float | None = Field(description="When the cordon expires; null if it does not expire.")
    memory_limit_bytes: int | None = Field(description="Total memory that running VMs may use.")
    memory_committed_bytes: int | None = Field(description="Memory committed to running VMs.")
    cpus_limit: int | None
    cpus_committed: int | None
    mode: str | None = Field(description="Network mode: datacenter, internet or hybrid.")
    version: str | None = Field(description="The node's NovaCron release.")
    labels: dict[str, str] | None
    cpus: int | None = Field(
        None, description="The host's CPUs; `cpus_limit` allows for overcommit."
    )
    memory_bytes: int | None = Field(None, description="The host's memory.")
    taken_vms: dict[str, str] = Field(
        {},
        description="VMs that failed over from this node since it was lost: VM name to new node.",
    )
    in_doubt: bool = Field(
        False,
        description="Whether the node became unreachable together with half of the nodes or more. Its VMs do not fail over until an operator confirms the loss; see `DELETE /cluster/nodes/{node}`.",
    )
    condition: NodeCondition | None = Field(
        None, description="As in `GET /condition`; unknown if the node does not report it."
    )


class ClusterNodes(Response):
    """The nodes of a cluster, starting with the responding node."""

    nodes: list[ClusterNode]
    condition: ConditionState | None = Field(None, description="The worst of the nodes' states.")


class FormerHolder(Response):
    """A VM that held the released name."""

    id: str
    node: str = Field(description="Name of the VM's node, which is unreachable.")


class ReleasedName(Response):
    """A VM name that was released for reuse."""

    name: str
    vms: list[FormerHolder]


class VmFate(Response):
    """The outcome for a VM of a removed node."""

    id: str
    name: str
    fate: Literal["restarts", "recoverable", "lost"] = Field(
        description="restarts: the VM restarts on another node with capacity. recoverable: use `vm.recover`."
    )
    why: str = Field(description="Why the VM is lost; otherwise empty.")


class VmForecast(Response):
    """The predicted outcome for a fail-over VM if its node were lost."""

    id: str
    name: str
    restarts_on: str | None = Field(description="The VM's new node; null if there is none.")
    why: str = Field(description="Why no node could restart the VM; otherwise empty.")


class NodeLoss(Response):
    """The predicted effect of losing one node."""

    node_id: str
    name: str
    keeps_quorum: bool = Field(description="Whether the other voters would have a quorum.")
    vms_without_failover: int = Field(description="VMs that stay down until the node returns.")
    vms: list[VmForecast] = Field(description="The node's VMs that have fail-over enabled.")


class LossForecast(Response):
    """The predicted effect of losing each node that is up, one at a time."""

    nodes: list[NodeLoss]


class RemovedNode(Response):
    """A node that was removed from the cluster."""

    node_id: str
    name: str
    vms: list[str] = Field(description="Names of the node's VMs that have not failed over yet.")
    fates: list[VmFate] = Field(
        [], description="The outcome for each of those VMs that the cluster has a record of."
    )


class ClusterBackupPart(Response):
    """A part of a backup file."""

    id: str
    size_bytes: int = Field(description="Size of the whole backup file.")
    records: int
    data: str = Field(description="This part of the backup file, base64-encoded.")


class ClusterBackupUpload(Response):
    """A backup file upload in progress."""

    id: str
    part_bytes: int = Field(description="Maximum backup bytes per upload request, before base64.")


class ClusterRestore(Response):
    """The result of a cluster restore, or of its dry run."""

    created: str = Field(description="When the backup was created.")
    records: int = Field(description="Number of cluster state records in the backup.")
    restored: dict[str, int] = Field(description="Number of restored records, by collection.")
    tokens_left_out: int = Field(description="Skipped API tokens; with_tokens restores them.")
    dry_run: bool
    conflicts: list[str] = Field(description="Networks skipped because of newer ones, and why.")
