"""Computes alert states (pending, firing, resolved) from samples and the time."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from novacron.monitoring.alerts.promql import Labels, MetricHistory, PromqlQuery, Sample
from novacron.monitoring.alerts.templates import expand
from novacron.record import Record

SEVERITIES = ("info", "warning", "critical")


class Rule(Record):
    name: str
    query: PromqlQuery
    for_seconds: float
    labels: dict[str, str]
    annotations: dict[str, str]


class Alert(Record):
    labels: dict[str, str]  # includes alertname
    annotations: dict[str, str]
    state: str  # pending, firing or resolved
    since: float
    resolved_at: float | None = None

    @property
    def key(self) -> Labels:
        """The alert's label set, which identifies it."""
        return frozenset(self.labels.items())

    @property
    def name(self) -> str:
        return self.labels["alertname"]

    @property
    def summary(self) -> str:
        """The alert's summary annotation, or else its name."""
        return self.annotations.get("summary", self.name)

    @property
    def rank(self) -> int:
        """The index in :data:`SEVERITIES`; an unknown severity ranks highest, so it is sent."""
        severity = self.labels.get("severity", "").lower()
        return SEVERITIES.index(severity if severity in SEVERITIES else "critical")


def _longest_range_per_metric(rules: Sequence[Rule]) -> dict[str, float]:
    """Return how many seconds of history the alert rules need of each metric."""
    # Sorted, so that the longest range of each metric wins.
    return dict(sorted(pair for rule in rules for pair in rule.query.ranges.items()))


class AlertEvaluator:
    """Tracks the alerts of *rules* in a process that started at *since*."""

    def __init__(self, rules: Sequence[Rule], since: float) -> None:
        self.rules = rules
        self._history = MetricHistory(_longest_range_per_metric(rules), since)
        self.active: dict[Labels, Alert] = {}
        self.problems: list[str] = []

    def replace_rules(self, rules: Sequence[Rule]) -> None:
        """Replace the rules. Alerts of removed rules resolve at the next step."""
        self.rules = rules
        self._history.change_ranges(_longest_range_per_metric(rules))

    def step(
        self, now: float, samples: Iterable[Sample], held: Collection[Labels] = ()
    ) -> list[Alert]:
        """Evaluate the rules on new samples; return the alerts that began firing or resolved.

        Active alerts in *held* keep their state regardless of the samples, if their rule exists.
        """
        self._history.add_samples(now, samples)
        active: dict[Labels, Alert] = {}
        problems = []
        for rule in self.rules:
            try:
                found = rule.query.evaluate(self._history)
            except ValueError as exc:
                problems.append(f"cannot evaluate rule {rule.name}: {exc}")
                active |= {key: one for key, one in self.active.items() if one.name == rule.name}
                continue
            for labels, value in found.items():
                alert = self._build_alert(rule, dict(labels), value, now)
                active[alert.key] = alert
        names = {rule.name for rule in self.rules}
        active |= {
            key: one for key, one in self.active.items() if key in held and one.name in names
        }
        before = self.firing_alerts()
        self.active, self.problems = active, problems
        after = self.firing_alerts()
        return [alert for key, alert in after.items() if key not in before] + [
            alert._replace(state="resolved", resolved_at=max(now, alert.since))
            for key, alert in before.items()
            if key not in after
        ]

    def firing_alerts(self) -> dict[Labels, Alert]:
        return {key: alert for key, alert in self.active.items() if alert.state == "firing"}

    def _build_alert(self, rule: Rule, labels: dict[str, str], value: float, now: float) -> Alert:
        """Build the pending or firing alert for a series that matches *rule*."""
        added, annotations = (
            {name: expand(text, labels, value) for name, text in templates.items()}
            for templates in (rule.labels, rule.annotations)
        )
        # To Prometheus, an empty label is no label.
        merged = {name: text for name, text in (labels | added).items() if text}
        alert = Alert(merged | {"alertname": rule.name}, annotations, "pending", now)
        known = self.active.get(alert.key, alert)
        since = min(known.since, now)
        fires = known.state == "firing" or now - since >= rule.for_seconds
        return alert._replace(since=since, state="firing" if fires else "pending")
