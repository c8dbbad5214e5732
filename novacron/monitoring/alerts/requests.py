"""Request models for the cluster's alert receivers."""

from pydantic import Field

from novacron.monitoring.alerts.definition import ReceiverDefinition
from novacron.orchestration.frame.requests import Name, Request


class AddAlertReceiver(ReceiverDefinition, Request):
    """An alert receiver of all nodes, with its secrets."""


class OfAlertReceiver(Request):
    """Identifies an alert receiver of the cluster."""

    receiver: Name = Field(description="The receiver's name.")
