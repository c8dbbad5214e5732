"""A distribution's image, used as a person would use it: ``make test-guest``.

Its name keeps it out of ``make test``: the image takes a minute to build, and as long to boot.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from guest.build import GuestError
from guest.debian import USER, build_debian
from guest.isolation import isolate_network
from guest.node import Node, running

BOOT_SECONDS = 900
"""Under emulation, on a machine that is busy otherwise."""

pytestmark = pytest.mark.timeout(1800)


@pytest.fixture(scope="module")
def key(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("key") / "id"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(path)], check=True)
    return path


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, key: Path) -> Iterator[Node]:
    """A node with a machine that cloud-init has set up."""
    folder = tmp_path_factory.mktemp("node")
    user_data = folder / "user-data"
    user_data.write_text(
        "#cloud-config\nwrite_files:\n- {path: /etc/motd, content: made for web}\n"
    )
    image = build_debian(print)
    isolate_network()
    with running(folder) as node:
        node.command("image", "import", str(image), "--name", "debian")
        create = ["vm", "create", "web", "--image", "debian", "--memory", "512M", "--disk", "3G"]
        create += ["--ssh-key", f"{key}.pub", "--user-data", str(user_data), "--ready", "agent"]
        node.command(*create)
        _wait_for_agent(node)
        in_guest(node, "cloud-init", "status", "--wait")
        yield node


def _wait_for_agent(node: Node) -> None:
    give_up = time.monotonic() + BOOT_SECONDS
    while True:
        try:
            in_guest(node, "true")
            return
        except GuestError:
            if time.monotonic() > give_up:
                raise
            time.sleep(1)


def in_guest(node: Node, *command: str) -> str:
    return node.command("vm", "exec", "--timeout", "10m", "web", "--", *command).strip()


def test_it_has_its_machines_name_and_what_its_user_data_say(node: Node) -> None:
    assert in_guest(node, "hostname") == "web"
    assert in_guest(node, "cat", "/etc/motd") == "made for web"


def test_whoever_has_the_key_logs_in_by_ssh(node: Node, key: Path) -> None:
    login = ("vm", "ssh", f"{USER}@web", "-i", str(key), "-o", "BatchMode=yes")
    assert node.command(*login, "id", "-un").strip() == USER
    assert node.command(*login, "sudo", "id", "-un").strip() == "root"


def test_its_file_system_fills_the_disk_and_it_sees_a_larger_one(node: Node) -> None:
    gib = 1024**3
    assert int(in_guest(node, "findmnt", "-bno", "SIZE", "/")) > 2.8 * gib
    node.command("vm", "disk", "resize", "web", "root", "4G")
    assert int(in_guest(node, "blockdev", "--getsize64", "/dev/vda")) == 4 * gib


def test_it_shuts_down_when_it_is_asked(node: Node) -> None:
    node.command("vm", "stop", "web", "--timeout", "5m")
    assert '"state": "stopped"' in node.command("vm", "show", "web", "--json")
