"""The peak memory of nodes with their helper processes, without the VMs' own QEMUs."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path

from novacron.units import KIB

_POLL_SECONDS = 0.05


class Peaks:
    """A helper descends from the node, or works in its directory as its launcher does."""

    def __init__(self, nodes: Mapping[int, Path]) -> None:
        """*nodes* has each node's directory by its process id. Their earlier peaks are forgotten."""
        self._nodes = nodes
        self._owners: dict[int, int | None] = {pid: pid for pid in nodes}
        self._commands = {pid: _read(pid, "cmdline") for pid in nodes}
        self.mib = dict.fromkeys(nodes, 0.0)
        for pid in nodes:
            Path(f"/proc/{pid}/clear_refs").write_text("5")

    def _owner(self, pid: int) -> int | None:
        if pid not in self._owners:
            self._owners[pid] = None
            with contextlib.suppress(OSError):
                if parent := int(_read(pid, "stat").rpartition(b")")[2].split()[1]):
                    self._owners[pid] = self._owner(parent)
                place = Path(os.readlink(f"/proc/{pid}/cwd"))
                for node, directory in self._nodes.items():
                    if place.is_relative_to(directory):
                        self._owners[pid] = node
        return self._owners[pid]

    def sample(self) -> None:
        """Add up each process's own peak, so that none is missed between two samples."""
        totals = dict.fromkeys(self._nodes, 0.0)
        for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
            if (node := self._owner(pid)) is None:
                continue
            with contextlib.suppress(OSError, IndexError):  # It has ended.
                command = _read(pid, "cmdline")
                # Until a child has executed its program, it shows the node's memory.
                if pid == node or not (command == self._commands[node] or b"\0-uuid\0" in command):
                    totals[node] += int(_read(pid, "status").split(b"VmHWM:")[1].split()[0]) / KIB
        self.mib = {pid: max(self.mib[pid], total) for pid, total in totals.items()}


def _read(pid: int, name: str) -> bytes:
    return Path(f"/proc/{pid}/{name}").read_bytes()


@contextlib.contextmanager
def sampling(nodes: Mapping[int, Path]) -> Iterator[Peaks]:
    peaks, ended = Peaks(nodes), threading.Event()

    def follow() -> None:
        while not ended.wait(_POLL_SECONDS):
            peaks.sample()

    peaks.sample()
    thread = threading.Thread(target=follow)
    thread.start()
    try:
        yield peaks
    finally:
        ended.set()
        thread.join()
    peaks.sample()
