"""Responses for alerts, alert rules and receivers."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.fields import Timestamp


class Alert(TypedDict):
    """An alert rule whose condition is currently true."""

    name: str
    state: Literal["pending", "firing"]
    """pending: the condition has not yet lasted for the rule's duration."""
    severity: str
    since: Timestamp
    summary: str
    description: str
    runbook: str
    labels: dict[str, str]
    group: NotRequired[str]
    """The fault that it shares with other alerts of the list, such as `host node-b`."""
    leads: NotRequired[Annotated[bool, "Whether it is the one alert that stands for its group."]]


class AlertReceiver(TypedDict):
    """A destination for alert notifications."""

    kind: Literal["webhook", "mail", "alertmanager"]
    target: str
    sent_at: Timestamp | None
    error: Annotated[str, "Why the last delivery failed; empty if it succeeded."]
    name: NotRequired[Annotated[str, "Absent for a receiver in the node's configuration."]]


class StoredAlertReceiver(TypedDict):
    """An alert receiver of all nodes, without its secrets."""

    name: str
    kind: Literal["webhook", "mail", "alertmanager"]
    server: Annotated[str, "The host, with its port if one was given. A URL's path is not shown."]
    to: Annotated[list[str], "The recipients of mail."]
    warnings: NotRequired[list[str]]
    """Only when it is added: the nodes that cannot connect to it, or were not tried."""


class StoredAlertReceiverList(TypedDict):
    """The cluster's alert receivers, by name."""

    receivers: list[StoredAlertReceiver]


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
