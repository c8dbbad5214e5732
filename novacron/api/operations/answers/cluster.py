"""Answer records of the operations on all nodes."""

from typing import Annotated, Literal

from pydantic import Field

from novacron.api.operations.answers.answer import Answer
from novacron.api.operations.answers.machines import Task, VmSummary
from novacron.api.operations.answers.node import MemberView

Status = Literal["up", "unknown", "older"]
_STATUS = "unknown: it does not answer this node. older: its release tells others nothing of its machines."


class NodeAnswer(Answer):
    """Whether another node has answered."""

    node_id: str
    name: str
    status: Status = Field(description=_STATUS)
    why: str = Field(description="Why nothing is known of it now; else empty.")
    heard_at: float | None = Field(
        description="When it answered last, in seconds since the epoch; null: not since this node started."
    )
    version: str | None = Field(description="Its release; null where it never said.")


class MissingNode(Answer):
    """A node whose part of the answer is missing."""

    node_id: str
    name: str
    reason: Literal["unreachable", "older", "failed"] = Field(
        description="older: its release cannot answer this. failed: it answered with an error."
    )
    why: str


MissingNodes = Annotated[
    list[MissingNode], Field(description="The nodes that could not be asked; empty: all answered.")
]


class ClusterVms(Answer):
    """The machines of a cluster."""

    vms: list[VmSummary] = Field(description="Those of the node that answers.")
    elsewhere: list[VmSummary] = Field(
        description="Those of all others. unknown: its node does not answer; the rest is as it was known last."
    )
    nodes: list[NodeAnswer] = Field(description="The other nodes.")


class DistantTask(Task):
    """A task of another node."""

    node: str = Field(description="Name of that node.")


class ClusterTasks(Answer):
    """The tasks of a cluster."""

    tasks: list[Task] = Field(description="Those of the node that answers.")
    elsewhere: list[DistantTask] = Field(description="Those of all others that answer.")
    missing_nodes: MissingNodes


class CountedVms(Answer):
    """How many machines a node has."""

    running: int
    all: int


class ClusterNode(MemberView):
    """A node, and its host. Null: it never said."""

    status: Status = Field(description=_STATUS)
    why: str = Field(description="Why it is not up; else empty.")
    heard_at: float | None = Field(
        description="When it answered last, in seconds since the epoch; null for this node."
    )
    seen_by: list[str] = Field(description="Names of the nodes that have a session with it.")
    not_seen_by: list[str] = Field(description="Names of those that have none.")
    vms: CountedVms | None
    cordoned: bool | None = Field(description="Whether it takes no new machines.")
    reason: str | None
    until: float | None = Field(description="When the cordon ends by itself; null: it does not.")
    memory_limit_bytes: int | None = Field(description="What machines may have of it together.")
    memory_committed_bytes: int | None = Field(description="What those that run have.")
    cpus_limit: int | None
    cpus_committed: int | None
    mode: str | None = Field(description="Its network mode.")
    version: str | None = Field(description="Its release.")
    labels: dict[str, str] | None
    cpus: int | None = Field(
        None, description="The host's CPUs; `cpus_limit` allows for overcommit."
    )
    memory_bytes: int | None = Field(None, description="The host's memory.")
    taken_vms: dict[str, str] = Field(
        {}, description="Its machines that others have started since it is lost: name to node."
    )
    in_doubt: bool = Field(
        False,
        description="Whether it fell silent together with half of the nodes or more: nothing is taken from it without a person's word, see `DELETE /cluster/nodes/{node}`.",
    )


class ClusterNodes(Answer):
    """The nodes of a cluster, the one that answers first."""

    nodes: list[ClusterNode]


class FormerHolder(Answer):
    """A VM that had a name."""

    id: str
    node: str = Field(description="Name of its node, which does not answer.")


class ReleasedName(Answer):
    """A name that is free for another VM."""

    name: str
    vms: list[FormerHolder]


class VmFate(Answer):
    """What becomes of a VM of a removed node."""

    id: str
    name: str
    fate: Literal["restarts", "recoverable", "lost"] = Field(
        description="restarts: on another node that has room. recoverable: by `vm.recover`."
    )
    why: str = Field(description="Why it is lost; else empty.")


class VmForecast(Answer):
    """What the loss of its node would mean for a VM with fail-over."""

    id: str
    name: str
    restarts_on: str | None = Field(description="The node that would take it; null: none.")
    why: str = Field(description="Why none would; else empty.")


class NodeLoss(Answer):
    """What the loss of one node would mean."""

    node_id: str
    name: str
    keeps_quorum: bool = Field(description="Whether the other voters would have a quorum.")
    vms_without_failover: int = Field(description="These would wait for the node.")
    vms: list[VmForecast] = Field(description="Its VMs with fail-over.")


class LossForecast(Answer):
    """The loss of each node that is up, one at a time."""

    nodes: list[NodeLoss]


class RemovedNode(Answer):
    """A node that was removed from the cluster."""

    node_id: str
    name: str
    vms: list[str] = Field(description="Names of its VMs that no other node has taken over so far.")
    fates: list[VmFate] = Field([], description="Those of them that the cluster has a record of.")


class ClusterBackupPart(Answer):
    """A part of a backup file."""

    id: str
    size_bytes: int = Field(description="Of the whole file.")
    records: int
    data: str = Field(description="Base64.")


class ClusterBackupUpload(Answer):
    """A backup file that is being sent."""

    id: str
    part_bytes: int = Field(description="The most that one request should carry, before base64.")


class ClusterRestore(Answer):
    """What a restore has put back, or would."""

    created: str = Field(description="When the backup was made.")
    records: int = Field(description="In the backup.")
    restored: dict[str, int] = Field(description="Numbers of records by collection.")
    tokens_left_out: int = Field(description="API tokens that with_tokens would restore.")
    dry_run: bool
