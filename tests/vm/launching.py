"""A real launcher of a test's own, of which nothing is left when the test has ended."""

from __future__ import annotations

import os
import select
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from novacron.data_directory import DataDirectory
from novacron.system.system_calls import pidfd_open, pidfd_send_signal
from novacron.vm.qemu.local_processes import start_time
from tests.waiting import DEADLINE


def _processes() -> Iterator[tuple[int, str]]:
    """Pid and working directory of all processes."""
    for entry in os.listdir("/proc"):
        if entry.isdecimal():
            with suppress(OSError):
                yield int(entry), os.readlink(f"/proc/{entry}/cwd")


def end_processes(data: DataDirectory) -> None:
    """Kill every process that works below the directory of machines, and wait for its end.

    What a launcher starts works there, and so does the launcher itself.
    """
    place = str(data.root / "vm")
    while found := [
        pid
        for pid, directory in _processes()
        if directory.removesuffix(" (deleted)").startswith(place) and start_time(pid) is not None
    ]:
        with ExitStack() as opened:
            ending = []
            for pid in found:
                with suppress(ProcessLookupError):
                    opened.callback(os.close, pidfd := pidfd_open(pid))
                    pidfd_send_signal(pidfd, signal.SIGKILL)
                    ending.append(pidfd)
            for pidfd in ending:
                _wait_for_exit(pidfd)


def _wait_for_exit(pidfd: int) -> None:
    """A process leaves its directory before its last thread releases its locks on disks."""
    poller = select.poll()
    poller.register(pidfd, select.POLLIN)
    poller.poll(DEADLINE * 1000)


@contextmanager
def nothing_left(data: DataDirectory) -> Iterator[None]:
    try:
        yield
    finally:
        end_processes(data)
