"""Response records for the events, alerts and audit records of all nodes."""

from pydantic import Field

from novacron.api.operations.responses.alerts import Alert, AlertReceiver
from novacron.api.operations.responses.cluster import MissingNodes
from novacron.api.operations.responses.response import Object, Response
from novacron.api.operations.responses.vms import EventView


class _OnNode(Response):
    node: str = Field(description="Name of the reporting node.")
    node_id: str


class _Paged(Response):
    cursor: str = Field(description="Pass this with the same filters to get the next page.")
    more: bool = Field(description="Whether the responding nodes have another page of results.")


class ClusterEvent(_OnNode, EventView):
    """An event on one node. Event numbers are per node."""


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
    """An alert receiver of one node."""


class ClusterAlertProblem(_OnNode):
    """An alert rule that one node cannot use."""

    problem: str


class ClusterAlerts(Response):
    """Alerts of all nodes: firing before pending, then by descending severity."""

    alerts: list[ClusterAlert]
    receivers: list[ClusterAlertReceiver]
    problems: list[ClusterAlertProblem]
    missing_nodes: MissingNodes


class ClusterAudit(_Paged):
    """Audit records of all nodes, newest first."""

    records: list[Object] = Field(
        description="As in `docs/guide/audit.md`, plus `node` and `node_id`, which the hash does not cover."
    )
    damaged: list[str] = Field(description="Nodes that skipped corrupt audit records.")
    missing_nodes: MissingNodes
