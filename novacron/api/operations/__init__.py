"""The table of operations: what a node does for whoever may ask, whichever way they ask.

Importing it imports no web framework, no Pydantic and no records: every boot does so.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.alerts import Alerts
from novacron.api.operations.cluster import Cluster
from novacron.api.operations.images import Images
from novacron.api.operations.models import Models
from novacron.api.operations.node import Node
from novacron.api.operations.operation import Operation
from novacron.api.operations.placement import Placement
from novacron.api.operations.replicas import Replicas
from novacron.api.operations.shared_state import SharedState
from novacron.api.operations.status import Status
from novacron.api.operations.tasks import Tasks
from novacron.api.operations.tokens import Tokens
from novacron.api.operations.transfers import Transfers
from novacron.api.operations.trust import Trust
from novacron.api.operations.vms import Vms

if TYPE_CHECKING:
    from novacron.api.services import Services

__all__ = ["Operation", "table"]

_GROUPS = (
    Status,
    Alerts,
    Transfers,
    Tokens,
    Trust,
    Vms,
    Images,
    Replicas,
    Tasks,
    Node,
    Cluster,
    Placement,
    Models,
    SharedState,
)


def table(services: Services) -> tuple[Operation, ...]:
    """Every operation; its handlers work with *services*."""
    return tuple(operation for group in _GROUPS for operation in group(services).table())
