"""Checks the CPU model of a new or edited VM against this host's QEMU, and against its guest."""

from __future__ import annotations

import contextlib
import logging
from weakref import WeakKeyDictionary

from novacron.orchestration.host.cold_starts import next_cpu_model
from novacron.orchestration.host.lesser_cpu import fitted_here
from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.placement.default_cpu import describe_flags, flags_lost
from novacron.placement.processors import (
    NAMED_LEVELS,
    level_of,
    prerequisites,
    repair_model,
)
from novacron.vm.devices.registry import devices_of
from novacron.vm.devices.windows import HyperV
from novacron.vm.errors import VmError, VmInvalidError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.qemu.cpu_models import flag_values, normalize_model
from novacron.vm.qemu.cpu_probe import CpuProbeError
from novacron.vm.qemu.features import GuestCpu, query_guest_cpu
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.vm")

QUERY_SECONDS = hang_timeout(1.0)
"""How long a VM's view waits for QEMU, before it goes without the features that are missing."""


class CpuWarnings:
    """Says where a guest's CPU falls short of what the view of its VM lists."""

    def __init__(self, hypervisor: Hypervisor) -> None:
        self._hypervisor = hypervisor
        self._cpus: WeakKeyDictionary[Guest, GuestCpu] = WeakKeyDictionary()
        """A running QEMU never changes its CPU, so it is queried once."""

    async def describe(self, vm: Vm, guest: Guest | None) -> str:
        """Return the warning for *vm*, or an empty string. *guest* is None unless it runs."""
        warnings = [_describe_repair(vm)]
        if guest is not None:
            running = await self._hypervisor.hardware(vm)
            lost = flags_lost(vm, running)
            if lost and vm.restart_needed:  # An edit may have added the others.
                lost &= flags_lost(vm, await fitted_here(self._hypervisor, vm))
            if lost:
                warnings.append(
                    f"the guest has booted on a host without {describe_flags(lost)}; it gets "
                    "what it lacks at its next start on a host that has it"
                )
            if unusable := await self._unusable_features(guest, running.cpu_model):
                warnings.append(
                    f"the guest runs without {', '.join(unusable)}: this host lacks them, or the "
                    "CPU model lacks a feature that they depend on"
                )
            is_emulated = self._hypervisor.accelerator_name == "tcg"
            if is_emulated and any(isinstance(one, HyperV) for one in devices_of(running)):
                warnings.append("the guest runs without the Hyper-V features, which need KVM")
        return "; ".join(filter(None, warnings))

    async def _unusable_features(self, guest: Guest, model: str) -> list[str]:
        if model in ("", CPU_MODEL):
            return []
        if guest not in self._cpus and guest.state in ("running", "paused"):
            with stalls.move_on_after(QUERY_SECONDS), contextlib.suppress(VmError):
                self._cpus[guest] = await query_guest_cpu(guest, model)
        if (cpu := self._cpus.get(guest)) is None:
            return []
        listed = (flag for flag, value in flag_values(model).items() if value == "on")
        stranded = {flag for flag in listed if not cpu.features.issuperset(prerequisites(flag))}
        return sorted(cpu.unavailable | stranded)


def _describe_repair(vm: Vm) -> str:
    if repair_model(vm.cpu_model) == vm.cpu_model:
        return ""
    problem = "the CPU model hides XSAVE or AVX from the guest"
    if next_cpu_model(vm) == vm.cpu_model:
        return f"{problem}, and is too long to be repaired: set a shorter one with --cpu-model"
    return f"{problem}; it is repaired when the VM is next started or restarted from the host"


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
