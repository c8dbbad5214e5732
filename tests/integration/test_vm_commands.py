"""``novacron vm`` as an operator types it: a real node, a real guest."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from guest.build import APPEND, build
from novacron.data_directory import DataDirectory
from tests.cli.vm.terminal import Terminal
from tests.integration.commands import run_here
from tests.integration.node_process import ANY_HOST, NodeProcess
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

Novacron = Callable[..., str]


@pytest.fixture
def novacron(data: Path) -> Iterator[Novacron]:
    """Runs a line on a node that serves; returns what it prints."""

    def run(line: str, *arguments: str, fails: int = 0) -> str:
        first, action, *rest = line.split()
        done = run_here(first, action, "--data-dir", str(data), *rest, *arguments)
        assert done.status == fails, done.err
        return done.out if fails == 0 else done.err

    with nothing_left(DataDirectory(data)), NodeProcess(data, *ANY_HOST) as node:
        node.wait_ready()
        yield run


def test_a_machine_from_its_first_line_to_its_last(novacron: Novacron, data: Path) -> None:
    kernel, initrd = build(print)
    create = f"vm create web --memory 256M --kernel {kernel} --initrd {initrd} --append"
    assert novacron(create, APPEND).startswith(
        "web is running; connect with `novacron vm console web`"
    )
    assert novacron("vm list").splitlines()[1].split()[:3] == ["web", "running", "1"]

    console = Terminal("vm", "console", "web", "--data-dir", str(data))
    try:
        console.until(b"NovaCron guest ready")
        console.type(b"\recho $((6 * 7))\r")
        console.until(b"\n42\r")
        console.type(b"\x1d")
        assert console.wait_exit() == 0
        assert console.restored
    finally:
        console.close()
    assert "NovaCron guest ready" in novacron("vm console web --log")

    def answers() -> bool:
        line = ("vm", "exec", "--data-dir", str(data), "-n", "web", "true")
        return run_here(*line).status == 0

    wait_until(answers, every=0.2)
    assert novacron("vm exec web -- uname").strip() == "Linux"
    novacron("vm exec web -- sh -c", "exit 3", fails=3)

    assert "mean web?" in novacron("vm show wbe", fails=1)
    assert "novacron vm delete --force web" in novacron("vm delete web", fails=1)
    assert "`novacron vm restart web`" in novacron("vm edit web --memory 300M")
    assert novacron("vm stop web") == "web is stopped\n"
    shown = json.loads(novacron("vm show web --json"))
    assert (shown["state"], shown["pid"], shown["memory_bytes"]) == ("stopped", None, 300 * 2**20)
    assert novacron("vm rename web shop") == "renamed web to shop\n"
    assert novacron("vm delete shop") == "shop was deleted permanently (without --trash)\n"

    # Both files are kept as images: a second machine sends nothing.
    images = json.loads(novacron("image list --json"))["images"]
    assert novacron(create, "quiet").startswith("web is running")
    assert [image["id"] for image in json.loads(novacron("image list --json"))["images"]] == [
        image["id"] for image in images
    ]
    assert re.search(r"in use .*web", novacron(f"image delete {images[0]['name']}", fails=1))
