"""One fault gives one alert and one message, with the shipped rules on several nodes."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
import yaml

from novacron.cli.node.alerts import _format_alerts
from novacron.config.schema import MonitoringSettings
from novacron.monitoring.alerts import service
from novacron.monitoring.alerts.grouping import GROUPED, with_groups
from novacron.monitoring.alerts.rules import SHIPPED, load
from novacron.monitoring.alerts.service import Alerting
from novacron.network.outage_location import locate_outages
from tests.monitoring import servers
from tests.monitoring.servers import Inbox
from tests.waiting import wait_until

RULES = load()
START = 1_800_000_000.0
ALERTMANAGER = SHIPPED.resolve().with_name("alertmanager.yaml")


class Node(Alerting):
    """Its metrics are those in :attr:`samples`."""

    def __init__(self, cluster: Cluster, name: str, **alerts: object) -> None:
        settings = MonitoringSettings(alerts={"webhook": f"{cluster.inbox.url}/hook", **alerts})
        self.samples: list[tuple[str, dict[str, str], float]] = []

        async def ask_peers() -> dict[str, Any]:
            reached = [one for one in cluster.nodes.values() if one is not self]
            return {one._node: await one.report() for one in reached if cluster.is_connected}

        path = cluster.root / f"{name}.json"
        super().__init__(settings, name, START, list, path, RULES, ask_peers=ask_peers)

    def _evaluate_rules_on_metrics(self, now, series, held):
        samples = [
            (f"novacron_{name}", frozenset((labels | {"instance": self._node}).items()), value)
            for name, labels, value in self.samples
        ]
        return self._evaluation.step(now, samples, held)


class Cluster:
    def __init__(self, root: Path, inbox: Inbox, mock_clock: Any) -> None:
        self.root, self.inbox, self._clock = root, inbox, mock_clock
        self.is_connected = True
        self.nodes: dict[str, Node] = {}

    def start(self, *names: str, **alerts: object) -> list[Node]:
        self.nodes |= {name: Node(self, name, **alerts) for name in names}
        return [self.nodes[name] for name in names]

    async def run(self, minutes: int) -> list[str]:
        """Return the texts that the webhook gets. The last node by name runs its rules first."""
        self.inbox.messages.clear()
        for _ in range(2 * minutes):
            for _, node in sorted(self.nodes.items(), reverse=True):
                await node.evaluate()
                for receiver in node._receivers:
                    await node._send_alerts_to_receiver(receiver)
            self._clock.jump(30)
        return [message["text"] for message in self.inbox.messages]

    async def listed(self) -> list[tuple[str, str]]:
        """Return the node and the name of each firing alert that stands below no other."""
        rows = [
            {**alert, "node": name}
            for name, node in self.nodes.items()
            for alert in (await node.view())["alerts"]
        ]
        return [
            (one["node"], one["name"].removeprefix("NovaCron"))
            for one in with_groups(rows)
            if one["state"] == "firing" and one.get("leads", True)
        ]


@pytest.fixture
def cluster(tmp_path: Path, mock_clock, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(service.clock, "wall", lambda: START + mock_clock.current_time())
    with Inbox() as inbox:
        yield Cluster(tmp_path, inbox, mock_clock)


def lost(peer: str) -> list[Any]:
    return [("node_lost", {"peer": peer}, 1), ("node_unreachable", {"peer": peer}, 1)]


def taken(vm: str, peer: str) -> list[Any]:
    return [
        ("vm_takeover_timestamp_seconds", {"vm": vm}, START + trio.current_time()),
        ("vm_takeover_peer", {"vm": vm, "peer": peer}, 1),
    ]


def paths_down(nodes: str) -> Any:
    return "network_paths_down", {"network": "second", "nodes": nodes}, 1


def first_lines(texts: list[str]) -> list[str]:
    return [text.partition("\n")[0] for text in texts]


async def test_a_lost_host_is_one_message_and_its_return_another(
    cluster: Cluster, mock_clock
) -> None:
    a, c = cluster.start("a", "c")
    a.samples, c.samples = lost("b"), [*lost("b"), *taken("web", "b")]
    [text] = await cluster.run(10)
    assert text.splitlines() == [
        "[FIRING] NovaCronNodeLost: b is down, or cut off from the quorum",
        "  - a cannot reach b",
        "  - c cannot reach b",
        "  - web on c was taken over from b",
    ]
    assert await cluster.listed() == [("a", "NodeLost")]
    samples = c.samples
    [c] = cluster.start("c")  # A restart forgets nothing.
    c.samples = samples
    assert await cluster.run(10) == []
    a.samples, c.samples = lost("b")[1:], lost("b")[1:]  # The nodes notice its return in steps.
    resolved = await cluster.run(1)
    a.samples = c.samples = []
    assert resolved + await cluster.run(5) == [
        "[RESOLVED] NovaCronNodeLost: b is down, or cut off from the quorum"
    ]


async def test_a_fail_over_is_listed_below_its_cause_while_that_is_pending(
    cluster: Cluster, mock_clock
) -> None:
    [a] = cluster.start("a")
    a.samples = [("vm_down", {"vm": "db"}, 1)]
    await a.evaluate()
    mock_clock.jump(20)
    a.samples += [*lost("b"), *taken("web", "b"), ("vm_unfenced", {"vm": "web"}, 1)]
    await a.evaluate()
    table, *notes = _format_alerts(await a.view(), merged=False)
    assert re.findall(r"(?m)^(.*?)NovaCron(\w+) +(\w+)", table) == [
        ("", "NodeLost", "pending"),
        ("- ", "VmTakenOver", "firing"),
        ("- ", "NodeUnknown", "pending"),
        ("", "VmDown", "pending"),
        ("", "VmUnfenced", "pending"),  # The pool lacked its fence before the host was lost.
    ]
    assert "NovaCronVmTakenOver: The VM boots as after a power cut" in "".join(notes)


async def test_a_second_fault_and_an_outlasting_consequence_are_sent(
    cluster: Cluster, mock_clock
) -> None:
    a, c = cluster.start("a", "c")
    a.samples, c.samples = lost("b"), [*lost("b"), *taken("web", "b")]
    await cluster.run(5)
    c.samples += [("vm_down", {"vm": "db"}, 1), *taken("mail", "d")]
    texts = await cluster.run(3)
    assert len(texts) == 2
    assert "mail on c was taken over from d" in texts[0]
    assert "db on c should be running" in texts[1]
    assert "web" not in str(texts)
    a.samples, c.samples = [], c.samples[2:]
    texts = await cluster.run(2)
    assert "[FIRING] NovaCronVmTakenOver: web on c was taken over from b" in texts[-1]
    assert await cluster.listed() == [("c", "VmDown"), ("c", "VmTakenOver"), ("c", "VmTakenOver")]


async def test_a_pulled_cable_is_reported_by_its_host(cluster: Cluster, mock_clock) -> None:
    a, b, c = cluster.start("a", "b", "c")
    a.samples, b.samples, c.samples = [paths_down("b")], [paths_down("a, c")], [paths_down("b")]
    assert first_lines(await cluster.run(3)) == [
        "[FIRING] NovaCronNetworkDown: The second network is down from b towards a, c"
    ]
    assert await cluster.listed() == [("b", "NetworkDown")]
    b.samples.append(("host_cut_off", {"lost": "pool team"}, 1))
    [text] = await cluster.run(1)
    assert "[FIRING] NovaCronHostCutOff" in text  # It is more severe than its cause.


async def test_a_second_pulled_cable_is_another_message(cluster: Cluster, mock_clock) -> None:
    a, b, c = cluster.start("a", "b", "c")
    a.samples, b.samples, c.samples = [paths_down("b")], [paths_down("a, c")], [paths_down("b")]
    await cluster.run(10)
    a.samples, c.samples = [paths_down("b, c")], [paths_down("a, b")]  # Nothing changes for b.
    assert first_lines(await cluster.run(5)) == [
        "[FIRING] NovaCronNetworkDown: The second network is down from a towards b, c"
    ]


async def test_a_late_fail_over_is_another_message(cluster: Cluster, mock_clock) -> None:
    a, c = cluster.start("a", "c")
    a.samples, c.samples = lost("b"), lost("b")
    await cluster.run(10)
    c.samples += taken("web", "b")
    assert await cluster.run(5) == ["[FIRING] NovaCronVmTakenOver: web on c was taken over from b"]


async def test_a_fail_over_is_reported_if_its_cause_flaps_and_never_fires(
    cluster: Cluster, mock_clock
) -> None:
    [a] = cluster.start("a")
    web, texts = taken("web", "b"), []
    for _ in range(4):
        a.samples = [*lost("b")[1:], *web]
        texts += await cluster.run(3)
        a.samples = web
        await a.evaluate()
    assert texts == ["[FIRING] NovaCronVmTakenOver: web on a was taken over from b"]


@pytest.mark.parametrize("obstacle", ["cannot deliver", "other receiver", "only critical"])
async def test_another_node_reports_what_the_first_will_not(
    cluster: Cluster, mock_clock, obstacle
) -> None:
    a, c = cluster.start("a", "c")
    other = {"webhook": f"{cluster.inbox.url}/hook/other"}
    settings = {"other receiver": other, "only critical": {"min_severity": "critical"}}
    [b] = cluster.start("b", **settings.get(obstacle, {}))
    if obstacle == "cannot deliver":
        b._receivers[0]._endpoint.url = f"{cluster.inbox.url}/missing"
    a.samples, b.samples, c.samples = [paths_down("b")], [paths_down("a, c")], [paths_down("b")]
    texts = [one for one in first_lines(await cluster.run(4)) if "from b" not in one]
    assert texts == ["[FIRING] NovaCronNetworkDown: The second network is down from a towards b"]


async def test_one_node_takes_the_place_of_a_notifying_node_that_dies(
    cluster: Cluster, mock_clock
) -> None:
    for node in cluster.start("a", "c", "d"):
        node.samples = lost("b")
    assert len(await cluster.run(12)) == 1
    del cluster.nodes["a"]
    assert first_lines(await cluster.run(4)) == [
        "[FIRING] NovaCronNodeLost: b is down, or cut off from the quorum"
    ]


async def test_nodes_that_cannot_ask_each_other_both_report(cluster: Cluster, mock_clock) -> None:
    cluster.is_connected = False
    for node in cluster.start("a", "c"):
        node.samples = lost("b")
    assert len(await cluster.run(8)) == 2


async def test_a_host_that_is_cut_off_blames_itself_but_not_for_an_old_fault(
    cluster: Cluster, mock_clock
):
    [b] = cluster.start("b")
    b.samples = [("vm_down", {"vm": "old"}, 1)]
    await cluster.run(5)
    b.samples += [
        ("cluster_nodes", {"status": "unknown"}, 2),
        ("cluster_nodes", {"status": "up"}, 0),
        ("state_votes", {}, 0),
        ("vm_down", {"vm": "frozen"}, 1),
        *(("node_unreachable", {"peer": peer}, 1) for peer in "ac"),
    ]
    [text] = await cluster.run(8)
    assert text.startswith("[FIRING] NovaCronNodeIsolated: b reaches none of the 2 other nodes\n")
    assert sorted(await cluster.listed()) == [("b", "NodeIsolated"), ("b", "VmDown")]


@pytest.mark.parametrize(
    ("reports", "hosts"),
    [
        ({"a": "b", "b": "a"}, {("a", "b")}),
        ({"a": "b", "c": "b"}, {("b",)}),
        ({"a": "b, c", "b": "a, c", "c": "a, b"}, {("a", "b", "c")}),
        ({"a": "b, c", "b": "a, c, d", "c": "a, b, d", "d": "b, c"}, {("b",), ("c",)}),
        ({"a": "z", "z": "a, b and 90 more"}, {("z",)}),
        ({"a": "b", "b": "all nodes"}, {("b",)}),
    ],
)
def test_a_network_fault_is_located_at_the_host_with_the_most_paths_down(reports, hosts) -> None:
    assert set(locate_outages(reports).values()) == hosts


def test_every_grouped_alert_has_a_rule() -> None:
    assert {rule.name for rule in RULES.rules} >= GROUPED


@pytest.mark.slow
def test_the_shipped_alertmanager_configuration_groups_alike(tmp_path: Path) -> None:
    subprocess.run(["amtool", "check-config", ALERTMANAGER], check=True, capture_output=True)
    sent = [
        *({"alertname": "NodeLost", "instance": one, "peer": "b"} for one in "ac"),
        *({"alertname": "NodeUnknown", "instance": one, "peer": "b"} for one in "ac"),
        {"alertname": "VmTakenOver", "instance": "c", "peer": "b"},
        {"alertname": "VmTakenOver", "instance": "c", "peer": "d"},
        *({"alertname": "NetworkDown", "instance": one, "network": "first"} for one in "ac"),
        # Release 0.2.0 names no peer, so these two may have nothing to do with each other.
        *({"alertname": name, "instance": "old"} for name in ("NodeUnknown", "ReplicaBehind")),
    ]
    alerts = [
        {"labels": one | {"job": "novacron", "alertname": f"NovaCron{one['alertname']}"}}
        for one in sent
    ]
    configuration = yaml.safe_load(ALERTMANAGER.read_text())
    with servers.alertmanager(tmp_path / "manager", configuration) as manager:
        manager.post("/api/v2/alerts", json=alerts).raise_for_status()

        def notifications() -> list[str]:
            groups = manager.get("/api/v2/alerts/groups", params={"inhibited": "false"}).json()
            return sorted(
                json.dumps([alert["labels"]["alertname"] for alert in group["alerts"]])
                for group in groups
            )

        expected = [["NovaCronNetworkDown"] * 2, ["NovaCronNodeLost"] * 2]
        expected += [[f"NovaCron{one}"] for one in ("NodeUnknown", "ReplicaBehind", "VmTakenOver")]
        wait_until(lambda: notifications() == list(map(json.dumps, expected)))
