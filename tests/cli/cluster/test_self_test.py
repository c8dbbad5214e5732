"""``cluster test`` prints the worst last, exits by the result, and writes a report without names."""

from __future__ import annotations

import json
from typing import get_args

import pytest

from novacron.api.errors import InvalidRequestError
from novacron.cli.cluster.self_test import PARTS
from novacron.orchestration.checks.selftest.requests import Part
from tests.cli.vm.stand_in import TASK, ends

PATH = "/api/v1/cluster/test"
HOST = {
    "node": "secret-a",
    "version": "1.2.0+secret",
    "qemu": "7.2.19 (secret)",
    "accelerator": "kvm",
    "cpu": "EPYC 7302",
    "cpus": 32,
    "memory_bytes": 2**37,
    "added_later": "secret",
}
BOOT = {
    "check": "boot",
    "status": "passed",
    "nodes": ["secret-a"],
    "subject": "",
    "kind": "",
    "code": "",
    "summary": "booted on secret-a",
    "remedy": "",
    "figures": {"seconds": 1.5},
}
MTU = BOOT | {
    "check": "network",
    "status": "failed",
    "nodes": ["secret-b", "secret-a"],
    "subject": "secret-lan",
    "kind": "secret",
    "code": "network.mtu",
    "summary": "too small at 192.0.2.7",
    "remedy": "ask secret",
    "added_later": "secret",
}


@pytest.fixture
def command(run, node, rest):
    def run_with(checks, *more, **fields):
        failed = [one["summary"] for one in checks if one["status"] == "failed"]
        result = {"seconds": 75.0, "hosts": [HOST], "checks": checks, "failed": failed} | fields
        ends(rest, PATH, kind="cluster.test", subject="", result=result)
        return run("--data-dir", str(node.root), "cluster", "test", *more)

    return run_with


def test_the_parts_are_those_of_the_request():
    assert sorted(PARTS) == sorted(get_args(Part))


def test_a_failure_is_printed_last_with_its_remedy(command):
    status, out, _ = command([MTU, BOOT])
    assert status == 1
    assert [line.split()[0] for line in out.splitlines() if line] == ["ok", "FAIL", "do:", "1"]
    assert out.endswith("1 failed, 0 warnings, 0 left out, 1 ok, in 1 min 15 s.\n")


def test_the_output_ends_with_what_was_not_proved(command):
    status, out, _ = command([BOOT], "--speed", unproved=["KVM on secret-a", "a fail-over"])
    assert status == 0
    assert out.endswith("s.\n\nThis test has not proved:\n  * KVM on secret-a\n  * a fail-over\n")


@pytest.mark.parametrize("action", ["show", "watch"])
@pytest.mark.parametrize("check", [BOOT | {"status": "warning"}, MTU])
def test_the_task_has_the_same_report_later(command, run, node, action, check):
    status, report, _ = command([check], unproved=["a fail-over"])
    later, out, _ = run("--data-dir", str(node.root), "task", action, TASK)
    assert out.endswith(report)
    assert later == (status if action == "watch" else 0)
    assert ("done with warnings" in out) is (check is not MTU)


@pytest.mark.parametrize(
    ("option", "fault"), [("--speed", "body.speed"), ("--only=growth", "body.only.0")]
)
def test_a_node_of_an_earlier_release_is_named_as_the_cause(run, node, rest, option, fault):
    error = InvalidRequestError([(fault, "unknown field")])
    rest.by_path[PATH] = 422, {"title": error.what, "detail": error.why, "code": error.code}
    status, _, err = run("--data-dir", str(node.root), "cluster", "test", option)
    assert status == 1
    assert "it runs an earlier release" in err


def test_scripts_get_the_exit_code_and_the_cause(command):
    assert command([BOOT], "--quiet") == (0, "", "")
    status, out, err = command([MTU], "--json")
    assert (status, json.loads(out)["result"]["checks"]) == (1, [MTU])
    assert "too small" in err


def test_parts_are_taken_as_people_type_them(command, rest):
    command([BOOT], "--only", "Network, pool", "--only", "pools")
    assert rest.posted[-1][1] == {"only": ["networks", "pools"]}
    command([BOOT], "--speed")
    assert rest.posted[-1][1] == {"speed": True}


def test_the_report_has_only_numbers_and_known_words(command, tmp_path):
    command([BOOT, MTU], "--report", str(tmp_path / "report"))
    text = (tmp_path / "report").read_text()
    assert "secret" not in text
    assert "192.0.2" not in text
    report = json.loads(text)
    assert (report["hosts"][0]["qemu"], report["hosts"][0]["memory_gib"]) == ("7.2.19", 128)
    assert report["checks"][1] == {
        "check": "network",
        "status": "failed",
        "hosts": ["host 2", "host 1"],
        "subject": "network 1",
        "kind": "",
        "code": "network.mtu",
        "figures": {"seconds": 1.5},
    }


def test_a_report_that_cannot_be_written_is_refused_before_the_test(command, rest, tmp_path):
    status, _, err = command([BOOT], "--report", str(tmp_path / "absent/report"))
    assert (status, rest.posted) == (1, [])
    assert "cannot write the report" in err
