"""One factor stretches the timeouts that guard against a hang, and no others."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from novacron.component import Component, Phase
from novacron.config import load
from novacron.node.composition import boot_engine_options
from novacron.pacing import timeouts
from novacron.pacing.timeouts import VARIABLE, hang_timeout, parse_factor
from tests.integration.node_process import NodeProcess

SAFETY_MODULES = (
    "novacron.cluster.fence.core",
    "novacron.cluster.fence.heartbeat",
    "novacron.cluster.state.mode",
    "novacron.cluster.state.store",
    "novacron.network.liveness",
    "novacron.orchestration.fence.engine",
    "novacron.orchestration.fence.prolonging",
    "novacron.orchestration.fence.publisher",
    "novacron.orchestration.host.fence",
    "novacron.orchestration.networks.gateway_lease",
    "novacron.orchestration.nodes.departures",
    "novacron.orchestration.vms.host_shutdown",
    "novacron.vm.networks.kernel.beacons",
    "novacron.vm.qemu.freeze",
    "novacron.vm.qemu.guest",
    "novacron.vm.qemu.guest_clock",
)
PRINT_TIMES = """
import importlib, json, sys
print(json.dumps({
    f"{module}.{name}": value
    for module in sys.argv[1:]
    for name, value in vars(importlib.import_module(module)).items()
    if name.endswith("_SECONDS")
}))
"""


def times_with(factor: str, *modules: str) -> dict[str, float]:
    output = subprocess.check_output(
        [sys.executable, "-c", PRINT_TIMES, *modules],
        env=os.environ | {VARIABLE: factor},
        timeout=hang_timeout(60),
    )
    return dict(json.loads(output))


@pytest.mark.parametrize(("text", "factor"), [("", 1), ("1", 1), (" 2.5 ", 2.5), ("100", 100)])
def test_a_valid_factor_causes_no_warning(text: str, factor: float) -> None:
    assert parse_factor(text) == factor
    assert load(environ={VARIABLE: text}).warnings == ()


@pytest.mark.parametrize("text", ["slow", "0.5", "-4", "101", "nan", "inf"])
def test_an_invalid_factor_is_reported(text: str) -> None:
    [warning] = load(environ={VARIABLE: text}).warnings
    assert str(warning).startswith(f"{VARIABLE}: the value is invalid")
    assert "from 1 to 100" in str(warning)


def test_defaults_stretch_but_configured_times_do_not(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timeouts, "FACTOR", 10.0)
    given = {"boot.deadlines.core": 20, "api.port": 0}
    settings = load(overrides=given, environ={}).settings
    options = boot_engine_options(settings)
    assert (options.deadlines[Phase.CORE], options.deadlines[Phase.SERVICES]) == (20, 200)
    assert (options.total, tuple(options.stop)) == (300, (30, 100, 50))
    assert settings.api.hang_timeout("request_timeout") == 300
    assert settings.api.request_timeout == 30


@pytest.mark.slow
def test_leases_freezes_and_heartbeats_do_not_stretch() -> None:
    stretched = "novacron.vm.qemu.qmp"
    plain, slow = (times_with(factor, stretched, *SAFETY_MODULES) for factor in ("1", "10"))
    assert "novacron.cluster.fence.core.LEASE_SECONDS" in plain
    changed = {name: slow[name] / plain[name] for name in plain if slow[name] != plain[name]}
    assert changed == {f"{stretched}.TIMEOUT_SECONDS": 10}


@pytest.mark.slow
def test_the_factor_reaches_a_node_in_another_process(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with NodeProcess(data, "--exit-when-ready", environment={VARIABLE: "7"}, fresh=True) as node:
        assert node.wait_exit() == 0, node.text()
    lines = [json.loads(line) for line in (data / "log" / "novacron.log").read_text().splitlines()]
    assert [line["factor"] for line in lines if "factor" in line] == [7]

    plan = subprocess.check_output(
        [
            *(sys.executable, "-m", "novacron.boot", "--plan", "--json", "--data-dir", str(data)),
            *("--set", "boot.start_timeout.database=3"),
        ],
        env=os.environ | {VARIABLE: "7"},
        timeout=hang_timeout(60),
    )
    components = [one for phase in json.loads(plan)["phases"] for one in phase["components"]]
    seconds = {one["name"]: one["start_timeout"] for one in components}
    assert (seconds["cache"], seconds["database"]) == (7 * Component.start_timeout, 3)
