"""Alerts across restarts of the node, and their labels beside those of a real Prometheus."""

from __future__ import annotations

import json
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from bench.processes import free_port
from novacron import observe
from novacron.config.schema import MonitoringSettings
from novacron.data_directory import DataDirectory
from novacron.monitoring import Monitoring
from novacron.monitoring.alerts import service
from novacron.monitoring.alerts.service import Alerting
from novacron.node.ready import jobs
from tests.api.stand_ins import IdentityStandIn, NodeStandIn
from tests.monitoring import servers
from tests.monitoring.servers import Inbox
from tests.waiting import wait_until

CAUSE = observe.Gauge("novacron_test_cause", "For these tests.", ("kind", "empty"))


def rule(name: str, **more: object) -> dict[str, object]:
    return {"alert": name, "expr": f'novacron_test_cause{{kind="{name}"}} > 0', **more}


def write_rules(path: Path, *rules: dict[str, object]) -> str:
    path.write_text(json.dumps({"groups": [{"name": "ours", "rules": rules}]}))
    return str(path)


def causes(*kinds: str) -> None:
    CAUSE.values = {(kind, ""): 1.0 for kind in kinds}


poll = partial(wait_until, every=0.05)


@pytest.fixture(autouse=True)
def only_our_rules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The shipped rules would see the metrics that other tests have left in this process."""
    monkeypatch.setattr(service.rules, "SHIPPED", Path(write_rules(tmp_path / "shipped.yaml")))


class Run:
    """One run of a node's alerts, an evaluation at a time."""

    def __init__(self, root: Path, inbox: Inbox, *rules: dict[str, object]) -> None:
        files = (write_rules(root / "rules.yaml", *rules),)
        settings = MonitoringSettings(alerts={"rule_files": files, "webhook": f"{inbox.url}/hook"})
        self.alerting = Alerting(settings, "a", time.time(), lambda: [CAUSE], root / "alerts.json")
        self._inbox = inbox

    async def step(self) -> list[list[str]]:
        """What the webhook gets."""
        self._inbox.messages.clear()
        await self.alerting.evaluate()
        for receiver in self.alerting._receivers:
            await self.alerting._send_alerts_to_receiver(receiver)
        return [
            sorted(f"{one['labels']['alertname']} {one['status']}" for one in message["alerts"])
            for message in self._inbox.messages
        ]

    async def active(self) -> set[tuple[str, str, float]]:
        view = await self.alerting.view()
        return {(one["name"], one["state"], one["since"]) for one in view["alerts"]}


async def test_a_restart_repeats_nothing_and_loses_nothing(tmp_path: Path, mock_clock) -> None:
    rules, file = (rule("Stays"), rule("Ends"), rule("Waits", **{"for": "1h"})), "alerts.json"
    with Inbox() as inbox:
        causes()
        first = Run(tmp_path, inbox, *rules)
        assert await first.step() == []
        assert not (tmp_path / file).exists()
        causes("Stays", "Ends", "Waits")
        assert await first.step() == [["Ends firing", "Stays firing"]]
        written = (tmp_path / file).stat().st_ino

        causes()  # Metrics are not there yet.
        second = Run(tmp_path, inbox, *rules)
        assert await second.step() == []
        causes("Stays", "Ends", "Waits")
        mock_clock.jump(600)
        assert await second.step() == []
        assert await second.active() == await first.active()
        assert (tmp_path / file).stat().st_ino == written
        causes("Stays")
        inbox.status = 503
        assert await second.step() == []

        inbox.status = 200
        third = Run(tmp_path, inbox, *rules)
        assert await third.step() == [["Ends resolved", "Stays firing"]]
        fourth = Run(tmp_path, inbox, *rules)
        assert await fourth.step() == []
        mock_clock.jump(4 * 3600)
        assert await fourth.step() == [["Stays firing"]]
        assert await Run(tmp_path, inbox).step() == [["Stays resolved"]]


async def test_an_unusable_state_file_stops_no_alert_and_is_mended(tmp_path: Path) -> None:
    (tmp_path / "alerts.json").mkdir()
    causes("Stays")
    with Inbox() as inbox:
        run = Run(tmp_path, inbox, rule("Stays"))
        assert await run.step() == [["Stays firing"]]
        assert "alerts.json" in str((await run.alerting.view())["problems"])
        (tmp_path / "alerts.json").rmdir()
        assert await run.step() == []
        assert not (await run.alerting.view())["problems"]
        assert await Run(tmp_path, inbox, rule("Stays")).step() == []
        (tmp_path / "alerts.json").write_text("{")
        assert await Run(tmp_path, inbox, rule("Stays")).step() == [["Stays firing"]]


@asynccontextmanager
async def node(root: Path, port: int, **alerts: object) -> AsyncIterator[None]:
    settings = MonitoringSettings(port=port, alerts={"interval": 0.2, **alerts})
    monitoring = Monitoring(None, settings, NodeStandIn(), IdentityStandIn(), DataDirectory(root))
    async with trio.open_nursery() as nursery:
        await monitoring.initialize(nursery)
        yield
        await monitoring.shutdown()
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_prometheus_sees_the_same_labels_and_alertmanager_hears_of_the_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service, "MIN_WARM_UP_SECONDS", 0.0)
    monkeypatch.setattr(jobs._runs, "values", {("sweep", "done", "sweep"): 1.0})
    ran = {"alert": "JobRan", "expr": 'novacron_job_runs_total{job="novacron",job_name="sweep"}'}
    path, port = tmp_path / "rules.yaml", free_port()
    write_rules(path, ran, rule("Ends"))
    causes("Ends")
    with ExitStack() as stack:
        manager = stack.enter_context(servers.alertmanager(tmp_path / "alertmanager"))
        prometheus = stack.enter_context(servers.prometheus(tmp_path / "tsdb", path, [port]))
        alerts = {"rule_files": (str(path),), "alertmanagers": (str(manager.base_url),)}

        def of_node() -> list[Any]:
            return manager.get("/api/v2/alerts").json()

        def of_prometheus() -> list[Any]:
            return prometheus.get("/api/v1/alerts").json()["data"]["alerts"]

        def labels(found: list[Any]) -> dict[str, Any]:
            return {one["labels"]["alertname"]: one["labels"] | {"instance": ""} for one in found}

        async with node(tmp_path, port, **alerts):
            await trio.to_thread.run_sync(poll, lambda: len(of_node()) == len(of_prometheus()) == 2)
            assert labels(of_node()) == labels(of_prometheus())
            assert labels(of_node())["JobRan"]["exported_job"] == "sweep"
        causes()
        async with node(tmp_path, port, **alerts):
            await trio.to_thread.run_sync(poll, lambda: labels(of_node()).keys() == {"JobRan"})
