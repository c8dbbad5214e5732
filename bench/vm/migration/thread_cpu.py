"""Samples the CPU time of every thread on two lab hosts, and the memory of their QEMUs."""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from bench.nodes.node import cpu_seconds
from bench.vm.migration.hosts import Hosts
from novacron.units import KIB

EVENT_LOOP = "event loop"
UNSAMPLED = "(unsampled)"
"""What a process's threads used between their last sample and their exit."""
ROLES = ("source", "destination")


@dataclass(frozen=True, slots=True)
class ThreadTime:
    host: str
    program: str
    """``node``, ``qemu``, or the name of another process."""
    name: str
    seconds: float


class _Process:
    def __init__(self, pid: int, host: str, *, is_node: bool, is_new: bool) -> None:
        self.pid, self.host, self._is_node = pid, host, is_node
        self._names: dict[int, str] = {}
        self._nanoseconds: Counter[int] = Counter()
        self._total_seconds = 0.0
        self.peak_bytes = self.first_bytes = 0
        self._before: tuple[Counter[int], float] = Counter(), 0.0
        if not is_new:
            self.sample()
            self._before = self._nanoseconds.copy(), self._total_seconds
            self.first_bytes = self.peak_bytes

    @property
    def program(self) -> str:
        name = self._names.get(self.pid, "")
        return "node" if self._is_node else "qemu" if name.startswith("qemu-system") else name

    def sample(self) -> None:
        with contextlib.suppress(OSError):
            for thread in map(int, os.listdir(f"/proc/{self.pid}/task")):
                with contextlib.suppress(OSError):
                    path = f"/proc/{self.pid}/task/{thread}"
                    nanoseconds = int(_read(f"{path}/schedstat").split()[0])
                    if nanoseconds != self._nanoseconds[thread]:
                        self._names[thread] = _read(f"{path}/comm").strip()
                        self._nanoseconds[thread] = nanoseconds
            self._total_seconds = cpu_seconds(self.pid)
            self.peak_bytes = max(self.peak_bytes, self._allocated_bytes())

    def _allocated_bytes(self) -> int:
        """Return the private memory, plus QEMU's shared guest RAM whether it is mapped or not."""
        private = _read(f"/proc/{self.pid}/status").partition("RssAnon:")[2].split()
        total = int(private[0]) * KIB if private else 0
        ram = Path(f"/proc/{self.pid}/fd/3")
        if self.program == "qemu" and os.readlink(ram).startswith("/memfd:"):
            total += ram.stat().st_blocks * 512
        return total

    def threads(self) -> list[ThreadTime]:
        used = self._nanoseconds - self._before[0]
        names = self._names | ({self.pid: EVENT_LOOP} if self._is_node else {})
        found = [(names[thread], nanoseconds / 1e9) for thread, nanoseconds in used.items()]
        rest = self._total_seconds - self._before[1] - used.total() / 1e9
        found.append((UNSAMPLED, max(0.0, rest)))
        return [ThreadTime(self.host, self.program, name, seconds) for name, seconds in found]


def _read(path: str) -> str:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.read(descriptor, 4096).decode(errors="replace")
    finally:
        os.close(descriptor)


class ThreadMeter:
    """Measures from its creation to the last :meth:`sample`. Threads vanish, so sample often."""

    def __init__(self, hosts: Hosts, source_side: int) -> None:
        nodes = hosts.nodes[source_side], hosts.nodes[1 - source_side]
        self._roles = {
            node.namespace.path.stat().st_ino: role for node, role in zip(nodes, ROLES, strict=True)
        }
        self._nodes = {node.pid for node in nodes}
        self._processes: dict[int, _Process] = {}
        self._older = _pids()
        self._adopt(self._older, is_new=False)

    def _adopt(self, pids: set[int], *, is_new: bool) -> None:
        for pid in pids:
            with contextlib.suppress(OSError):
                if host := self._roles.get(os.stat(f"/proc/{pid}/ns/net").st_ino):
                    is_node = pid in self._nodes
                    self._processes[pid] = _Process(pid, host, is_node=is_node, is_new=is_new)

    def sample(self) -> None:
        self._adopt(_pids() - self._older - self._processes.keys(), is_new=True)
        for process in self._processes.values():
            process.sample()

    def threads(self) -> list[ThreadTime]:
        """Return all threads but the vCPUs, which work for the guest."""
        return [
            thread
            for process in self._processes.values()
            for thread in process.threads()
            if not (thread.program == "qemu" and thread.name.startswith("CPU "))
        ]

    def growth_bytes(self, host: str, program: str) -> int:
        """Return by how much the memory of these processes has grown at its peak."""
        return sum(
            process.peak_bytes - process.first_bytes
            for process in self._processes.values()
            if (process.host, process.program) == (host, program)
        )


def _pids() -> set[int]:
    return {int(name) for name in os.listdir("/proc") if name.isdecimal()}
