"""A distribution's image, used as a person would use it: ``make test-release``.

Its name keeps it out of ``make test``: the image takes a minute to build, and as long to boot.
"""

from __future__ import annotations

import contextlib
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness import BenchError, python_command
from bench.network.cluster import (
    BRIDGE,
    LAN,
    ROUTER,
    SHARED_POOL,
    Cluster,
    open_cluster,
)
from bench.network.guests import Guest
from guest.build import GuestError
from guest.debian import USER, build_debian
from guest.isolation import isolate_network
from guest.node import Node, running
from tests.host import manual
from tests.integrations.ansible.controller import Ansible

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
        # Empty, as in a template: cloud-init cannot append to it.
        "ssh_authorized_keys:\n"
    )
    image = build_debian(print)
    isolate_network()
    with running(folder) as node:
        node.command("image", "import", str(image), "--name", "debian")
        create = ["vm", "create", "web", "--image", "debian", "--memory", "512M", "--disk", "3G"]
        create += ["--ssh-key", f"{key}.pub", "--user-data", str(user_data), "--ready", "agent"]
        node.command(*create, "--tag", "prod")
        _wait_for_agent(node)
        in_guest(node, "cloud-init", "status", "--wait")
        yield node


def _wait_for_agent(node: Node, vm: str = "web") -> None:
    give_up = time.monotonic() + BOOT_SECONDS
    while True:
        try:
            in_guest(node, "true", vm=vm)
            return
        except GuestError:
            if time.monotonic() > give_up:
                raise
            time.sleep(1)


def in_guest(node: Node, *command: str, vm: str = "web") -> str:
    return node.command("vm", "exec", "--timeout", "10m", vm, "--", *command).strip()


def test_cloud_init_sets_up_its_guest_networks_and_ssh_works_from_another_node(key: Path) -> None:
    image = build_debian(print)
    with open_cluster() as cluster:
        first, second, _ = cluster.hosts
        for line in (
            f"image import {image} --name debian --pool {SHARED_POOL}",
            "network create backend --subnet 10.20.0.0/24 --subnet fd20::/64",
            f"network create lan --bridge {BRIDGE} --subnet {LAN} --gateway {ROUTER}",
            f"network edit backend --gateway-node {first.name}",
            "vm create db --disk 1M --network backend --ip 10.20.0.5 --ip fd20::5 --no-start",
            f"vm create web --image debian --memory 512M --pool {SHARED_POOL} --ssh-key {key}.pub "
            f"--network backend --ip 10.20.0.6 --ip fd20::6 --network lan --ip 192.0.2.50 "
            f"--on {second.name}",
        ):
            first.novacron(*line.split())
        _check_guest_networks(cluster, key)


def _has_booted(guest: Guest) -> bool:
    with contextlib.suppress(BenchError):
        return guest.succeeds("test -e /run/cloud-init/result.json")
    return False


def _check_guest_networks(cluster: Cluster, key: Path) -> None:
    first, second, third = cluster.hosts
    web = Guest(second, "web")
    give_up = time.monotonic() + BOOT_SECONDS
    while not _has_booted(web):
        assert time.monotonic() < give_up, "cloud-init did not finish"
        time.sleep(2)
    addresses = web.run("ip -brief address")
    for address in ("10.20.0.6/24", "fd20::6/", "192.0.2.50/24"):
        assert address in addresses
    assert web.run("cat /sys/class/net/eth0/mtu") == str(first.request("networks/backend")["mtu"])
    assert "via 10.20.0.1" in web.run("ip route get 203.0.113.1")
    assert "via fe80::1" in web.run("ip route get 2001:db8:2::1")
    for name in ("db", "db.backend.internal"):
        assert {"10.20.0.5", "fd20::5"} <= set(web.run(f"getent ahosts {name}").split())
    ssh = ("vm", "ssh", f"{USER}@web", "-i", str(key), "-o", "BatchMode=yes", "id", "-un")
    command = python_command("-m", "novacron", *third.options, *ssh)
    assert third.namespace.run(command, timeout=BOOT_SECONDS).strip() == USER
    with cluster.outside.entered():
        stream = socket.create_connection(("192.0.2.50", 22), BOOT_SECONDS)
    with stream:
        assert stream.recv(4) == b"SSH-"


