"""Checks the CPU model of a new or edited VM against this host's QEMU."""

from __future__ import annotations

import logging

from novacron.placement.processors import NAMED_LEVELS, level_of
from novacron.vm.errors import VmInvalidError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.qemu.cpu_models import normalize_model
from novacron.vm.qemu.cpu_probe import CpuProbeError

log = logging.getLogger("novacron.vm")


async def checked_cpu_model(hypervisor: Hypervisor, text: str) -> str:
    """Validate the CPU model *text* and return it in QEMU's spelling.

    Raises:
      VmInvalidError: QEMU does not know the model or one of its flags, or this host lacks its level.
      VmUnavailableError: QEMU is not installed.
    """
    if text == CPU_MODEL:
        return text
    facts = await hypervisor.capabilities()
    qemu, accelerator = facts.qemu, facts.accelerator.name
    model = normalize_model(text, await hypervisor.cpu_models())
    if hypervisor.cpu.problem:
        # Already reported; do not wait again for a probe that hangs.
        return model
    try:
        cpu = await hypervisor.cpu.probe(qemu, accelerator, qemu.machine_type, model)
    except CpuProbeError as exc:
        log.warning("cannot check the flags of CPU model %s: %s", model, exc)
        return model
    level = level_of(model)
    # A level is requested because the guest does not boot without it.
    if missing := cpu.unavailable.intersection(NAMED_LEVELS[level]):
        raise VmInvalidError(
            f"this host does not support CPU level {level}",
            why=f"QEMU {qemu.text} with {accelerator} lacks {', '.join(sorted(missing))}",
            remedy="choose a lower level or auto with --cpu-model, or another node",
        )
    if cpu.unavailable:
        lacking = ", ".join(sorted(cpu.unavailable))
        log.warning(
            "guests with CPU model %s run without the features %s on this host", model, lacking
        )
    return model
