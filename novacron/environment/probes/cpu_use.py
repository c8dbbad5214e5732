"""Reads how many CPUs a host has, how long they were busy, and how long tasks waited for them.

In a container, the host is the cgroup at the top of the mount: ``/proc`` would describe the whole
machine. The limits of the node's own service do not count, since its VMs run outside it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from novacron.environment.host_files import HostFiles
from novacron.environment.probes.cgroup import parse_cpu_max, parse_cpu_quota, top_directories
from novacron.record import Record

_BUSY_COLUMNS = (1, 2, 3, 6, 7, 8)
"""Of ``/proc/stat``: user (with guests), nice, system, irq, softirq, and steal."""


class CpuUse(Record):
    """A host's CPUs, and its totals since it booted."""

    cpus: float
    busy_seconds: float
    waited_seconds: float | None
    """The time in which some task waited for a CPU; None if the kernel has no PSI."""


def read_cpu_use(host: HostFiles, allowed: Collection[int], ticks_per_second: int) -> CpuUse:
    """Return the use of the CPUs *allowed*. Raises OSError or ValueError."""
    tops = top_directories(host)

    def read(controller: str, name: str) -> str | None:
        return host.read_optional(f"{tops[controller]}/{name}") if controller in tops else None

    limits = (
        len(allowed),
        parse_cpu_max(read("", "cpu.max")),
        parse_cpu_quota(read("cpu", "cpu.cfs_quota_us"), read("cpu", "cpu.cfs_period_us")),
    )
    cpus = min(limit for limit in limits if limit is not None)
    # The machine's own root has no cgroup.type in version 2, and a release_agent in version 1.
    if read("", "cgroup.type") is not None:
        busy = _field(read("", "cpu.stat") or "", "usage_usec") / 1e6
        return CpuUse(cpus, busy, parse_pressure(read("", "cpu.pressure")))
    if read("cpuacct", "release_agent") is None and (used := read("cpuacct", "cpuacct.usage")):
        return CpuUse(cpus, int(used) / 1e9, None)
    busy = _busy_ticks(host.read("/proc/stat"), allowed) / ticks_per_second
    return CpuUse(cpus, busy, parse_pressure(host.read_optional("/proc/pressure/cpu")))


def parse_pressure(text: str | None) -> float | None:
    """Return the seconds in the line ``some`` of a PSI file. Raises ValueError."""
    return _field(text.replace("=", " "), "total") / 1e6 if text else None


def _field(text: str, name: str) -> int:
    """Return the number after the first word *name*. Raises ValueError."""
    words = text.split()
    return int(words[words.index(name, 0, -1) + 1])


def _busy_ticks(stat: str, allowed: Collection[int]) -> int:
    rows: Mapping[str, list[str]] = {
        words[0]: words for line in stat.splitlines() if (words := line.split(maxsplit=9))
    }
    own = [rows.get(f"cpu{number}", []) for number in allowed]
    if any(len(row) <= max(_BUSY_COLUMNS) for row in own):
        raise ValueError("/proc/stat lacks a CPU that the node may use")
    return sum(int(row[column]) for row in own for column in _BUSY_COLUMNS)
