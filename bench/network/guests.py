"""Small Linux guests on a lab cluster, driven through their agents."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from bench.harness import BenchError, print_progress
from bench.network.cluster import DEADLINE_SECONDS, SHARED_POOL, Cluster, Host, wait_until
from guest.archive import Archive
from guest.build import APPEND, GuestError, build, compile_static
from novacron.units import MIB

MEMORY_BYTES = 128 * MIB
ECHO_PORT = 7
"""The UDP port of the guests' program ``udp-echo``."""


def boot_files() -> tuple[Path, bytes]:
    """Return the small guest's kernel, and its initrd with ``udp-echo`` added."""
    try:
        kernel, initrd = build(lambda text: print_progress(f"{text}\n"))
        echo = compile_static(Path(__file__).with_name("udp_echo.c"))
    except GuestError as exc:
        raise BenchError(str(exc)) from exc
    addition = Archive()
    addition.add_file("bin/udp-echo", echo, executable=True)
    return kernel, initrd.read_bytes() + addition.finish()


def import_boot_images(cluster: Cluster) -> None:
    """Put the small guest into the shared pool."""
    kernel, initrd = boot_files()
    extended = cluster.root / "initrd"
    extended.write_bytes(initrd)
    for file in kernel, extended:
        options = ("--kind", "boot", "--name", file.name, "--pool", SHARED_POOL)
        cluster.hosts[0].novacron("image", "import", str(file), *options)


class Guest:
    """A VM, and the host that runs it."""

    def __init__(self, host: Host, name: str) -> None:
        self.host, self.name = host, name

    @classmethod
    def create(cls, host: Host, name: str, **spec: Any) -> Guest:
        """Create a VM with the REST fields *spec*; do not wait for its guest to boot."""
        boot = {"kernel": "kernel", "initrd": "initrd", "append": APPEND}
        body = {"name": name, "memory_bytes": MEMORY_BYTES, "pool": SHARED_POOL, **boot, **spec}
        host.run_task(f"nodes/{host.name}/vms", body)
        return cls(host, name)

    def view(self) -> Any:
        return self.host.request(f"vms/{self.name}")

    def attempt(self, line: str) -> Any:
        """Run a shell command in the guest, and return the API's response."""
        body = {"command": ["sh", "-c", line], "timeout": DEADLINE_SECONDS}
        return self.host.request(f"vms/{self.name}/exec", body)

    def succeeds(self, line: str) -> bool:
        return bool(self.attempt(line)["exit_code"] == 0)

    def run(self, line: str) -> str:
        """Return the output of a shell command; raise BenchError if it fails."""
        done = self.attempt(line)
        if done["exit_code"] != 0:
            raise BenchError(f"{self.name}$ {line}\n{done['stdout']}{done['stderr']}")
        return str(done["stdout"]).strip()

    def spawn(self, line: str) -> None:
        """Start a shell command that stays in the background."""
        self.run(f"({line}) </dev/null >/dev/null 2>&1 &")

    def wait_for_address(self) -> str:
        """Wait until DHCP has configured the first NIC, and return its IPv4 address."""
        line = "test -s /etc/resolv.conf && ip -4 -o address show eth0"
        shown = wait_until(lambda: self.run(line), f"the address of {self.name}", 0.5)
        return shown.split()[3].partition("/")[0]

    def migrate(self, to: Host) -> Any:
        """Migrate the VM live, and return the task's result."""
        result = self.host.run_task(f"vms/{self.name}/migrate", {"to": to.name})
        self.host = to
        return result
