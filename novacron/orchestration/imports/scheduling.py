"""Gives an imported VM the CPU shares and the NUMA setting of its source, where it may have them."""

from __future__ import annotations

from novacron.orchestration.host.admission import VmAdmission
from novacron.vm.foreign.model import ForeignVm
from novacron.vm.settings import DEFAULT_CPU_SHARES
from novacron.vm.spec import Vm
from novacron.vm.versions import SPEED_SPEC_VERSION


async def with_scheduling_of(
    source: ForeignVm, vm: Vm, admission: VmAdmission, omitted: list[str]
) -> Vm:
    """What it cannot keep goes into *omitted*: neither is worth refusing an import for."""
    shares = source.cpu_shares
    options = [f"--cpu-shares {shares}"] * (shares != DEFAULT_CPU_SHARES)
    options += ["--numa off"] * (source.numa == "off")
    if not options:
        return vm
    if await admission.releases.any_is_older(SPEED_SPEC_VERSION):
        omitted.append(f"{' and '.join(options)}: a node or paired site runs an older release")
        return vm
    if shares > (limit := await admission.projects.max_cpu_shares(vm.name)):
        omitted.append(f"{shares} CPU shares: the VM has {limit}, the most that its project allows")
    return vm.model_copy(update={"cpu_shares": min(shares, limit), "numa": source.numa})
