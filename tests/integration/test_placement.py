"""Machines go to the best of two real nodes, as an operator types it at either of them."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from novacron.data_directory import DataDirectory
from tests.integration.two_nodes import Pair, start_both
from tests.vm.launching import nothing_left


@pytest.fixture
def hosts(stopped: Pair):
    with ExitStack() as stack:
        for node, name in zip(stopped, ("node-a", "node-b"), strict=True):
            node.settings["system.name"] = name
            stack.enter_context(nothing_left(DataDirectory(node.data)))
        stopped[1].settings["network.seeds"] = f'["{stopped[0].peer}"]'
        start_both(*stopped)
        yield stopped


@pytest.mark.slow
def test_machines_go_to_the_best_node_and_are_spread(hosts: Pair, tmp_path: Path) -> None:
    one, two = hosts
    disk = tmp_path / "debian-12.qcow2"
    subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", disk, "4M"], check=True)
    one.run("image", "import", str(disk))
    machine = ("--image", "debian-12", "--memory", "64M")

    planned = two.run("vm", "create", "web", *machine, "--dry-run")
    assert "the best node for web is node-a: node-b would have to fetch more" in planned
    assert "web is running on node-a; " in two.run("vm", "create", "web", *machine)
    # The other node fetches the image.
    assert "db is running on node-b; " in one.run(
        "vm", "create", "db", *machine, "--away-from", "web"
    )
    assert "cache is running on node-b; " in one.run(
        "vm", "create", "cache", *machine, "--near", "db"
    )
    assert [image["name"] for image in two.json("image", "list")["images"]] == ["debian-12"]
    assert "db has an anti-affinity rule against web" in one.run("vm", "place", "db", "--dry-run")
    refused = two.run("vm", "create", "web", *machine, fails=1)
    assert "web already exists" in refused

    two.run("vm", "create", "mail", *machine, "--on", "node-b")
    moves = one.json("rebalance", "--even", "--dry-run")["moves"]
    assert [(move["from_node"], move["to_node"]) for move in moves] == [("node-b", "node-a")]
    assert one.run("rebalance", "--even") == f"{moves[0]['vm']} migrated to node-a\n"
    assert "nothing to migrate" in two.run("rebalance")
