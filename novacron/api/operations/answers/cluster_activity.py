"""Answer records with the events, alerts and audit records of all nodes."""

from pydantic import Field

from novacron.api.operations.answers.alerts import Alert, AlertReceiver
from novacron.api.operations.answers.answer import Answer, Object
from novacron.api.operations.answers.cluster import MissingNodes
from novacron.api.operations.answers.machines import EventView


class _OnNode(Answer):
    node: str = Field(description="The name of the node that reports it.")
    node_id: str


class _Paged(Answer):
    cursor: str = Field(description="Continues after this page, with the same filters.")
    more: bool = Field(description="Whether the nodes that answered have more already.")


class ClusterEvent(_OnNode, EventView):
    """A change on one node. Each node numbers its own."""


class ClusterEvents(_Paged):
    """Events of all nodes, oldest first."""

    events: list[ClusterEvent]
    lost: list[str] = Field(
        description="Names of the nodes that have restarted or dropped events since the cursor."
    )
    missing_nodes: MissingNodes


class ClusterAlert(_OnNode, Alert):
    """An alert of one node."""


class ClusterAlertReceiver(_OnNode, AlertReceiver):
    """Where one node sends its alerts."""


class ClusterAlertProblem(_OnNode):
    """A rule that one node cannot use."""

    problem: str


class ClusterAlerts(Answer):
    """Alerts of all nodes: firing ones first, and among them the most severe."""

    alerts: list[ClusterAlert]
    receivers: list[ClusterAlertReceiver]
    problems: list[ClusterAlertProblem]
    missing_nodes: MissingNodes


class ClusterAudit(_Paged):
    """Audit records of all nodes, newest first."""

    records: list[Object] = Field(
        description="As in `docs/guide/audit.md`, plus `node` and `node_id`, which the hash does not cover."
    )
    damaged: list[str] = Field(description="Names of the nodes that left out damaged records.")
    missing_nodes: MissingNodes
