"""The unit files, judged by systemd's own tools."""

from __future__ import annotations

import shlex
import subprocess
from pathlib import Path

import pytest

from tests.waiting import DEADLINE

UNIT = Path(__file__).parents[2] / "configs" / "systemd" / "novacron.service"
DRAIN = UNIT.with_name("novacron-drain.service")
GUESTS = DRAIN.with_name("novacron-guests.service")
LAUNCHER = UNIT.with_name("novacron-launcher.service")


def settings(unit: Path = UNIT) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for line in unit.read_text().splitlines():
        if line and line[0] not in "#[;":
            name, _, value = line.partition("=")
            found.setdefault(name, []).append(value)
    return found


@pytest.fixture
def unit(tmp_path: Path) -> Path:
    """The unit with a program that exists here: verify looks for it."""
    text = UNIT.read_text()
    assert "ExecStart=/opt/novacron/bin/python -m novacron.boot " in text
    path = tmp_path / UNIT.name
    path.write_text(text.replace("/opt/novacron/bin/python", "/bin/true"))
    return path


def analyze(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["systemd-analyze", "--no-pager", *arguments],
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
    )


def test_systemd_finds_nothing_wrong_with_the_unit(unit: Path) -> None:
    result = analyze("verify", "--man=no", str(unit))
    assert (result.returncode, result.stderr) == (0, "")


def test_systemd_does_find_a_planted_mistake(unit: Path) -> None:
    unit.write_text(unit.read_text().replace("KillMode=mixed", "KillMode=gently"))
    assert "kill mode" in analyze("verify", "--man=no", str(unit)).stderr


def test_the_exposure_is_that_of_a_program_that_only_serves_the_network(unit: Path) -> None:
    result = analyze("security", "--offline=true", "--threshold=20", str(unit))
    assert result.returncode == 0, result.stdout


def test_every_credential_line_works_once_uncommented(unit: Path) -> None:
    text = unit.read_text()
    assert "#LoadCredential=" in text
    unit.write_text(
        text.replace("#LoadCredential=", "LoadCredential=").replace("#Environment=", "Environment=")
    )
    result = analyze("verify", "--man=no", str(unit))
    assert (result.returncode, result.stderr) == (0, "")


def test_the_unit_waits_for_ready_and_does_not_repeat_what_cannot_succeed() -> None:
    found = settings()
    assert found["Type"] == ["notify"]
    assert found["Restart"] == ["on-failure"]
    assert found["RestartPreventExitStatus"] == ["2 78"]
    assert found["NoNewPrivileges"] == ["yes"]
    assert found["ProtectSystem"] == ["strict"]
    assert found["CapabilityBoundingSet"] == [""]


def test_the_clock_may_still_be_read_after_the_privileged_calls_are_taken_away() -> None:
    filters = settings()["SystemCallFilter"]
    assert "@privileged" in filters[1]
    assert filters[2].split() == ["adjtimex", "clock_adjtime"]


def test_the_node_may_run_ip_which_insists_on_dropping_capabilities() -> None:
    assert "capset" in settings()["SystemCallFilter"][2:]


def test_the_node_has_time_to_stop_in_order() -> None:
    from novacron.config.schema import StopSettings

    stop = StopSettings()
    limit = float(settings()["TimeoutStopSec"][0])
    assert limit > stop.drain + stop.cleanup + stop.force


def test_systemd_finds_nothing_wrong_with_the_launchers_unit() -> None:
    result = analyze("verify", "--man=no", str(LAUNCHER))
    assert (result.returncode, result.stderr) == (0, "")
    result = analyze("security", "--offline=true", "--threshold=40", str(LAUNCHER))
    assert result.returncode == 0, result.stdout


def test_only_the_watchdog_gets_real_time_priority_and_a_refusal_fails_nothing() -> None:
    found = settings(LAUNCHER)
    [grant] = found["ExecStartPost"]
    assert grant == "-+" + found["ExecStart"][0].replace("supervise --allow novacron", "prioritize")
    assert found["ExecReload"][-1] == grant
    assert found["RestrictRealtime"] == ["yes"]


def test_machines_outlive_both_units() -> None:
    found = settings(LAUNCHER)
    assert found["KillMode"] == ["process"]
    assert found["Delegate"] == ["yes"]
    # systemd starts nothing in a group that still passes controllers on.
    assert '"-memory -cpu -pids"' in found["ExecStopPost"][0]
    assert '"-cpuset"' in found["ExecStopPost"][1]
    assert "PartOf" not in found
    assert LAUNCHER.name in settings()["After"][0].split()
    assert LAUNCHER.name in settings()["Wants"][0].split()


