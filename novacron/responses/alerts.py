"""Responses for alerts, alert rules and receivers."""

from typing import Annotated, Literal, TypedDict

from novacron.responses.fields import Timestamp


class Alert(TypedDict):
    """An alert rule whose condition is currently true."""

    name: str
    state: Annotated[
        Literal["pending", "firing"],
        "pending: the condition has not yet lasted for the rule's duration.",
    ]
    severity: str
    since: Timestamp
    summary: str
    description: str
    runbook: str
    labels: dict[str, str]


class AlertReceiver(TypedDict):
    """A destination for alert notifications."""

    kind: Literal["webhook", "mail", "alertmanager"]
    target: str
    sent_at: Timestamp | None
    error: Annotated[str, "Why the last delivery failed; empty if it succeeded."]


class AlertDelivery(TypedDict):
    """The result of the last delivery to each receiver."""

    receivers: list[AlertReceiver]


class AlertList(AlertDelivery):
    """Active alerts: firing before pending, then by descending severity."""

    alerts: list[Alert]
    evaluated_at: Timestamp
    problems: Annotated[list[str], "Unusable alert rules, with the reason for each."]


class AlertRule(TypedDict):
    """The condition under which an alert fires."""

    name: str
    severity: str
    expression: Annotated[str, "The alert's condition, in PromQL."]
    for_seconds: float


class AlertRuleList(TypedDict):
    """The active alert rules."""

    rules: list[AlertRule]
