"""`cluster test --speed` on a single node, also if it is cut short. ``make test-release`` runs this."""

import signal
import subprocess

import pytest

from novacron.cli.task_reports import format_report
from novacron.tasks.reports.cluster_test import report_checks
from tests.orchestration.checks.selftest.leftovers import checks_of, contents
from tests.orchestration.checks.selftest.test_one_node import node as node
from tests.orchestration.storage.lvm.nodes import lun_with_hosts
from tests.waiting import wait_until

pytestmark = pytest.mark.timeout(600)


def scratch_files(node):
    """The guest's images pass through the same directory, but are smaller."""
    found = subprocess.run(
        ["find", node.data, "-path", "*/incoming/*", "-size", "+64M"], capture_output=True
    )
    return found.stdout.split()


def test_every_load_gets_a_ratio_and_every_gap_a_setting(node):
    before = contents(node.ask)
    task = node.json("cluster", "test", "--speed")
    print(*format_report(report_checks(task["result"]), None), sep="\n")
    checks = {one["check"]: one for one in task["result"]["checks"]}
    ratios = {
        name: len([key for key in one["figures"] if key.endswith("ratio")])
        for name, one in checks.items()
        if one["figures"]
    }
    assert ratios == {
        **dict.fromkeys(("cpu-speed", "hashing", "network-speed"), 1),
        **dict.fromkeys(("memory", "random-io", "sequential-io"), 2),
    }
    assert checks_of(task, "left_out") == []
    if task["result"]["hosts"][0]["accelerator"] == "tcg":
        assert checks["kvm"]["status"] == "warning"
        assert task["result"]["unproved"][0].startswith("KVM on one")
        assert checks["hashing"]["code"] == "speed.emulated"
    assert (contents(node.ask), scratch_files(node)) == (before, [])


def test_lvm_gets_a_ratio_and_ceph_says_why_it_has_none(node, ceph, tmp_path):
    with lun_with_hosts(tmp_path / "lun", ["one"]) as (_, hosts):
        node.kill()
        node.settings["vm.lvm_service"] = str(hosts["one"].socket)
        node.start()
        node.run("pool", "add", "san", "--lvm", hosts["one"].device)
        files = "--ceph-config", str(ceph.config), "--keyring", str(ceph.keyring)
        node.run("pool", "add", "fast", "--rbd", ceph.pool, *files)

        def free_in_san():
            return [one["free_bytes"] for one in node.ask("pools")["pools"] if one["name"] == "san"]

        before = free_in_san(), ceph.images()
        result = node.json("cluster", "test", "--speed")["result"]
        print(*format_report(report_checks(result), None), sep="\n")
        checks = {(one["check"], one["subject"]): one for one in result["checks"]}
        for name in ("random-io", "sequential-io"):
            assert {"read_ratio", "write_ratio"} <= checks[name, "san"]["figures"].keys()
            assert checks[name, "fast"]["code"] == "speed.no_host_rate"
            assert [key.split("_")[1] for key in checks[name, "fast"]["figures"]] == ["guest"] * 2
        wait_until(lambda: (free_in_san(), ceph.images()) == before, every=1)
        assert "consistent" in node.run("pool", "check", "san")
        node.kill()


@pytest.mark.parametrize("victim", ["command", "node"])
def test_an_interrupt_and_a_killed_node_leave_no_scratch_file(node, victim):
    before = contents(node.ask)
    with subprocess.Popen(node.command("cluster", "test", "--speed")) as command:
        wait_until(lambda: scratch_files(node), every=0.2)
        if victim == "command":
            command.send_signal(signal.SIGINT)
        else:
            node.kill()
            command.kill()
            assert scratch_files(node)
            node.start()
            wait_until(lambda: contents(node.ask)["projects"] == before["projects"], every=0.2)
    assert (contents(node.ask), scratch_files(node)) == (before, [])
