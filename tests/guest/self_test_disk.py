"""The disk of a power cut's guest boots without QEMU's help. ``make test-release`` runs this."""

import subprocess

from guest.build import APPEND, READY, build
from novacron.orchestration.checks.selftest.boot_disk import boot_disk
from novacron.orchestration.checks.selftest.power_cut import DATA_OFFSET_MIB
from novacron.units import MIB


def test_the_disk_boots_the_guest_with_its_initrd_and_command_line(tmp_path):
    kernel, initrd = (file.read_bytes() for file in build(print))
    image = boot_disk(kernel, initrd, f"{APPEND} no_timer_check panic=-1")
    assert len(image) < DATA_OFFSET_MIB * MIB
    (disk := tmp_path / "disk").write_bytes(image)
    command = [
        "qemu-system-x86_64",
        "-nodefaults",
        "-no-reboot",
        "-display",
        "none",
        "-serial",
        "stdio",
        "-m",
        "256",
    ]
    command += ["-drive", f"file={disk},format=raw,if=virtio"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as qemu:
        try:
            assert any(READY.encode() in line for line in qemu.stdout)
        finally:
            qemu.kill()
