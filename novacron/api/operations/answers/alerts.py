"""Response records for alerts, alert rules and receivers."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.answers.answer import Answer, Moment


class Alert(Answer):
    """An alert rule whose condition is currently true."""

    name: str
    state: Literal["pending", "firing"] = Field(
        description="pending: the condition has not yet lasted for the rule's duration."
    )
    severity: str
    since: Moment
    summary: str
    description: str
    runbook: str
    labels: dict[str, str]


class AlertReceiver(Answer):
    """A destination for alert notifications."""

    kind: Literal["webhook", "mail", "alertmanager"]
    target: str
    sent_at: Moment | None
    error: str = Field(description="Why the last delivery failed; empty if it succeeded.")


class AlertDelivery(Answer):
    """The result of the last delivery to each receiver."""

    receivers: list[AlertReceiver]


class AlertList(AlertDelivery):
    """Active alerts: firing before pending, then by descending severity."""

    alerts: list[Alert]
    evaluated_at: Moment
    problems: list[str] = Field(description="Unusable alert rules, with the reason for each.")


class AlertRule(Answer):
    """The condition under which an alert fires."""

    name: str
    severity: str
    expression: str = Field(description="The condition, in PromQL.")
    for_seconds: float


class AlertRuleList(Answer):
    """The active alert rules."""

    rules: list[AlertRule]
