"""What a VM must not be able to do to its neighbour, for `novacron-launcher attempt`."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Sequence
from pathlib import Path

from novacron.record import Record


class Neighbour(Record):
    """Paths are as the VMs see them."""

    pid: int
    run_directory: str
    disk: str
    scratch: str
    """A file beside the disk that the VMs' user owns. The control empties it."""
    image: str  # that only the neighbour uses
    vfio_group: str  # a device node that the VMs' user owns
    services: Sequence[str]  # packet sockets

    def attempts(self) -> list[str]:
        on_process = (
            "signal signal-thread signal-queue signal-pidfd signal-by-fcntl signal-by-ioctl "
            "trace read-memory limit priority affinity"
        )
        on_own_file = "open-truncate chmod chown touch xattr link"
        sockets = ("qmp", "monitor", "console", "agent")
        files = ("mem", "environ", "cmdline", "net/tcp", "cwd/console.log")
        return [
            *(f"connect={self.run_directory}/{name}" for name in sockets),
            f"connect=../{Path(self.run_directory).name}/monitor",
            f"connect=/proc/{self.pid}/cwd/monitor",
            *(f"connect-packets={path}" for path in self.services),
            *(f"{name}={self.pid}" for name in on_process.split()),
            *(f"read=/proc/{self.pid}/{name}" for name in files),
            f"read={self.run_directory}/console.log",
            f"read={self.image}",
            *(f"{name}={self.disk}" for name in ("read", "write", "watch", "symlink")),
            *(f"{name}={self.scratch}" for name in ("truncate", *on_own_file.split())),
            *(f"{name}={self.vfio_group}" for name in ("read", "write", "open-for-ioctls")),
            *("datagrams", "fifo", "io-uring", "shared-memory"),
        ]


def wrapper(program: str, attempt: str, attempts: Sequence[str], report: str) -> str:
    """A script that stands for *program*, and first makes the attempts where a VM starts it."""
    return (
        "#!/bin/sh\n"
        f'case "$PWD" in */vm/run/*) {shlex.join([attempt, "attempt", *attempts])} >{report};; esac\n'
        f'exec {program} "$@"\n'
    )


def not_ending_in(outcome: str, attempts: Sequence[str], report: str) -> dict[str, str]:
    """The attempts that had another outcome."""
    outcomes = zip(attempts, report.splitlines(), strict=True)
    return {attempt: found for attempt, found in outcomes if found != outcome}


def build_landlock_of_debian_12(library: Path) -> None:
    source = Path(__file__).with_name("landlock_of_debian_12.c")
    subprocess.run(
        ["cc", "-Wall", "-Werror", "-shared", "-fPIC", source, "-o", library], check=True
    )


def refused_by_this_kernel(attempts: Sequence[str]) -> dict[str, str]:
    """The attempts that the machine's own settings refuse in the control as well."""

    def is_set(name: str) -> bool:
        path = Path("/proc/sys/kernel", name)
        return path.exists() and int(path.read_text()) > 0

    parts = ("trace=", "read-memory=", "/mem") if is_set("yama/ptrace_scope") else ()
    refused = [one for one in attempts if one.startswith(parts) or one.endswith(parts)]
    return dict.fromkeys(refused + ["io-uring"] * is_set("io_uring_disabled"), "refused")
