"""A machine that writes to memory and disk moves over a slow link, also after one that was cut under it."""

from __future__ import annotations

import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.harness import BenchError
from bench.lab.netns import Lab, Veth
from bench.nodes.lab_nodes import LabNode, NodeSpec, start_nodes
from guest.build import APPEND, build
from novacron.data_directory import DataDirectory
from tests.lab.privilege import needs_lab
from tests.vm.launching import end_processes
from tests.waiting import DEADLINE, wait_until

pytestmark = [needs_lab, pytest.mark.slow]

WRITER = "i=0; while :; do i=$((i+1)); echo $i >>/mnt/log; sync; done"


@pytest.fixture
def place() -> Iterator[Path]:
    # QEMU, which runs as another user, has to reach what lies here.
    folder = Path(tempfile.mkdtemp(prefix="novacron-moves-"))
    folder.chmod(0o755)
    yield folder
    shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture
def hosts(place: Path) -> Iterator[tuple[Veth, LabNode, LabNode]]:
    with Lab() as lab:
        ends = lab.namespace("a"), lab.namespace("b")
        cable = lab.veth(*ends)
        sites = []
        for end, address in zip(ends, (cable.address_a, cable.address_b), strict=True):
            end.configure("link set lo up")
            sites.append(NodeSpec(end, address, settings={"vm.memory_overcommit": "10"}))
        with start_nodes(place, *sites) as (one, two):
            cable.shape(200e6)
            try:
                yield cable, one, two
            finally:
                for node in (one, two):
                    end_processes(DataDirectory(node.data))


def task(node: LabNode, path: str, body: dict[str, Any], until: str = "") -> dict[str, Any]:
    """Begin it, and wait for its end, or until it does what *until* says."""
    found: dict[str, Any] = node.request(path, body)["task"]
    return follow(node, found, until)


def follow(node: LabNode, found: dict[str, Any], until: str = "") -> dict[str, Any]:
    while found["state"] not in ("done", "failed", "cancelled"):
        if until and until in found["progress"]["text"]:
            return found
        found = node.request(f"tasks/{found['id']}?wait=5&version={found['version']}")
    return found


def create(node: LabNode, *options: str) -> None:
    """By the command, which brings the files along."""
    command = [sys.executable, "-m", "novacron", "vm", "create", "web", *options]
    command += ["--memory", "192M", "--disk", "64M", "--data-dir", str(node.data)]
    node.namespace.run(command, timeout=DEADLINE)


def shell(node: LabNode, text: str) -> str:
    done = node.request("vms/web/exec", {"command": ["sh", "-c", text]})
    assert done["exit_code"] == 0, done
    return str(done["stdout"])


def answers(node: LabNode) -> bool:
    try:
        return shell(node, "echo 42") == "42\n"
    except BenchError:
        return False


def test_a_second_attempt_loses_nothing(hosts: tuple[Veth, LabNode, LabNode]) -> None:
    cable, one, two = hosts
    kernel, initrd = build(print)
    create(one, "--kernel", str(kernel), "--initrd", str(initrd), "--append", APPEND)
    wait_until(lambda: answers(one), every=0.2)
    shell(one, "mke2fs /dev/vda && mkdir -p /mnt && mount /dev/vda /mnt")
    shell(one, f"memory fill 16; memory dirty 2000; ({WRITER}) >/dev/null 2>&1 &")
    moving = task(one, "vms/web/migrate", {"to": two.peer}, until="sending memory")
    cable.down()
    failed = follow(one, moving)
    assert "no response" in failed["error"]["why"], failed
    assert shell(one, "memory check").startswith("good")

    cable.up()
    moved = task(one, "vms/web/migrate", {"to": two.peer})
    assert moved["state"] == "done", moved["error"]
    assert one.request("vms")["vms"] == []
    assert shell(two, "memory check").startswith("good")
    lines = shell(two, "echo 3 >/proc/sys/vm/drop_caches; cat /mnt/log").split()
    assert lines == [str(number) for number in range(1, len(lines) + 1)]
    assert lines
