"""`cluster test` on a single node, beside a VM of its own. tests/guest/self_test.py has three."""

import signal
import subprocess

import pytest

from guest.build import build
from novacron.data_directory import DataDirectory
from tests.integration.joining_nodes import Machine
from tests.orchestration.selftest.leftovers import checks_of, contents
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def node(tmp_path):
    build(print)
    settings = {"dwcp.ass.port": "0", "vm.reserved_disk_bytes": "0", "api.rate_limit": "100000"}
    node = Machine(tmp_path, "one", **settings, **{"system.name": "one"})
    with nothing_left(DataDirectory(node.data)):
        try:
            node.start()
            yield node
        finally:
            node.kill()


def create_neighbour(node):
    """A VM with a backup and something in the trash, in a project that looks like a test's."""
    name = "novacron-test-0a1b2c3d_web"
    node.run("project", "create", name.partition("_")[0], "--allow", "user-network")
    for one in (name, f"{name}-old"):
        node.run("vm", "create", one, "--memory", "32M", "--disk", "1M", "--no-start")
    node.run("vm", "delete", f"{name}-old", "--trash")
    return name


def add_target(node, tmp_path):
    (password := tmp_path / "password").write_text("secret")
    node.run(*f"backup target add vault {tmp_path / 'vault'} --password-file {password}".split())


def guests_of_the_test(node):
    return [vm for vm in node.ask("vms")["vms"] if "resident" in vm["name"]]


def test_a_single_node_runs_what_applies_and_names_what_it_left_out(node):
    before = contents(node.ask)
    task = node.json("cluster", "test", "--only", "locks,pools,backups,networks,migration")
    assert checks_of(task, "passed") == [("cleanup", ""), ("pool", "", "one")]
    assert checks_of(task, "left_out") == [
        ("backup", "backup.none"),
        ("locks", "locks.no_pool"),
        ("migration", "node.only_one"),
        ("move", "pool.only_one", "one"),
        ("network", "network.none"),
    ]
    assert contents(node.ask) == before
    assert not [*node.data.glob("**/*.qcow2")]


def test_a_cordoned_node_gets_no_guest_and_so_proves_nothing(node):
    node.run("node", "cordon")
    assert "no guest could be tried" in node.run("cluster", "test", "--quiet", fails=1)
    assert "vm.create" not in [task["kind"] for task in node.ask("tasks")["tasks"]]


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


def test_an_interrupt_ends_the_test_and_waits_for_the_cleanup(node):
    before = contents(node.ask)
    with subprocess.Popen(node.command("cluster", "test", "--only", "pools")) as command:
        wait_until(lambda: guests_of_the_test(node), every=0.2)
        command.send_signal(signal.SIGINT)
    assert command.returncode == 130
    assert contents(node.ask) == before
