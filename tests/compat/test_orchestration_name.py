"""Configuration files, dashboards and alerts of release 3012f1f5 name the component `orchestration`.

The recorded surface has the keys, routes and metrics, but not the component names that go into them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest

from tests.integration.joining_nodes import Machine
from tests.integration.node_process import ANY_HOST, ask, command
from tests.waiting import wait_until

SETTINGS = {"boot.criticality.orchestration": "warning", "boot.start_timeout.orchestration": "77"}
METRICS = {
    *("novacron_boot_component_attempts", "novacron_component_start_seconds"),
    *("novacron_component_state", "novacron_component_health"),
    *("novacron_component_retries_total", "novacron_component_restorations_total"),
}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    made = Machine(tmp_path_factory.mktemp("released"), "node", **SETTINGS)
    made.run("pki", "init")
    try:
        made.start()
        wait_until(lambda: _view(made)["health"]["state"] == "healthy", every=0.1)
        yield made
    finally:
        made.kill()


def _view(node: Machine) -> dict:
    return node.ask("components/orchestration")


def test_its_criticality_and_start_timeout_can_be_set(node: Machine) -> None:
    plan = json.loads(command("--plan", "--json", *ANY_HOST, *node.command()[3:]).stdout)
    planned = {one["name"]: one for phase in plan["phases"] for one in phase["components"]}
    assert planned["orchestration"]["start_timeout"] == 77
    assert planned["orchestration"]["criticality"] == _view(node)["criticality"] == "warning"


def test_the_api_describes_it(node: Machine) -> None:
    view = _view(node)
    assert (view["name"], view["phase"], view["state"]) == ("orchestration", "services", "ready")
    assert view.keys() >= {"requires", "wants", "attempts", "restorations", "start_seconds"}
    assert "orchestration" in [one["name"] for one in node.ask("components")["components"]]
    assert node.json("health")["components"]["orchestration"]["state"] == "healthy"


def test_metrics_have_it_as_a_label(node: Machine) -> None:
    text = ask(f"127.0.0.1:{node.ports['monitoring']}", "/metrics")[1].decode()
    assert set(re.findall(r'(?m)^(\w+)\{component="orchestration"', text)) >= METRICS
    assert 'novacron_component_state{component="orchestration",state="ready"} 1.0' in text
    assert 'novacron_component_health{component="orchestration",state="healthy"} 1.0' in text
