"""Answer records about alerts, their rules and their receivers."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.answers.answer import Answer, Moment


class Alert(Answer):
    """A rule whose condition holds."""

    name: str
    state: Literal["pending", "firing"] = Field(
        description="pending: not yet for as long as the rule asks."
    )
    severity: str
    since: Moment
    summary: str
    description: str
    runbook: str
    labels: dict[str, str]


class AlertReceiver(Answer):
    """Where alerts are sent."""

    kind: Literal["webhook", "mail", "alertmanager"]
    target: str
    sent_at: Moment | None
    error: str = Field(description="Why the last delivery failed; empty: it did not.")


class AlertDelivery(Answer):
    """How the last delivery to each receiver went."""

    receivers: list[AlertReceiver]


class AlertList(AlertDelivery):
    """Those that fire first, and among them the most severe."""

    alerts: list[Alert]
    evaluated_at: Moment
    problems: list[str] = Field(description="Rules that cannot be used, and why.")


class AlertRule(Answer):
    """When an alert fires."""

    name: str
    severity: str
    expression: str = Field(description="In PromQL.")
    for_seconds: float


class AlertRuleList(Answer):
    """The rules in force."""

    rules: list[AlertRule]
