"""Two real nodes move a file and a machine, watched by a collector, Prometheus and Alertmanager."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx
import pytest

from guest.build import APPEND, build
from novacron.api.operations import response_models
from novacron.data_directory import DataDirectory
from tests.integration.node_process import REPOSITORY
from tests.integration.two_nodes import LocalNode, Pair
from tests.monitoring import servers
from tests.monitoring.servers import Inbox, attributes
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

CONFIGS = REPOSITORY / "configs"


def test_traces_cross_nodes_the_dashboard_has_data_and_a_crash_is_told(
    stopped: Pair, tmp_path: Path
) -> None:
    one, two = stopped
    with ExitStack() as stack:
        enter, ports = stack.enter_context, [node.ports["monitoring"] for node in stopped]
        inbox = enter(Inbox())
        alertmanager = enter(servers.alertmanager(tmp_path / "alertmanager"))
        prometheus = enter(servers.prometheus(tmp_path / "tsdb", CONFIGS / "alerts.yaml", ports))
        for node, name in ((one, "node-a"), (two, "node-b")):
            node.settings |= {"system.name": name, "monitoring.tracing.endpoint": inbox.url}
            enter(nothing_left(DataDirectory(node.data)))
        two.settings |= {
            "monitoring.alerts.interval": "1s",
            "monitoring.alerts.webhook": f"{inbox.url}/hook",
            "monitoring.alerts.alertmanagers": str(alertmanager.base_url),
            "orchestration.restart_delay": "5m",
        }
        one.start()
        two.start(one)
        assert lineage(inbox, "node-a", "start database") == ["node-a boot core", "node-a boot"]
        follow_a_call(inbox, one)
        follow_a_transfer(inbox, one)
        _, received = span(inbox, name="transfer receiver")
        log = two.data / "log/novacron.log"
        wait_until(lambda: f'"trace_id": "{received.trace_id.hex()}"' in log.read_text())
        follow_a_move(inbox, one)
        two.run("vm", "edit", "web", "--replicate", "5m", "--restart", "always")
        for query in dashboard_queries():
            wait_for_data(prometheus, query)

        assert "no receiver" in one.run("alerts", "test", fails=1)
        assert two.run("alerts", "test").count(" sent") == 2
        assert "NovaCronReplicaBehind" in two.run("alerts", "rules")
        assert "NovaCronVm" not in two.run("alerts")
        os.kill(two.ask("vms/web")["pid"], signal.SIGKILL)
        wait_until(lambda: "[FIRING] NovaCronVmCrashed: web on node-b" in str(inbox.messages))
        wait_until(lambda: "NovaCronVmCrashed" in alertmanager.get("/api/v2/alerts").text)
        wait_for_data(prometheus, 'ALERTS{alertname="NovaCronVmCrashed",vm="web"}')
        listed = response_models.AlertList.model_validate(two.json("alerts")).alerts
        assert ("NovaCronVmDown", "pending") in {(alert.name, alert.state) for alert in listed}
        assert "See docs/runbook/alerts.md#a-vm-is-not-running" in two.run("alerts")
        two.run("vm", "delete", "web")
        wait_until(lambda: "[RESOLVED] NovaCronVmCrashed" in str(inbox.messages))
        wait_until(lambda: "NovaCronVmCrashed" not in alertmanager.get("/api/v2/alerts").text)
        inbox.status = 404
        two.run("alerts", "test", fails=1)
        assert "404 Not Found" in two.run("alerts")


def follow_a_call(inbox: Inbox, node: LocalNode) -> None:
    url = f"http://127.0.0.1:{node.ports['api']}/api/v1/peers"
    token = (node.data / "secrets/admin.token").read_text().strip()
    headers = {"traceparent": f"00-{'ab' * 16}-{'cd' * 8}-01"}
    with httpx.Client(headers=headers, timeout=None, trust_env=False) as client:
        assert client.get(url).status_code == 401
        answer = client.get(url, headers={"Authorization": f"Bearer {token}"})
    _, call = span(inbox, "node-a", name="GET /api/v1/peers")
    assert (call.trace_id.hex(), call.parent_span_id.hex()) == ("ab" * 16, "cd" * 8)
    assert answer.headers["X-Trace-Id"] == "ab" * 16
    assert [one for _, one in inbox.spans if one.trace_id == call.trace_id] == [call]


def follow_a_transfer(inbox: Inbox, node: LocalNode) -> None:
    (node.transfers / "file").write_bytes(os.urandom(1_000_000))
    node.run("send", str(node.transfers / "file"), "node-b:file")
    above = lineage(inbox, "node-b", "transfer receiver")
    assert above[-2:] == ["node-a transfer sender", "node-a POST /api/v1/transfers"]


def follow_a_move(inbox: Inbox, node: LocalNode) -> None:
    kernel, initrd = build(print)
    guest = ("--kernel", str(kernel), "--initrd", str(initrd), "--append", APPEND)
    node.run("vm", "create", "web", "--memory", "192M", "--disk", "1M", *guest)
    node.run("vm", "migrate", "web", "--to", "node-b")
    above = lineage(inbox, "node-b", "creating disks")
    assert above[-2:] == ["node-a task vm.migrate", "node-a POST /api/v1/vms/{vm}/migrate"]
    _, move = span(inbox, "node-a", name="task vm.migrate")
    assert attributes(move)["novacron.downtime_seconds"] > 0


def span(inbox: Inbox, node: str = "", **fields: object) -> tuple[str, Any]:
    """The first with these *fields*, once it has arrived."""

    def found() -> Iterator[tuple[str, Any]]:
        for host, one in inbox.spans:
            if node in host and all(getattr(one, name) == fields[name] for name in fields):
                yield host, one

    wait_until(lambda: any(found()), every=0.1)
    return next(found())


def lineage(inbox: Inbox, node: str, name: str) -> list[str]:
    """The spans above that one, up to the root."""
    above = []
    _, one = span(inbox, node, name=name)
    while one.parent_span_id:
        node, one = span(inbox, span_id=one.parent_span_id, trace_id=one.trace_id)
        above.append(f"{node} {one.name}")
    return above


def dashboard_queries() -> Iterator[str]:
    for panel in json.loads((CONFIGS / "grafana-dashboard.json").read_text())["panels"]:
        for target in panel.get("targets", ()):
            yield target["expr"].replace("$node", ".*").replace("$__rate_interval", "5m")


def wait_for_data(prometheus: httpx.Client, query: str) -> None:
    def has_data() -> bool:
        return bool(
            prometheus.get("/api/v1/query", params={"query": query}).json()["data"]["result"]
        )

    print("waiting for", query)
    wait_until(has_data, every=0.3)
