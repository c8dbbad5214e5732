"""A running machine moves between two real nodes, as an operator types it."""

from __future__ import annotations

import json
import re
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from guest.build import APPEND, build
from novacron.data_directory import DataDirectory
from tests.integration.two_nodes import LocalNode, Pair
from tests.vm.launching import nothing_left
from tests.waiting import wait_until


def names(node: LocalNode) -> dict[str, str]:
    return {vm["name"]: vm["state"] for vm in node.json("vm", "list")["vms"]}


def in_guest(node: LocalNode, text: str) -> str:
    # What stands behind `--` is the guest's, also the options that come last.
    where = ("--config", str(node.configuration))
    return node.run("vm", "exec", *where, "-n", "web", "--", "sh", "-c", text).strip()


@pytest.fixture
def hosts(stopped: Pair):
    one, two = stopped
    for node, name in ((one, "node-a"), (two, "node-b")):
        node.settings["system.name"] = name
    with ExitStack() as stack:
        for node in stopped:
            stack.enter_context(nothing_left(DataDirectory(node.data)))
        one.start()
        two.start(one)
        yield one, two


@pytest.mark.slow
def test_user_data_of_any_size_that_a_machine_may_have_move_along(
    hosts: Pair, tmp_path: Path
) -> None:
    one, two = hosts
    kernel, _ = build(print)
    begin = "#!/bin/sh\n# "
    # All that fits into a request of the API, where each letter takes six bytes.
    text = begin + "é" * 174_600 + "\n"
    (tmp_path / "user-data").write_text(text)
    machine = ("--kernel", str(kernel), "--user-data", str(tmp_path / "user-data"))
    one.run("vm", "create", "web", "--disk", "1M", "--no-start", *machine)
    seed = _seed(one)
    assert len(seed) > 2 * 174_600
    assert "node-c not found" in one.run("vm", "migrate", "web", "--to", "node-c", fails=1)
    refusal = one.run("vm", "migrate", "web", "--to", "node-a", fails=1)
    assert "node-a is both the source and the destination" in refusal
    one.run("vm", "migrate", "web", "--to", "node-b")
    assert _seed(two) == seed


@pytest.mark.slow
def test_a_running_machine_goes_to_another_node_and_back_and_a_node_is_drained(
    hosts: Pair, tmp_path: Path
) -> None:
    one, two = hosts
    kernel, initrd = build(print)
    machine = (
        "--memory",
        "192M",
        "--disk",
        "64M",
        "--kernel",
        str(kernel),
        "--initrd",
        str(initrd),
    )
    one.run("vm", "create", "web", *machine, "--append", APPEND)
    one.run("vm", "create", "idle", "--disk", "1M", "--no-start", *machine[4:])

    wait_until(partial(_answers, one), every=0.3)
    in_guest(one, "mke2fs /dev/vda && mkdir -p /mnt && mount /dev/vda /mnt")
    in_guest(one, "memory fill 16; memory dirty 200; echo kept | tee /mnt/file >/tmp/file; sync")

    # All that can be done there can be done from the other node.
    assert [vm["node"] for vm in two.json("vm", "list")["elsewhere"]] == ["node-a", "node-a"]
    assert in_guest(two, "cat /tmp/file") == "kept"
    assert two.run("vm", "disk", "add", "idle", "data", "1M")
    assert two.run("vm", "console", "web", "--log") == one.run("vm", "console", "web", "--log")
    archive = tmp_path / "idle.tar"
    two.run("vm", "export", "idle@node-a", str(archive))
    assert archive.stat().st_size
    assert "VM nosuch" in two.run("vm", "start", "nosuch", fails=1)

    # From here on it has a replica, on whichever node it is not.
    one.run("vm", "edit", "web", "--replicate", "5m", "--on-host-shutdown", "migrate")
    wait_until(lambda: one.ask("vms/web")["replica"]["node"], every=0.2)
    assert re.search(r"web +node-a +waits +node-b +- +the last ", two.run("cluster", "status"))
    assert "possible_loss" in two.run("vm", "show", "web")
    assert "node-a" in one.run("replica", "list", "--node", "node-b")

    plan = one.run("vm", "migrate", "web", "--to", "node-b", "--dry-run")
    assert re.match(r"web can migrate live to node-b, in (about|up to|\d.* to) \d", plan)
    assert names(one)["web"] == "running"
    console, started_at = one.ask("vms/web/log")["text"], one.ask("vms/web")["started_at"]
    said = one.run("vm", "migrate", "web", "--to", "node-b")
    assert "guest ready" in console
    assert two.ask("vms/web/log")["text"].startswith(console)
    assert two.ask("vms/web")["started_at"] == pytest.approx(started_at, abs=0.5)
    assert said.startswith("migrated web to node-b in ")
    assert "; downtime " in said
    assert (names(one), names(two)) == ({"idle": "stopped"}, {"web": "running"})
    assert in_guest(two, "cat /tmp/file /mnt/file; memory check").startswith("kept\nkept\ngood")

    assert "node-b" in one.run("node", "drain", "--dry-run")
    drained = two.run("node", "drain", "--reason", "new memory")
    assert drained == "this node is drained: migrated web\n"
    assert names(one) == {"idle": "stopped", "web": "running"}
    assert "new memory" in one.run("vm", "migrate", "web", "--to", "node-b", fails=1)
    two.run("node", "undrain")
    assert names(two) == {"web": "running"}
    assert in_guest(two, "memory check").startswith("good")

    # What happened is on record at both ends.
    records = json.loads(two.run("audit", "show", "--last", "1000", "--json"))["records"]
    assert {"vm.prepare", "vm.take", "node.drain"} <= {record["action"] for record in records}


def _seed(node: LocalNode) -> bytes:
    [path] = (node.data / "vm" / "pool").glob("machines/*/seed.iso")
    return path.read_bytes()


def _answers(node: LocalNode) -> bool:
    try:
        return in_guest(node, "echo 42") == "42"
    except AssertionError:
        return False
