"""Grades a host by its CPUs, memory, disk and network, and lists what is below the minimum."""

from __future__ import annotations

from novacron.config.schema import ResourcesSettings
from novacron.record import Record
from novacron.units import GIB

CLASSES = ("below minimum", "minimum", "recommended", "enterprise")

CPU_COUNTS = (4, 8, 32)
MEMORY_BYTES = (8 * GIB, 16 * GIB, 64 * GIB)
DISK_BYTES = (100 * GIB, 500 * GIB, 2048 * GIB)
NETWORK_BITS_PER_SECOND = (10**9, 10**10, 10**11)
"""Thresholds of minimum, recommended and enterprise. The enforced minimum is configured."""

SIZE_TOLERANCE = 0.07
"""Fraction by which a host may fall short of its nominal size. Firmware and kernel reserve 2 to 5 %
of memory, a file system 2 % of its device, and disks are sold in powers of ten."""


class Measured(Record):
    """The resources that the node may use; None where unknown."""

    cpus: float | None = None
    """After affinity and cgroup quota, so it may be fractional."""
    memory_bytes: int | None = None
    disk_bytes: int | None = None
    network_bps: int | None = None


class Shortfall(Record):
    key: str
    text: str  # "2 CPUs of 4"


def classify(measured: Measured) -> dict[str, str]:
    """Return the class of each resource (or ``unknown``), and the lowest known one as ``host``."""
    grades = {
        "cpus": _count_thresholds_met(measured.cpus, CPU_COUNTS, 0.0),
        "memory": _count_thresholds_met(measured.memory_bytes, MEMORY_BYTES, SIZE_TOLERANCE),
        "disk": _count_thresholds_met(measured.disk_bytes, DISK_BYTES, SIZE_TOLERANCE),
        "network": _count_thresholds_met(measured.network_bps, NETWORK_BITS_PER_SECOND, 0.0),
    }
    known = [grade for grade in grades.values() if grade is not None]
    named = {name: "unknown" if g is None else CLASSES[g] for name, g in grades.items()}
    return {"host": CLASSES[min(known)] if known else "unknown", **named}


def find_shortfalls(measured: Measured, minimum: ResourcesSettings) -> list[Shortfall]:
    """Return the measured resources that are below the minimum, beyond :data:`SIZE_TOLERANCE`."""
    found = []
    if measured.cpus is not None and measured.cpus < minimum.min_cpus:
        found.append(
            Shortfall("resources.min_cpus", f"{measured.cpus:g} CPUs of {minimum.min_cpus}")
        )
    for key, what, have, need in (
        ("resources.min_memory_bytes", "memory", measured.memory_bytes, minimum.min_memory_bytes),
        ("resources.min_disk_bytes", "disk", measured.disk_bytes, minimum.min_disk_bytes),
    ):
        if have is not None and have < need * (1 - SIZE_TOLERANCE):
            found.append(Shortfall(key, f"{format_size(have)} of {format_size(need)} {what}"))
    return found


def format_size(count: int) -> str:
    """Format a byte count for display, such as ``7.6 GiB``."""
    value = float(count)
    for unit in ("bytes", "KiB", "MiB", "GiB"):
        if value < 1024:
            return f"{value:.0f} {unit}" if unit == "bytes" else f"{value:.1f} {unit}"
        value /= 1024
    return f"{value:.1f} TiB"


def _count_thresholds_met(
    have: float | None, steps: tuple[int, int, int], allowance: float
) -> int | None:
    """Return how many host class thresholds a resource amount reaches; None if unknown."""
    if have is None:
        return None
    return sum(have >= step * (1 - allowance) for step in steps)
