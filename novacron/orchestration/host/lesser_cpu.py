"""What becomes of the default CPU on this host, which may be a lesser one than it was chosen for.

A boot leaves out what the host lacks, and the record keeps it. Saved memory needs every flag.
"""

from __future__ import annotations

import logging

from novacron.placement.default_cpu import (
    BOOTS_WITHOUT,
    describe_flags,
    fitted,
    flags_lost,
    optional_flags,
)
from novacron.vm.errors import VmUnavailableError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.command_line import cpu_option
from novacron.vm.qemu.cpu_flags import offered_by
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.vm")


async def fitted_here(hypervisor: Hypervisor, vm: Vm) -> Vm:
    """Return *vm* with the CPU that it boots with here; itself if the host has all of it."""
    if not vm.cpu_flags:
        return vm
    probe = hypervisor.cpu
    if not probe.problem:  # Otherwise every VM would wait for a probe that hangs.
        try:
            await hypervisor.probe_host()
        except VmUnavailableError:
            return vm  # Nothing boots without QEMU, and admission says so.
    return fitted(vm, offered_by(probe.vendor, probe.host_features))


async def for_boot(hypervisor: Hypervisor, vm: Vm) -> Vm:
    """Like :func:`fitted_here`, and log what the guest goes without."""
    here = await fitted_here(hypervisor, vm)
    if lost := flags_lost(vm, here):
        why = hypervisor.cpu.problem or "this host lacks them"
        flags = ", ".join(sorted(lost))
        log.warning("VM boots without the CPU flags %s: %s", flags, why, extra={"vm": vm.name})
    return here


async def notes_on_boot(hypervisor: Hypervisor, vm: Vm, node: str) -> list[str]:
    """Return what to tell the operator who brings *vm* to this host, whose name is *node*."""
    lost = flags_lost(vm, await fitted_here(hypervisor, vm))
    return [f"on {node} {BOOTS_WITHOUT} {describe_flags(lost)}"] if lost else []


def is_note_on_boot(note: str, node: str) -> bool:
    """Return whether *note* is from :func:`notes_on_boot`."""
    return note.startswith(f"on {node} {BOOTS_WITHOUT} ")


async def check_can_resume(hypervisor: Hypervisor, vm: Vm, what: str) -> None:
    """Raise VmUnavailableError unless this host has every flag that the guest of *vm* has seen.

    QEMU would resume it all the same: to crash, or to rely on an immunity that the host lacks.
    """
    lacking = flags_lost(vm, await fitted_here(hypervisor, vm))
    if not lacking:
        # New microcode or a new QEMU can withdraw a flag while the node runs.
        facts = await hypervisor.capabilities()
        accelerator = facts.accelerator.name
        option = cpu_option(vm, accelerator)
        cpu = await hypervisor.cpu.probe(facts.qemu, accelerator, vm.machine_type, option)
        lacking = cpu.unavailable & optional_flags(vm)
    if lacking:
        raise VmUnavailableError(
            what,
            why=hypervisor.cpu.problem
            or f"the guest has seen {describe_flags(lacking)}, which this host lacks",
            remedy=f"migrate the VM to a node with such a CPU, or boot a clone of the snapshot: novacron vm clone {vm.name} NEW --snapshot SNAPSHOT --start",
        )
