"""`cluster test` is killed beside a neighbour's VM, trash and backup. ``make test-release`` runs this."""

import subprocess

import pytest

from novacron.parsing.project_names import TEST_PROJECT_MARK
from tests.orchestration.checks.selftest.leftovers import contents
from tests.orchestration.checks.selftest.test_one_node import guests_of_the_test
from tests.orchestration.checks.selftest.test_one_node import node as node
from tests.waiting import wait_until

pytestmark = pytest.mark.timeout(600)


def create_neighbour(node):
    """A VM with a backup and something in the trash, in a project that looks like a test's."""
    name = "novacron-test-0a1b2c3d_web"
    project, mark = name.partition("_")[0], f"{TEST_PROJECT_MARK} (task other)"
    node.run("project", "create", project, "--description", mark, "--allow", "user-network")
    for one in (name, f"{name}-old"):
        node.run("vm", "create", one, "--memory", "32M", "--disk", "1M", "--no-start")
    node.run("vm", "delete", f"{name}-old", "--trash")
    return name


def add_target(node, tmp_path):
    (password := tmp_path / "password").write_text("secret")
    node.run(*f"backup target add vault {tmp_path / 'vault'} --password-file {password}".split())


def test_a_killed_command_and_a_killed_node_leave_nothing_and_take_nothing(node, tmp_path):
    add_target(node, tmp_path)
    node.run("backup", "create", create_neighbour(node), "--to", "vault")
    before = contents(node.ask, "vault")
    assert all(before[kind] for kind in ("vms", "trash", "vault"))

    def has_done(kind):
        tasks = node.ask("tasks?state=ended")["tasks"]
        return any(one["kind"] == kind and "resident" in one["subject"] for one in tasks)

    with subprocess.Popen(node.command("cluster", "test", "--only", "pools,backups")) as command:
        wait_until(lambda: guests_of_the_test(node), every=0.2)
        command.kill()
    assert "another cluster test is running" in node.run("cluster", "test", fails=1)
    wait_until(lambda: has_done("vm.restore"), every=0.2)
    wait_until(lambda: has_done("backup.create"), every=0.2)
    node.kill()
    assert [*node.data.glob("**/*.qcow2")]

    node.start()
    wait_until(lambda: contents(node.ask)["projects"] == before["projects"], every=0.2)
    assert contents(node.ask, "vault") == before
    [task] = [one for one in node.ask("tasks")["tasks"] if one["kind"] == "cluster.test"]
    assert task["error"]["code"] == "task.cut_off"
