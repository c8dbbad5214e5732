"""``novacron doctor``: what it prints, its exit status, and its help without a node."""

from __future__ import annotations

import json
import os
import subprocess

import pytest

from novacron.boot.process_start import process_start
from novacron.boot.report import BootReport
from novacron.boot.report_store import ReportStore
from novacron.cli.node import doctor_offline
from novacron.cli.node.doctor import format_findings
from novacron.cli.node.doctor_offline import check_systemd_unit, last_error
from novacron.errors import BootError
from novacron.node.failures import early_report, new_view, save_early_failure
from novacron.orchestration.checks.doctor.findings import failed, ok, report, warning
from tests.prerequisites import tmpfs

GOOD = ("qemu", ok("7.2.0"))
SLOW = ("kvm", warning("kvm.module", "no device", "load it", "modprobe kvm_amd"))
BAD = ("pool fast", failed("pool.missing", "it is missing " * 9, "create it", "mkdir /" + "x" * 90))


@pytest.fixture
def doctor(run):
    def call(root, *options):
        status, out, _ = run("doctor", "--json", "--data-dir", str(root), *options)
        return status, {one["check"]: one for one in json.loads(out)["findings"]}

    return call


@pytest.fixture(autouse=True)
def systemd(monkeypatch):
    """What systemctl shows by unit, and the journal under the name journalctl."""
    outputs = {}

    def output(program, *arguments):
        return outputs.get(arguments[-1] if program == "systemctl" else program, "")

    monkeypatch.setattr(doctor_offline, "_run_program", output)
    return outputs


def codes(findings):
    return {check: one["code"] for check, one in findings.items()}


@pytest.mark.parametrize(
    ("findings", "plain", "strict"), [([GOOD], 0, 0), ([GOOD, SLOW], 0, 3), ([BAD, SLOW], 1, 1)]
)
def test_exit_status(rest, node, doctor, findings, plain, strict):
    rest.by_path["/api/v1/version"] = (200, {})
    rest.by_path["/api/v1/nodes/two/node/doctor"] = (200, report("two", findings))
    assert doctor(node.root, "--node", "two")[0] == plain
    assert doctor(node.root, "--node", "two", "--strict", "--timeout", "2m")[0] == strict
    assert rest.posted[-1][1] == {"timeout_seconds": 120}


def test_the_worst_comes_last_and_only_commands_exceed_the_width():
    lines = format_findings(report("one", [BAD, SLOW, GOOD]), 80).splitlines()
    assert [line[:4] for line in lines if line[:1].strip()] == ["ok  ", "WARN", "FAIL", "one:"]
    assert [line.strip() for line in lines if len(line) > 80] == list(BAD[1].commands)


def test_what_follows_from_a_lost_host_stands_below_it_and_other_faults_do_not():
    def tops(*findings):
        lines = format_findings(report("one", findings), None).splitlines()
        return [line.split()[1] for line in lines if line.startswith(("WARN", "FAIL", "      -"))]

    def etcd(why):
        return "etcd", warning("etcd.one_network", f"etcd does not use both on b: {why}", "wait")

    def voter(name):
        return "quorum", warning("quorum.voter_down", f"2 of 3 voters are up; down: {name}", "x")

    lost = "peers", warning("peers.unreachable", "b is unreachable", "look")
    assert tops(voter("b"), lost, etcd("the node is unreachable")) == ["peers", "quorum:", "etcd:"]
    assert tops(voter("c"), lost, etcd("its port is in use")) == ["quorum", "peers", "etcd"]
    minority = "quorum", failed("quorum.lost", "no quorum", "bring back b")
    assert tops(minority, lost, etcd("the node is unreachable")) == ["quorum", "peers:", "etcd:"]


def test_a_node_of_an_earlier_release(rest, node, doctor):
    rest.by_path["/api/v1/version"] = (200, {})
    status, found = doctor(node.root)
    assert (status, found["node"]["code"]) == (1, "node.outdated")


def test_this_host_is_not_blamed_for_another(rest, node, doctor):
    rest.by_path["/api/v1/version"] = (503, {"title": "stopping"})
    status, found = doctor(node.root, "--address", rest.address)
    assert (status, codes(found)) == (1, {"node": "node.unreachable"})


