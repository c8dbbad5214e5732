"""The gap that the guest causes by itself: it migrates between bare QEMUs on one bare bridge.

An emulated guest resumes without its translated code, and answers late however fast the network is.
"""

from __future__ import annotations

import json
import socket
import subprocess
from functools import cache
from pathlib import Path
from typing import Any

from bench.harness import BenchError
from bench.lab.netns import Lab, Namespace
from bench.network.cluster import CLIENT, DEADLINE_SECONDS, wait_until
from bench.network.guests import ECHO_PORT, MEMORY_BYTES, boot_files
from bench.network.probe import gap_figures, probing, wait_for_replies
from guest.archive import Archive
from guest.build import APPEND
from novacron.units import KIB
from novacron.vm.qemu.accelerator import parse_probe_output
from novacron.vm.qemu.command_line import CPU_MODEL, TCG_OPTIONS, TCG_PADDING_BYTES
from novacron.vm.qemu.launcher import PROGRAM

_GUEST = "198.51.100.2"
_CONFIGURE_NIC = f"""\
#!/bin/sh
[ "$ACTION:$INTERFACE" = add:eth0 ] && ip address add {_GUEST}/24 dev eth0 || exit 0
ip link set eth0 up
udp-echo &
"""


@cache
def _accelerator() -> str:
    """Choose as a node does: /dev/kvm may open and yet not run a guest."""
    probe = subprocess.run([PROGRAM, "kvm"], capture_output=True, text=True)
    return "kvm" if parse_probe_output(probe.stdout).name == "kvm" else TCG_OPTIONS


class _Qemu:
    def __init__(self, host: Namespace, folder: Path, number: int) -> None:
        self.incoming, monitor = f"unix:{folder}/{number}.in", folder / f"{number}.qmp"
        command = ["qemu-system-x86_64", "-accel", _accelerator(), "-cpu", CPU_MODEL, "-nodefaults"]
        command += ["-m", f"{(MEMORY_BYTES + TCG_PADDING_BYTES) // KIB}K", "-display", "none"]
        command += ["-kernel", "kernel", "-initrd", "initrd", "-append", f"{APPEND} no_timer_check"]
        command += ["-serial", "null", "-qmp", f"unix:{monitor},server=on,wait=off"]
        command += ["-netdev", f"tap,id=nic,ifname=tap{number % 2},script=no,downscript=no"]
        command += ["-device", "virtio-net-pci,netdev=nic,romfile="]
        command += ["-incoming", self.incoming] if number else []
        self._process = host.spawn(command, cwd=folder, stdin=subprocess.DEVNULL)
        self._monitor = socket.socket(socket.AF_UNIX)
        wait_until(lambda: self._monitor.connect_ex(str(monitor)) == 0, "QEMU's monitor", 0.02)
        self._monitor.settimeout(DEADLINE_SECONDS)
        self._lines = self._monitor.makefile("rb")
        self.send("qmp_capabilities")
        self.wait_for("return")

    def send(self, command: str, **arguments: Any) -> None:
        self._monitor.sendall(json.dumps({"execute": command, "arguments": arguments}).encode())

    def wait_for(self, name: str) -> float:
        """Read up to a response or to the event *name*, and return the event's time."""
        for message in map(json.loads, self._lines):
            if "error" in message:
                break
            if name in message or message.get("event") == name:
                at = message.get("timestamp", {})
                return float(at.get("seconds", 0) + at.get("microseconds", 0) / 1e6)
        raise BenchError(f"the control's QEMU failed before {name}")

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        self._lines.close()
        self._monitor.close()


def measure_control(folder: Path, count: int) -> list[dict[str, float]]:
    """Return the figures of *count* migrations, probed as the product's are."""
    addition = Archive()
    addition.add_file("etc/nic", _CONFIGURE_NIC.encode(), executable=True)
    kernel, initrd = boot_files()
    (folder / "kernel").symlink_to(kernel)
    (folder / "initrd").write_bytes(initrd + addition.finish())
    samples = []
    with Lab() as lab:
        host = lab.namespace("host")
        host.configure("link add br0 up type bridge", f"address add {CLIENT}/24 dev br0")
        for tap in "tap0", "tap1":
            host.configure(f"tuntap add {tap} mode tap vnet_hdr", f"link set {tap} up master br0")
        host.configure("link set br0 address 02:00:00:00:00:01")
        source = _Qemu(host, folder, 0)
        for number in range(1, count + 1):
            with probing(host, _GUEST, ECHO_PORT) as replies:
                wait_for_replies(replies)
                destination = _Qemu(host, folder, number)
                source.send("migrate", uri=destination.incoming)
                stopped, resumed = source.wait_for("STOP"), destination.wait_for("RESUME")
                samples.append(gap_figures(replies, stopped, resumed))
            source.kill()
            source = destination
        source.kill()
    return samples