def test_it_has_its_machines_name_and_what_its_user_data_say(node: Node) -> None:
    assert in_guest(node, "hostname") == "web"
    assert in_guest(node, "cat", "/etc/motd") == "made for web"


def test_whoever_has_the_key_logs_in_by_ssh(node: Node, key: Path) -> None:
    login = ("vm", "ssh", f"{USER}@web", "-i", str(key), "-o", "BatchMode=yes")
    assert node.command(*login, "id", "-un").strip() == USER
    assert node.command(*login, "sudo", "id", "-un").strip() == "root"


def test_ansible_runs_modules_by_ssh_and_through_the_agent(
    node: Node, key: Path, tmp_path: Path
) -> None:
    ansible = Ansible(tmp_path, node.environment)
    ansible.environment["ANSIBLE_PRIVATE_KEY_FILE"] = str(key)
    ansible.environment["ANSIBLE_TIMEOUT"] = str(BOOT_SECONDS)
    ansible.environment["ANSIBLE_SSH_ARGS"] = (
        f"-F none -o ControlPath=none -o UserKnownHostsFile={tmp_path}/known_hosts"
    )
    page = manual.blocks((manual.CHECKOUT / "docs/guide/ansible.md").read_text())
    [block] = [one for one in page if one.heading == "Connect by SSH"]
    assert '"ping": "pong"' in ansible.run("sh", "-ec", block.text)

    ansible.install()
    (tmp_path / "novacron.yaml").write_text("plugin: novacron.cluster.vms")
    agent = {"ansible_connection": "novacron.cluster.agent"}
    as_user = {"become": True, "become_user": USER, "vars": agent | {"ansible_pipelining": True}}
    results = ansible.play(
        {
            "ssh": {"raw": "id -un"},
            "copy": {"copy": {"content": "größe", "dest": "/root/note"}, "vars": agent},
            "become": {"command": "id -un", **as_user},
        },
        hosts="web",
        inventory="novacron.yaml",
    )
    assert results["ssh"]["stdout"].strip() == results["become"]["stdout"] == USER
    assert in_guest(node, "cat", "/root/note") == "größe"


def test_its_file_system_fills_the_disk_and_it_sees_a_larger_one(node: Node) -> None:
    gib = 1024**3
    assert int(in_guest(node, "findmnt", "-bno", "SIZE", "/")) > 2.8 * gib
    node.command("vm", "disk", "resize", "web", "root", "4G")
    assert int(in_guest(node, "blockdev", "--getsize64", "/dev/vda")) == 4 * gib


def _identity(node: Node, vm: str) -> list[str]:
    """Wait for cloud-init, and return the guest's machine id and host key."""
    _wait_for_agent(node, vm)
    script = (
        "until [ -e /run/cloud-init/result.json ]; do sleep 2; done; sync; "
        "cat /etc/machine-id; cut -d' ' -f2 /etc/ssh/ssh_host_ed25519_key.pub"
    )
    return in_guest(node, "sh", "-c", script, vm=vm).split()


def test_a_clone_has_its_own_machine_id_and_host_key_and_keeps_them(node: Node) -> None:
    original = _identity(node, "web")
    node.command("vm", "clone", "web", "copy", "--start")
    _, host_key = cloned = _identity(node, "copy")
    assert not set(cloned) & set(original)
    in_guest(node, "sh", "-c", "journalctl -qb | grep -q cloud-init", vm="copy")
    # As in a clone that an earlier release made: it must not change under a guest in service.
    in_guest(node, "sh", "-c", f"echo {original[0]} >/etc/machine-id; sync", vm="copy")
    node.command("vm", "stop", "copy", "--force")
    node.command("vm", "start", "copy")
    assert _identity(node, "copy") == [original[0], host_key]
    node.command("vm", "stop", "copy", "--force")


def test_it_shuts_down_when_it_is_asked(node: Node) -> None:
    node.command("vm", "stop", "web", "--timeout", "5m")
    assert '"state": "stopped"' in node.command("vm", "show", "web", "--json")
