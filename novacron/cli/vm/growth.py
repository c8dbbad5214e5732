"""What ``vm edit`` and ``vm show`` say about growing a running VM."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.cli.output.tables import cell
from novacron.parsing.text import format_count, format_size

if TYPE_CHECKING:
    from novacron import responses


def _format_amounts(cpus: int | None, memory_bytes: int | None) -> str:
    parts = [format_count(cpus, "vCPU")] if cpus else []
    return " and ".join(
        [*parts, f"{format_size(memory_bytes)} of memory"] if memory_bytes else parts
    )


def growth_lines(vm: responses.Vm) -> list[str]:
    """Return what an edit has added at once, what the guest has made of it, and what waits."""
    lines, growth = [], vm.get("growth")
    if growth and (grown := vm.get("grown")):
        if added := _format_amounts(grown["added_cpus"], grown["added_memory_bytes"]):
            size = _format_amounts(growth["cpus"], growth["memory_bytes"])
            lines.append(f"added {added}; the VM now has {size}")
        if online := _format_amounts(grown["online_cpus"], grown["online_memory_bytes"]):
            lines.append(f"the guest has {online} online")
        lines += [grown["guest_advice"], grown.get("warning", "")]
    lines += vm.get("notes", ())
    lines += growth["pending"] if growth else ()
    return [cell(line) for line in lines if line]


def growth_fields(vm: responses.Vm) -> dict[str, object]:
    """Return the fields of ``vm show`` about the VM's size. None hides a field."""
    fields: dict[str, object] = {
        "max_cpus": vm.get("max_cpus") or None,
        "max_memory_bytes": vm.get("max_memory_bytes") or None,
    }
    if growth := vm.get("growth"):
        room = []
        if growth["max_cpus"] > growth["cpus"]:
            room.append(format_count(growth["max_cpus"], "vCPU"))
        if growth["max_memory_bytes"] > growth["memory_bytes"] and growth["free_memory_slots"]:
            step, slots = format_size(growth["memory_step_bytes"]), growth["free_memory_slots"]
            room.append(
                f"{format_size(growth['max_memory_bytes'])} of memory (in multiples of {step}; "
                f"{format_count(slots, 'slot')} free)"
            )
        fields["growth"] = f"up to {' and '.join(room)}" if room else "none before the next start"
        fields["pending"] = ". ".join(growth["pending"])
    return fields
