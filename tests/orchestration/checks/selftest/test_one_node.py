"""`cluster test` on a single node. tests/guest/self_test.py has three."""

import signal
import subprocess

import pytest

from guest.build import build
from novacron.data_directory import DataDirectory
from tests.integration.joining_nodes import Machine
from tests.orchestration.checks.selftest.leftovers import checks_of, contents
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


def guests_of_the_test(node):
    return [vm for vm in node.ask("vms")["vms"] if "resident" in vm["name"]]


def test_a_single_node_runs_what_applies_and_names_what_it_left_out(node):
    before = contents(node.ask)
    task = node.json("cluster", "test", "--only", "locks,paths,pools,backups,networks,migration")
    assert checks_of(task, "passed") == [("cleanup", ""), ("pool", "", "one")]
    assert checks_of(task, "left_out") == [
        ("backup", "backup.none"),
        ("locks", "locks.no_pool"),
        ("migration", "node.only_one"),
        ("move", "pool.only_one", "one"),
        ("network", "network.none"),
        ("path", "node.only_one"),
    ]
    assert contents(node.ask) == before
    assert not [*node.data.glob("**/*.qcow2")]


def test_a_cordoned_node_gets_no_guest_and_so_proves_nothing(node):
    node.run("node", "cordon")
    assert "no guest could be tried" in node.run("cluster", "test", "--quiet", fails=1)
    assert "vm.create" not in [task["kind"] for task in node.ask("tasks")["tasks"]]


def test_an_interrupt_ends_the_test_and_waits_for_the_cleanup(node):
    before = contents(node.ask)
    with subprocess.Popen(node.command("cluster", "test", "--only", "pools")) as command:
        wait_until(lambda: guests_of_the_test(node), every=0.2)
        command.send_signal(signal.SIGINT)
    assert command.returncode == 130
    assert contents(node.ask) == before
