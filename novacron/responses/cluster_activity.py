"""Responses for the events, alerts and audit records of all nodes."""

from typing import Annotated, TypedDict

from novacron.responses.alerts import Alert, AlertReceiver
from novacron.responses.fields import Object
from novacron.responses.missing_nodes import MissingNodes
from novacron.responses.tasks import EventView


class OnNode(TypedDict):
    node: Annotated[str, "Name of the reporting node."]
    node_id: str


class _Paged(TypedDict):
    cursor: Annotated[str, "Pass this with the same filters to get the next page."]
    more: Annotated[bool, "Whether the responding nodes have another page of results."]


class ClusterEvent(EventView, OnNode):
    """An event on one node. Event numbers are per node."""


class ClusterEvents(_Paged):
    """Events of all nodes, oldest first."""

    events: list[ClusterEvent]
    lost: list[str]
    """Names of the nodes that have restarted or dropped events since the cursor."""
    missing_nodes: MissingNodes


class ClusterAlert(Alert, OnNode):
    """An alert of one node."""


class ClusterAlertReceiver(AlertReceiver, OnNode):
    """An alert receiver of one node."""


class ClusterAlertProblem(OnNode):
    """An alert rule that one node cannot use."""

    problem: str


class ClusterAlerts(TypedDict):
    """Alerts of all nodes: firing before pending, then by descending severity."""

    alerts: list[ClusterAlert]
    receivers: list[ClusterAlertReceiver]
    problems: list[ClusterAlertProblem]
    missing_nodes: MissingNodes


class ClusterAudit(_Paged):
    """Audit records of all nodes, newest first."""

    records: list[Object]
    """As in `docs/reference/audit.md`, plus `node` and `node_id`, which the hash does not cover."""
    damaged: Annotated[list[str], "Nodes that skipped corrupt audit records."]
    missing_nodes: MissingNodes
