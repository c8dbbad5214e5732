"""A live restore on a real node, which loses its node, its QEMU, both, and then its host."""

from __future__ import annotations

import itertools
import os
import random
import signal
import socket
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from novacron.data_directory import DataDirectory
from novacron.units import MIB
from novacron.vm.backups.index import Index
from novacron.vm.qemu.local_processes import start_time
from novacron.vm.storage.backup_chains import ATTACH_SOCKET, RESTORE_SOCKET
from tests.integration.joining_nodes import Machine
from tests.integration.node_process import DEADLINE
from tests.orchestration.replicas import content
from tests.trials.counters import Counters, build_image
from tests.vm.backups.damage import flip_a_bit, middle_of_disk
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository, shell
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

DISK_MIB = 24
COUNTER = slice(512, 1024)  # the sector in which the guest counts


@pytest.fixture
def node(tmp_path, monkeypatch):
    isolate_restic(tmp_path, monkeypatch)
    settings = {"vm.accelerator": "tcg", "orchestration.restart_delay": "0.02"}
    node = Machine(tmp_path / "nodes", "a", **settings)
    with nothing_left(DataDirectory(node.data)):
        try:
            node.start()
            yield node
        finally:
            node.kill()


def disk_file(node: Machine) -> Path:
    [file] = node.data.glob("vm/pool/machines/*/*.qcow2")
    return file


def lose_web(node: Machine, folder: Path) -> bytearray:
    """Back up a counting guest to the target vault, and delete it. Returns its disk's content."""
    (password := folder / "password").write_text(PASSWORD)
    vault = quick_repository(folder / "vault")
    node.run("backup", "target", "add", "vault", str(vault), f"--password-file={password}")
    with (image := build_image(folder)).open("ab") as file:
        file.write(random.Random(1).randbytes((DISK_MIB - 1) * MIB))
    node.run("vm", "create", "web", "--memory=64M", f"--disk={DISK_MIB}M", "--no-start")
    subprocess.run(["qemu-img", "convert", "-nOqcow2", image, disk_file(node)], check=True)
    node.run("backup", "create", "web")
    node.run("vm", "delete", "web")
    return bytearray(image.read_bytes())


def is_listening(vm: dict, name: str) -> bool:
    directory = os.open(Path(vm["console_log"]).parent, os.O_PATH)
    with socket.socket(socket.AF_UNIX) as client:
        is_connected = client.connect_ex(f"/proc/self/fd/{directory}/{name}") == 0
    os.close(directory)
    return is_connected


def write_uncopied_block(vm: dict, expected: bytearray, number: int) -> None:
    """Write a part of one of the disk's last blocks, whose rest QEMU must read from the backup."""
    offset = DISK_MIB * MIB - number * 128 * 1024
    expected[offset : offset + 512] = bytes([number]) * 512
    directory = os.open(Path(vm["console_log"]).parent, os.O_PATH)
    with socket.socket(socket.AF_UNIX) as monitor:
        monitor.settimeout(DEADLINE)
        monitor.connect(f"/proc/self/fd/{directory}/monitor")
        os.close(directory)
        for command in (f"write -P {number} {offset} 512", "flush"):
            monitor.sendall(f'qemu-io -d device-root/virtio-backend "{command}"\n'.encode())
        output = b""
        while output.count(b"(qemu)") < 3:
            piece = monitor.recv(65536)
            assert piece, output
            output += piece


def kill_qemu(vm: dict) -> None:
    os.kill(vm["pid"], signal.SIGKILL)
    wait_until(lambda: start_time(vm["pid"]) is None, "the exit of QEMU")


@pytest.mark.timeout(600)
def test_the_copy_resumes_and_no_write_is_lost_whatever_is_killed(node, tmp_path):
    expected, numbers = lose_web(node, tmp_path), itertools.count(1)
    listing = shell(tmp_path / "vault", "restic snapshots --json --no-lock")
    halfway = middle_of_disk(tmp_path / "vault", PASSWORD, Index(listing.encode()).snapshots)
    flip_a_bit(*halfway)
    assert node.run("backup", "restore", "web", "--live").startswith("started web")

    with closing(Counters(tmp_path / "nodes")) as counters:

        def count() -> int:
            return max((number for number, _ in counters.latest().values()), default=0)

        def write_while_copying(*, other_than: int = 0) -> dict:
            def copying() -> dict | None:
                vm = node.ask("vms/web")
                runs = vm["state"] == "running" and vm["pid"] != other_than
                return vm if runs and "damaged" in vm["live_restore"]["problem"] else None

            vm, before = wait_until(copying, "the copy to get halfway", every=0.1), count()
            wait_until(lambda: count() > before, "the guest to write", every=0.1)
            write_uncopied_block(vm, expected, next(numbers))
            return vm

        vm = write_while_copying()
        node.run("backup", "attach", "web", "--to", "web")
        node.kill()
        wait_until(lambda: not is_listening(vm, ATTACH_SOCKET), "the server to end with the node")
        node.start()
        assert write_while_copying()["pid"] == vm["pid"]
        wait_until(lambda: is_listening(vm, ATTACH_SOCKET), "the attached backup")

        kill_qemu(vm)
        vm = write_while_copying(other_than=vm["pid"])

        node.kill()
        kill_qemu(vm)
        node.start()
        vm = write_while_copying(other_than=vm["pid"])

        # The order of the shipped units at a reboot. This guest ignores the power button.
        node.kill()
        wait_until(lambda: not is_listening(vm, RESTORE_SOCKET), "the server to end with the node")
        patience = ("--set", f"orchestration.shutdown_timeout={DEADLINE}")
        with subprocess.Popen(node.command("node", "stop-guests", *patience)):
            wait_until(lambda: is_listening(vm, RESTORE_SOCKET), "a server without the node")
            write_uncopied_block(vm, expected, next(numbers))
            kill_qemu(vm)
        node.start()
        vm = write_while_copying(other_than=vm["pid"])

        backup = vm["live_restore"]["backup"]
        assert "live restore" in node.run("backup", "delete", backup, fails=1)
        node.run("backup", "target", "prune", "vault")
        flip_a_bit(*halfway)
        wait_until(lambda: not node.ask("vms/web")["live_restore"], "the copy", every=0.1)
        node.run("vm", "stop", "web", "--force")
        last_confirmed = count()

    found = content(disk_file(node))
    assert int.from_bytes(found[COUNTER][:4], "little") >= last_confirmed
    expected[COUNTER] = found[COUNTER]
    is_right = found == expected  # pytest would take minutes to print the difference
    assert is_right
