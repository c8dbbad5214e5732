"""Checks the CPU model of a new or edited VM against this host's QEMU."""

from __future__ import annotations

import logging

from novacron.placement.processors import NAMED_LEVELS, level_of
from novacron.vm.errors import VmInvalidError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.qemu.cpu_models import spell_model
from novacron.vm.qemu.cpu_probe import CpuProbeError

log = logging.getLogger("novacron.vm")


async def checked_cpu_model(hypervisor: Hypervisor, text: str) -> str:
    """*text* as QEMU spells it.

    Raises:
      VmInvalidError: QEMU does not know the model or one of its flags, or this host lacks its level.
      VmUnavailableError: there is no QEMU.
    """
    if text == CPU_MODEL:
        return text
    facts = await hypervisor.facts()
    qemu, accelerator = facts.qemu, facts.accelerator.name
    model = spell_model(text, await hypervisor.cpu_models())
    if hypervisor.cpu.problem:
        # Reported already, and a probe that hangs is not waited for twice.
        return model
    try:
        cpu = await hypervisor.cpu.probe(qemu, accelerator, qemu.machine_type, model)
    except CpuProbeError as exc:
        log.warning("the flags of the CPU model %s are not checked: %s", model, exc)
        return model
    level = level_of(model)
    # A level is asked for because the guest does not boot without it.
    if missing := cpu.unavailable.intersection(NAMED_LEVELS[level]):
        raise VmInvalidError(
            f"this host cannot run {level}",
            why=f"QEMU {qemu.text} with {accelerator} lacks {', '.join(sorted(missing))}",
            remedy="choose a lower level or auto with --cpu-model, or another node",
        )
    if cpu.unavailable:
        lacking = ", ".join(sorted(cpu.unavailable))
        log.warning("guests with the CPU model %s run without %s on this host", model, lacking)
    return model
