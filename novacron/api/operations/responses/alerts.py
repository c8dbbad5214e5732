"""Response records for alerts, alert rules and receivers."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.responses.response import Response, Timestamp


class Alert(Response):
    """An alert rule whose condition is currently true."""

    name: str
    state: Literal["pending", "firing"] = Field(
        description="pending: the condition has not yet lasted for the rule's duration."
    )
    severity: str
    since: Timestamp
    summary: str
    description: str
    runbook: str
    labels: dict[str, str]


class AlertReceiver(Response):
    """A destination for alert notifications."""

    kind: Literal["webhook", "mail", "alertmanager"]
    target: str
    sent_at: Timestamp | None
    error: str = Field(description="Why the last delivery failed; empty if it succeeded.")


class AlertDelivery(Response):
    """The result of the last delivery to each receiver."""

    receivers: list[AlertReceiver]


class AlertList(AlertDelivery):
    """Active alerts: firing before pending, then by descending severity."""

    alerts: list[Alert]
    evaluated_at: Timestamp
    problems: list[str] = Field(description="Unusable alert rules, with the reason for each.")


class AlertRule(Response):
    """The condition under which an alert fires."""

    name: str
    severity: str
    expression: str = Field(description="The alert's condition, in PromQL.")
    for_seconds: float


class AlertRuleList(Response):
    """The active alert rules."""

    rules: list[AlertRule]