def test_the_node_asks_the_launcher_where_it_listens_and_is_heard() -> None:
    command = settings(LAUNCHER)["ExecStart"][0].strip("'").split()
    name, _, path = settings()["Environment"][0].partition("=")
    assert name == "NOVACRON_VM__LAUNCHER"
    assert command[-1] == path
    program = "/opt/novacron/lib/python3*/site-packages/novacron/vm/novacron-launcher"
    assert command[-5:-1] == [program, "supervise", "--allow", settings()["User"][0]]
    # The files of machines are both users' by the group.
    assert settings(LAUNCHER)["Group"] == settings()["Group"]
    assert settings()["StateDirectoryMode"] == ["0710"]


def test_the_drain_ends_before_the_node_and_is_not_restarted_with_it() -> None:
    result = analyze("verify", "--man=no", str(DRAIN))
    assert (result.returncode, result.stderr) == (0, "")
    found = settings(DRAIN)
    assert {UNIT.name, LAUNCHER.name} <= set(found["After"][0].split())
    assert not found.keys() & {"PartOf", "Requires", "BindsTo"}
    assert DRAIN.name in settings()["Wants"][0].split()


def test_guests_shut_down_after_the_node_and_before_what_they_need() -> None:
    result = analyze("verify", "--man=no", str(GUESTS))
    assert (result.returncode, result.stderr) == (0, "")
    found = settings(GUESTS)
    assert found["Before"] == [UNIT.name]
    assert {LAUNCHER.name, "network.target", "remote-fs.target"} <= set(found["After"][0].split())
    assert not found.keys() & {"PartOf", "Requires", "BindsTo"}
    assert GUESTS.name in settings()["Wants"][0].split()
    assert found["Environment"][0] in settings()["Environment"]


@pytest.mark.parametrize("system", ["running", "degraded", "stopping"])
@pytest.mark.parametrize(
    ("path", "action"), [(DRAIN, "drain --for-shutdown"), (GUESTS, "stop-guests")]
)
def test_only_a_host_that_shuts_down_loses_its_guests(
    tmp_path: Path, system: str, path: Path, action: str
) -> None:
    for name, text in (("systemctl", f"echo {system}"), ("setpriv", 'echo "$@"')):
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    command = shlex.split(settings(path)["ExecStop"][0].replace("$$", "$"))
    said = subprocess.check_output(command, env={"PATH": str(tmp_path)}, text=True)
    assert (f"novacron node {action}" in said) == (system == "stopping")


def test_the_network_service_comes_with_the_node_and_outlives_it(tmp_path: Path) -> None:
    shipped = UNIT.with_name("novacron-network.service")
    unit = tmp_path / shipped.name
    unit.write_text(shipped.read_text().replace("/opt/novacron/bin/python", "/bin/true"))
    result = analyze("verify", "--man=no", str(unit))
    assert (result.returncode, result.stderr) == (0, "")
    found, node = settings(shipped), settings()
    needed = "NET_ADMIN NET_RAW NET_BIND_SERVICE SETUID SETGID KILL"
    assert found["CapabilityBoundingSet"][0].replace("CAP_", "") == needed
    assert found["DeviceAllow"] == ["/dev/net/tun rw", "/dev/vhost-net rw"]
    assert found["TemporaryFileSystem"][0].startswith("/run:")
    result = analyze("security", "--offline=true", "--threshold=40", str(unit))
    assert result.returncode == 0, result.stdout
    assert not found.keys() & {"PartOf", "Requires", "BindsTo"}
    assert (found["KillMode"], found["RuntimeDirectoryPreserve"]) == (["process"], ["yes"])
    assert f" --restart-on {found['EnvironmentFile'][0].lstrip('-')} " in found["ExecStart"][0]
    assert shipped.name in " ".join(node["Wants"]).split()
    user, path, arguments = found["ExecStart"][0].partition(" --allow ")[2].split()
    assert [user] == node["User"]
    assert f"NOVACRON_VM__NETWORK_SERVICE={path}" in node["Environment"]
    # Both find vm.bridges in the same places.
    assert node["ExecStart"][0].endswith(arguments)
    assert found["EnvironmentFile"] == node["EnvironmentFile"]


@pytest.mark.parametrize("unit", [UNIT, GUESTS], ids=lambda unit: unit.name)
def test_a_unit_that_reads_a_source_has_a_place_for_the_sockets_of_ssh(unit: Path) -> None:
    assert settings(unit)["PrivateTmp"] == ["yes"]


def test_the_shutdown_of_guests_finds_what_the_stopped_node_has_kept() -> None:
    node, guests = settings(), settings(UNIT.with_name("novacron-guests.service"))
    assert (node["RuntimeDirectoryMode"], node["RuntimeDirectoryPreserve"]) == (["0700"], ["yes"])
    assert f"RUNTIME_DIRECTORY=%t/{node['RuntimeDirectory'][0]}" in guests["Environment"]
    removal = (UNIT.parents[1] / "debian" / "novacron.prerm").read_text()
    directory = f"/run/{node['RuntimeDirectory'][0]}"
    before, _, after = removal.partition("node stop-guests")
    assert f"--setenv=RUNTIME_DIRECTORY={directory} " in before
    assert f"rm -rf {directory}\n" in after