def test_a_stopped_node_shows_its_last_error(data_directory, doctor):
    data_directory.log.mkdir()
    lines = [{"level": "error", "message": "cannot listen"}, {"level": "info", "message": "bye"}]
    (data_directory.log / "novacron.log").write_text("".join(f"{json.dumps(x)}\n" for x in lines))
    status, found = doctor(data_directory.root)
    assert status == 1
    assert codes(found) == {"node": "node.not_running", "last-error": "node.last_error", "data": ""}
    assert found["last-error"]["summary"] == "cannot listen"


def test_the_cause_of_a_failed_boot_is_named_without_a_log(data_directory, doctor):
    def boot(error):
        return early_report(new_view(start := process_start()), start, error)

    def summary():
        return doctor(data_directory.root)[1].get("boot", {}).get("summary", "")

    store = ReportStore(data_directory)
    store.write(BootReport(boot(BootError("cannot use node.pem", why="it expired"))))
    assert summary().endswith("cannot use node.pem: it expired")
    store.write(BootReport(boot(BootError("")) | {"failure": None}))
    assert summary() == ""
    save_early_failure(data_directory, boot(ImportError("no trio")))
    assert "no trio" in summary()


def test_an_invalid_configuration(data_directory, doctor):
    found = doctor(data_directory.root, "--set", "api.port=many")[1]
    assert found["node"]["code"] == "node.configuration"
    assert "api.port" in found["node"]["summary"]


def test_a_failed_service_is_not_to_be_booted_by_hand(data_directory, doctor, systemd, monkeypatch):
    monkeypatch.setattr(doctor_offline, "SERVICE_DATA", data_directory.root)
    unit = "LoadState=loaded\nActiveState={}\nSubState=dead\nResult=exit-code\nUser=nobody-at-all\n"
    systemd["novacron.service"] = unit.format("failed")
    systemd["novacron-launcher.service"] = unit.format("inactive")
    systemd["journalctl"] = "Traceback\nImportError: no trio\n"
    found = doctor(data_directory.root)[1]
    assert codes(found) == {
        "node": "node.not_running",
        "service": "service.failed",
        "launcher": "service.stopped",
        "last-error": "node.last_error",
        "data": "data.no_user",
    }
    assert "novacron boot" not in found["node"]["remedy"]


@pytest.mark.parametrize(
    ("load", "active", "sub", "code"),
    [
        ("loaded", "active", "running", ""),
        ("masked", "inactive", "dead", "service.masked"),
        ("loaded", "activating", "auto-restart", "service.failed"),
        ("loaded", "activating", "start", "service.busy"),
    ],
)
def test_states_of_a_service(load, active, sub, code):
    unit = {"LoadState": load, "ActiveState": active, "SubState": sub, "Result": "exit-code"}
    assert check_systemd_unit("novacron.service", unit).code == code


def test_only_an_error_since_the_last_successful_start_counts():
    boot_failed = '{"event": "boot_failed", "failure": {"what": "no port", "why": "in use"}}'
    assert last_error([boot_failed]) == "no port; in use"
    assert last_error([boot_failed, '{"event": "node_ready"}', '{"level": "info"}']) == ""
    assert last_error([boot_failed, "KeyError: 1"]) == "KeyError: 1"


@pytest.mark.root("gives files away")
def test_files_that_root_left_in_the_data_directory(data_directory, doctor):
    os.chown(data_directory.root, 801, 802)
    data_directory.lock.touch()
    found = doctor(data_directory.root)[1]["data"]
    assert found["code"] == "data.owner"
    assert found["commands"] == [f"chown -R --from=root 801:802 {data_directory.root}"]


def test_a_full_disk(tmp_path, doctor):
    with tmpfs(tmp_path / "data", "64k") as root:
        assert doctor(root)[1]["data"]["code"] == "data.full"


def test_a_read_only_disk(tmp_path, doctor):
    with tmpfs(tmp_path / "data", "32m") as root:
        subprocess.run(["mount", "-o", "remount,ro", root], check=True)
        assert doctor(root)[1]["data"]["code"] == "data.read_only"
