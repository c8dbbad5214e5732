"""What the API says about a VM's growth. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.units import MIB
from novacron.vm.live.growth_plan import block_bytes, describe_pending, free_memory_slots
from novacron.vm.qemu.onlining import Online
from novacron.vm.spec import Hardware, Vm

if TYPE_CHECKING:
    from novacron import responses

MISSED_VCPUS = (
    "the guest has not detected all new vCPUs; unless `lscpu` lists them soon, restart the VM "
    "(recent Linux kernels detect them only under KVM)"
)


def growth_view(running: Hardware, spec: Hardware) -> responses.GrowthView:
    return {
        "cpus": running.cpus,
        "memory_bytes": running.memory_bytes,
        "max_cpus": max(running.max_cpus, running.cpus),
        "max_memory_bytes": max(running.max_memory_bytes, running.memory_bytes),
        "memory_step_bytes": block_bytes(running),
        "free_memory_slots": free_memory_slots(running),
        "pending": describe_pending(running, spec),
    }


def growth_result(
    vm: Vm, before: Hardware, running: Hardware, online: Online | None, refusals: Sequence[str]
) -> responses.GrowthResult:
    """Return the result of a task that has taken a guest from *before* to *running*."""
    return {
        "id": vm.id,
        "name": vm.name,
        "added_cpus": running.cpus - before.cpus,
        "added_memory_bytes": running.memory_bytes - before.memory_bytes,
        "online_cpus": online.cpus if online else None,
        "online_memory_bytes": online.memory_bytes if online else None,
        "guest_advice": _advice(running, online) if online else "",
        "warning": "; ".join(refusals),
    }


def _advice(running: Hardware, online: Online) -> str:
    """Say what is unknown or offline of the hot-plugged parts, and what to do in the guest."""
    parts, commands, closing = {}, [], []
    # Windows lists only the vCPUs that are online.
    if running.plugged_cpus and online.has_missed_vcpus and running.os != "windows":
        closing.append(MISSED_VCPUS)
    elif running.plugged_cpus and online.cpus != running.cpus:
        parts["vCPUs"] = online.cpus
        last = f"-{running.cpus - 1}" if running.plugged_cpus > 1 else ""
        commands.append(f"`chcpu -e {running.boot_cpus}{last}`")
    if running.dimms and online.memory_bytes != running.memory_bytes:
        parts["memory"] = online.memory_bytes
        offline_bytes = running.memory_bytes - (online.memory_bytes or running.boot_memory_bytes)
        commands.append(f"`chmem -e {offline_bytes // MIB}M`")
    if not parts:
        return "".join(closing)
    sentences = []
    if offline := " and ".join(part for part, seen in parts.items() if seen is not None):
        sentences.append(f"the guest has not brought all of its {offline} online")
    if unknown := " and ".join(part for part, seen in parts.items() if seen is None):
        sentences.append(f"it is unknown whether the guest uses the new {unknown}: {online.why}")
    if running.os == "windows":
        remedy = "check in Task Manager, and restart the VM if Windows does not show its new size"
    elif online.is_paused:
        remedy = "once it is resumed, its guest agent is asked to bring them online"
    else:
        remedy = f"in the guest, check with `lscpu` and `lsmem`, and run {' and '.join(commands)}"
    return "; ".join([*sentences, remedy, *closing])
