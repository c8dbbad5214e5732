"""Two real nodes that have nothing but gossip, as an operator sees them."""

from __future__ import annotations

import re
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from novacron.data_directory import DataDirectory
from tests.integration.joining_nodes import Machine
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


def test_machines_are_known_unasked_and_change_their_node_by_migration_only(tmp_path: Path) -> None:
    one, two = (
        Machine(tmp_path, name, **{"system.name": name, "dwcp.ass.mode": "gossip"})
        for name in ("one", "two")
    )

    def heard(node: Machine) -> list[tuple[str, str]]:
        return [
            (vm["node"], vm["state"]) for vm in node.ask("cluster/vms?fresh=false")["elsewhere"]
        ]

    disk = tmp_path / "empty.qcow2"
    subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", disk, "4M"], check=True)
    with ExitStack() as stack:
        for node in (one, two):
            stack.enter_context(nothing_left(DataDirectory(node.data)))
            stack.callback(node.kill)
        one.run("pki", "init")
        one.start()
        two.join(one)
        two.start(one)
        assert two.run("cluster", "status").startswith("gossip: dwcp.ass.mode is gossip\n")
        one.run("image", "import", str(disk))
        one.run("vm", "create", "web", "--image", "empty", "--memory", "64M", "--on", "one")
        wait_until(lambda: heard(two) == [("one", "running")], every=0.1)
        one.run("vm", "migrate", "web", "--to", "two")
        wait_until(lambda: heard(one) == [("two", "running")], every=0.1)
        two.kill()
        assert re.search(r"web .*two.* unreachable", one.run("vm", "start", "web", fails=1))
        assert one.ask("cluster/vms")["vms"] == []
        assert heard(one) == [("two", "unknown")]
