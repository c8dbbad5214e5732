"""Evaluates alert rules periodically, and reports changes to the log and the receivers."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from novacron.config.schema import MonitoringSettings
from novacron.errors import ConflictError, MonitoringError
from novacron.monitoring import exposition
from novacron.monitoring.alerts import notifiers, receivers, rules
from novacron.monitoring.alerts.cluster_receivers import (
    ClusterReceivers,
    destinations_of,
    not_loaded_error,
)
from novacron.monitoring.alerts.core import SEVERITIES, Alert, AlertEvaluator
from novacron.monitoring.alerts.grouping import GROUPED, with_groups
from novacron.monitoring.alerts.notifiers import ActiveAlert, ActiveAlerts, Share
from novacron.monitoring.alerts.promql import Labels
from novacron.monitoring.alerts.state_file import AlertState, AlertStateFile
from novacron.monitoring.series import Series
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.pacing import clock

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.alerts")

MIN_WARM_UP_SECONDS = 5.0
"""After a restart, alerts keep their state for two intervals and at least this long. Metrics of VMs
and peers appear only after READY; without them an alert would resolve, and then fire again."""


class NoReceiverError(MonitoringError, ConflictError):
    """A test alert was requested, but no receiver is configured."""

    code = "monitoring.no_receiver"


class Alerting:
    """Evaluates and delivers the alerts of a *node* that started at *since*.

    The constructor blocks, reading the saved alerts and, unless *rule_set* is given, the rules.
    The receivers are those of *settings*, and those in the records of *cluster*. *ask_peers*
    returns the other nodes' alerts, by name.
    """

    def __init__(
        self,
        settings: MonitoringSettings,
        node: str,
        since: float,
        series: Callable[[], list[Series]],
        state_path: Path,
        rule_set: rules.RuleSet | None = None,
        *,
        cluster: ClusterRecords | None = None,
        ask_peers: Callable[[], Awaitable[Mapping[str, ActiveAlerts]]] | None = None,
    ) -> None:
        self._ask_peers = ask_peers
        self._min_rank = SEVERITIES.index(settings.alerts.min_severity)
        self._undecided: set[Labels] = set()
        self._interval = settings.alerts.interval
        self._node = node
        self._series = series
        found, self.problems = rule_set or rules.load(
            settings.alerts.rule_files, settings.alerts.ignore
        )
        self._evaluation = AlertEvaluator(found, since)
        self._metrics = {name for rule in found for name in rule.query.ranges}
        self._configured = receivers.configured_alert_receivers(settings, node)
        self._receivers = self._configured
        self._evaluated = trio.Event()
        self._evaluated_at = since
        self._file = AlertStateFile(state_path)
        self._restored = self._file.load()
        self._evaluation.active = {alert.key: alert for alert in self._restored.active}
        self._cluster_receivers = ClusterReceivers(
            cluster or ClusterRecords(None), settings, node, self._restored.receivers
        )
        self._warm_at: float | None = None
        self._stepping = trio.Lock()
        self._wakeup = trio.Event()

    async def replace_rules(self, rule_set: rules.RuleSet) -> None:
        """Replace the alert rules and evaluate them at once."""
        async with self._stepping:
            found, self.problems = rule_set
            self._evaluation.replace_rules(found)
            self._metrics = {name for rule in found for name in rule.query.ranges}
        self._wakeup.set()

    async def run(self) -> None:
        """Evaluate the alert rules at each interval and deliver the alerts, forever."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cluster_receivers.follow, lambda: self._wakeup.set())
            await self._evaluate_and_deliver_forever()

    async def _evaluate_and_deliver_forever(self) -> None:
        while True:
            self._wakeup = trio.Event()
            await self.evaluate()
            # Before the delivery: a crash may repeat a message, but loses none.
            await self._save_alert_state()
            async with trio.open_nursery() as nursery:
                for receiver in self._receivers:
                    nursery.start_soon(self._send_alerts_to_receiver, receiver)
                with trio.move_on_after(self._interval):
                    await self._wakeup.wait()

    async def _refresh_receivers(self) -> None:
        of_cluster = await self._cluster_receivers.beside(self._configured)
        self._receivers = [*self._configured, *of_cluster]

    async def _send_alerts_to_receiver(self, receiver: receivers.AlertReceiver) -> None:
        await receiver.update(self._evaluation.firing_alerts())
        await self._save_alert_state()

    async def _save_alert_state(self) -> None:
        states = {receiver.id: receiver.persistent_state() for receiver in self._receivers}
        await self._file.save(AlertState(list(self._evaluation.active.values()), states))

    def _restore_receivers(self) -> float:
        """Restore the receivers' saved state; return when the warm-up ends, on Trio's clock."""
        for receiver in self._configured:
            if (state := self._restored.receivers.get(receiver.id)) is not None:
                receiver.restore(state)
        return trio.current_time() + max(MIN_WARM_UP_SECONDS, 2 * self._interval)

    async def evaluate(self) -> list[Alert]:
        """Evaluate the rules once; queue and return the alerts that changed."""
        await self._refresh_receivers()
        if self._warm_at is None:
            self._warm_at = self._restore_receivers()
        warming = trio.current_time() < self._warm_at
        held = {alert.key for alert in self._restored.active} if warming else set()
        now = clock.wall()
        async with self._stepping:
            changed = await trio.to_thread.run_sync(
                self._evaluate_rules_on_metrics, now, self._series(), held
            )
        self._evaluated_at = now
        self._evaluated.set()
        self._undecided = {alert.key for alert in changed}
        shares: dict[str, Share] = {}
        try:
            shares = await self._read_shares()
        finally:
            # Also if the component stops meanwhile, as the rules report a change only once.
            firing, self._undecided = self._evaluation.firing_alerts(), set()
            for receiver in self._receivers:
                receiver.queue(changed, firing, shares.get(receiver.id, Share()))
        for alert in changed:
            level = logging.WARNING if alert.state == "firing" and alert.rank else logging.INFO
            log.log(level, "%s: %s", alert.state, alert.summary, extra={"alert": alert.name})
        return changed

    async def _read_shares(self) -> dict[str, Share]:
        """Return what this node has to tell each receiver, by id, of the faults that others see."""
        if all(alert.name not in GROUPED for alert in self._evaluation.firing_alerts().values()):
            return {}
        if not (audiences := await self._audiences()):
            return {}
        others = await self._ask_peers() if self._ask_peers else {}
        reports = {**others, self._node: self._report(audiences)}
        return {
            receiver.id: notifiers.share_of(self._node, audience, reports, clock.wall())
            for receiver, audience in audiences.items()
        }

    async def _audiences(self) -> dict[receivers.AlertReceiver, str]:
        return {
            receiver: audience
            for receiver in self._receivers
            if not receiver.groups_alerts
            and (audience := notifiers.audience_of(await destinations_of([receiver])))
        }

    async def report(self) -> ActiveAlerts:
        """Return what another node needs to decide which of the two notifies a receiver."""
        return self._report(await self._audiences())

    def _report(self, audiences: Mapping[receivers.AlertReceiver, str]) -> ActiveAlerts:
        def notified_of(alert: Alert) -> list[str]:
            if alert.key in self._undecided:
                return []
            return [audience for one, audience in audiences.items() if one.has_sent(alert)]

        active = [alert for alert in self._evaluation.active.values() if alert.name in GROUPED]
        return ActiveAlerts(
            alerts=tuple(ActiveAlert.of(alert, notified_of(alert)) for alert in active),
            audiences=frozenset(name for one, name in audiences.items() if not one.is_failing),
            min_rank=self._min_rank,
        )

    def _evaluate_rules_on_metrics(
        self, now: float, series: list[Series], held: set[Labels]
    ) -> list[Alert]:
        # What a Prometheus that scrapes this node would add.
        target = {"job": "novacron", "instance": self._node}
        # The rules read few metrics. A sample's name is its metric's, perhaps with a suffix.
        stems = self._metrics | {name.rpartition("_")[0] for name in self._metrics}
        series = [metric for metric in series if metric.name in stems]
        samples = [
            (sample.name, _scraped_labels(sample.labels, target), float(sample.value))
            for family in exposition.build_prometheus_registry(series).collect()
            for sample in family.samples
            if sample.name in self._metrics
        ]
        return self._evaluation.step(
            now, [*samples, ("up", _scraped_labels({}, target), 1.0)], held
        )

    async def view(self) -> responses.AlertList:
        """Return the active alerts, the receivers and any problems, for the API."""
        await self._evaluated.wait()
        active = self._evaluation.active.values()
        unsaved = [self._file.failure] if self._file.failure else []
        listed: list[responses.Alert] = [
            {
                "name": alert.name,
                "state": "firing" if alert.state == "firing" else "pending",
                "severity": alert.labels.get("severity", ""),
                "since": alert.since,
                "summary": alert.summary,
                "description": alert.annotations.get("description", ""),
                "runbook": alert.annotations.get("runbook", ""),
                "labels": alert.labels,
            }
            for alert in sorted(active, key=lambda one: (one.state, -one.rank, one.since))
        ]
        return {
            "alerts": with_groups(listed),
            "evaluated_at": self._evaluated_at,
            "receivers": [receiver.view() for receiver in self._receivers],
            "problems": [*self.problems, *self._evaluation.problems, *unsaved],
        }

    def firing(self) -> list[tuple[str, str, str]]:
        """Return the name, severity and summary of each firing alert, the most severe first."""
        return [
            (alert.name, alert.labels.get("severity", ""), alert.summary)
            for alert in sorted(self._evaluation.active.values(), key=lambda one: -one.rank)
            if alert.state == "firing"
        ]

    def rules(self) -> responses.AlertRuleList:
        """Return the loaded alert rules, for the API."""
        return {
            "rules": [
                {
                    "name": rule.name,
                    "severity": rule.labels.get("severity", ""),
                    "expression": rule.query.text,
                    "for_seconds": rule.for_seconds,
                }
                for rule in self._evaluation.rules
            ]
        }

    async def test(self, caller: str) -> responses.AlertDelivery:
        """Send a test alert to each receiver. Raises NoReceiverError."""
        await self._cluster_receivers.fetch_keys()
        await self._refresh_receivers()
        if not (tested := self._receivers):
            if self._cluster_receivers.are_unknown:
                raise not_loaded_error()
            raise NoReceiverError(
                "cannot send a test alert",
                why="no receiver is configured",
                remedy="add one with `novacron alerts receiver add`",
            )
        labels = {"alertname": "NovaCronTest", "severity": "warning", "job": "novacron"}
        summary = f"test alert from {self._node}, requested by {caller}; no action is needed"
        alert = Alert(labels, {"summary": summary}, "firing", clock.wall())
        async with trio.open_nursery() as nursery:
            for receiver in tested:
                nursery.start_soon(receiver.test, alert)
        return {"receivers": [receiver.view() for receiver in tested]}


def _scraped_labels(exposed: Mapping[str, str], target: Mapping[str, str]) -> Labels:
    """Return a sample's labels as Prometheus stores them: none empty, collisions renamed."""
    labels = {name: value for name, value in exposed.items() if value}
    for name in target.keys() & labels.keys():
        renamed = name
        while renamed in labels:
            renamed = f"exported_{renamed}"
        labels[renamed] = labels[name]
    return frozenset({**labels, **target}.items())
