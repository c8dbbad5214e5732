"""The guest of the stored VMs (guest.s), and what can be seen of it from outside."""

from __future__ import annotations

import hashlib
import os
import re
import socket
import subprocess
import tarfile
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

from novacron.units import MIB
from tests.compat.stored_nodes import StoredNode
from tests.waiting import DEADLINE, wait_until

_LINE = re.compile(rb"#([0-7]{5}) ([0-7]{5}) ([0-7]{5})(?: ([0-7]{5}))?\n")
_PCI_DEVICE = re.compile(
    r'device +(\d+), function (\d):\s+.*?PCI device (\w{4}:\w{4}).*?id "([^"]*)"', re.DOTALL
)
_PROMPT = b"(qemu) "


class Report(NamedTuple):
    ticks: int
    """Counted in memory since the guest booted."""
    boots: list[int]
    """How often the guest has booted with each of its first two disks, by what these hold."""
    tpm_boots: int
    """The same by its TPM; 0 without one, and from the guest of ca96932b."""


def build_image(path: Path) -> Path:
    code = path.with_suffix(".o")
    subprocess.run(["as", "--32", "-o", code, Path(__file__).with_name("guest.s")], check=True)
    subprocess.run(["objcopy", "-O", "binary", "-j", ".text", code, path], check=True)
    os.truncate(path, MIB)
    return path


def next_report(vm: dict[str, Any]) -> Report:
    """The first line that the guest prints from now on. *vm* is the API's view of it."""
    with Path(vm["console_log"]).open("rb") as log:
        log.seek(0, os.SEEK_END)
        printed = bytearray()

        def has_a_line() -> bool:
            printed.extend(log.read())
            return _LINE.search(printed) is not None

        wait_until(has_a_line, every=0.05)
    ticks, *boots, tpm_boots = (int(number or b"0", 8) for number in _LINE.findall(printed)[0])
    return Report(ticks, boots, tpm_boots)


def disk_digests(node: StoredNode, vm: str) -> dict[str, str]:
    """The SHA-256 of all that a stopped VM's guest would read from each of its disks."""
    with tempfile.TemporaryDirectory() as name:
        exported, image, raw = (Path(name, file) for file in ("vm.tar", "disk.qcow2", "disk.raw"))
        node.run("vm", "export", vm, str(exported))
        digests = {}
        with tarfile.open(exported) as archive:
            for disk in [one for one in archive.getnames() if one.endswith(".qcow2")]:
                image.write_bytes(archive.extractfile(disk).read())
                subprocess.run(["qemu-img", "convert", "-fqcow2", "-Oraw", image, raw], check=True)
                digests[Path(disk).stem] = hashlib.sha256(raw.read_bytes()).hexdigest()
    return digests


def ask_monitor(vm: dict[str, Any], command: str) -> str:
    with socket.socket(socket.AF_UNIX) as monitor:
        monitor.settimeout(DEADLINE)
        monitor.connect(vm["sockets"]["monitor"])
        monitor.sendall(f"{command}\n".encode())
        printed = b""
        while printed.count(_PROMPT) < 2:
            received = monitor.recv(65536)
            assert received, printed
            printed += received
    return printed.decode()


def pci_devices(vm: dict[str, Any]) -> dict[str, str]:
    """Vendor, device and QEMU's id by PCI address, as the running QEMU has them."""
    return {
        f"{int(slot):02x}.{function}": f"{kind} {name}".strip()
        for slot, function, kind, name in _PCI_DEVICE.findall(ask_monitor(vm, "info pci"))
    }
