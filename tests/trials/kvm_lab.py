"""The lab's kernel as a host with KVM, whose programs a test drives from outside.

Python and Ceph stay on this machine, because they take minutes to start on the emulated CPU.
"""

from __future__ import annotations

import contextlib
import os
import select
import shlex
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from guest.build import CHECKOUT, run
from tests.lab.machine import command

OUTSIDE, INSIDE, TAP = "10.99.0.1", "10.99.0.2", "lab0"
TIMEOUT_SECONDS = 600.0
_NIC = f"-netdev tap,id=n,ifname={TAP},script=no,downscript=no -device virtio-net-pci,netdev=n"
_SHELL = """set -e
modprobe --all virtio_net kvm-amd loop ext4 crc32c_generic
# udev may be renaming it, which fails once it is up.
nic() {{ basename /sys/bus/virtio/devices/*/net/*; }}
ip link set "$(nic)" up || ip link set "$(nic)" up
sleep 1
ip address add {inside}/24 dev "$(nic)"
exec bash -e <>/dev/tcp/{outside}/{port} >&0 2>&0
"""


class KvmLab:
    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    def run(self, line: str) -> None:
        """Run a line in the lab's shell, which ends at the first failure."""
        self._connection.sendall(f"{line}\necho finished\n".encode())
        printed = b""
        while not printed.endswith(b"finished\n"):
            more = self._connection.recv(4096)
            assert more, f"{line}: {printed.decode()}"
            printed += more

    def copy(self, folder: Path, *files: Path) -> None:
        """Give the lab these *files* of *folder*, on an ext4: its tmpfs has no direct I/O."""
        place, sources = shlex.quote(str(folder)), shlex.join(f"/run/host{one}" for one in files)
        self.run(f"mkdir -p {place}; mkfs.ext4 -q {place}.ext4 32M")
        self.run(f"mount -o loop {place}.ext4 {place}; cp {sources} {place}")


def add_tap() -> None:
    """Create this end of the lab's cable. The caller has a network namespace of its own."""
    run("ip", "tuntap", "add", TAP, "mode", "tap")
    run("ip", "address", "add", f"{OUTSIDE}/24", "dev", TAP)
    run("ip", "link", "set", TAP, "up")


def _kill_group(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)


@contextlib.contextmanager
def kvm_lab() -> Iterator[KvmLab]:
    """Boot the lab, after :func:`add_tap`. ``.lab/kvm.log`` has its console."""
    lab = command.find(CHECKOUT)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=CHECKOUT / ".lab")))
        server = stack.enter_context(socket.create_server((OUTSIDE, 0)))
        shell = _SHELL.format(inside=INSIDE, outside=OUTSIDE, port=server.getsockname()[1])
        enter = CHECKOUT / "tests/lab/machine/enter", CHECKOUT, lab.modules
        (folder / "script").write_text(shlex.join(["bash", *map(str, enter), "bash", "-c", shell]))
        boot = command.boot_command(lab, folder / "script", kvm=True)
        log = stack.enter_context((CHECKOUT / ".lab/kvm.log").open("w"))
        path = f"{lab.python.parent}:{os.environ['PATH']}:/usr/sbin:/sbin"
        machine = subprocess.Popen(
            [f"{word} {_NIC}" if word.startswith("--qemu-opts") else word for word in boot],
            env={"PATH": path, "HOME": str(folder), "TMPDIR": str(folder)},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        stack.callback(machine.wait)
        stack.callback(_kill_group, machine.pid)
        while not select.select([server], [], [], 1)[0]:
            assert machine.poll() is None, "the lab has ended; see .lab/kvm.log"
        connection = stack.enter_context(server.accept()[0])
        connection.settimeout(TIMEOUT_SECONDS)
        yield KvmLab(connection)
