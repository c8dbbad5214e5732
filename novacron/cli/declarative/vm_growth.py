"""Predicts, from a VM's view, what its node will make of a new size. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from novacron.cli.declarative.cluster import View
from novacron.units import MIB
from novacron.vm.live.growth_plan import MAX_GROWTH_FACTOR

if TYPE_CHECKING:
    from novacron import responses


def is_immediate(field: str, value: Any, current: View) -> bool:
    """Return whether the running guest gets *value* without a restart."""
    growth: responses.GrowthView | None = current["growth"]
    if growth is None or field not in ("cpus", "memory_bytes"):
        return False
    if field == "cpus":
        return bool(growth["cpus"] <= value <= growth["max_cpus"])
    now_bytes, size_bytes = growth["memory_bytes"], int(value) // MIB * MIB
    most_bytes = min(growth["max_memory_bytes"], (1 + MAX_GROWTH_FACTOR) * now_bytes)
    if not growth["free_memory_slots"] or current["pci_devices"]:
        most_bytes = now_bytes
    return size_bytes in range(now_bytes, most_bytes + 1, growth["memory_step_bytes"])


def maxima_below_size(wanted: View, current: View) -> list[tuple[str, str]]:
    """Return the fields of each size and maximum for which the node would refuse the maximum."""
    after = {**current, **wanted}
    pairs = ((size, f"max_{size}") for size in ("cpus", "memory_bytes"))
    return [(size, maximum) for size, maximum in pairs if 0 < after[maximum] < after[size]]
