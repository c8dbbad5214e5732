"""Names the Windows VMs that their replica or their copy at another site freezes again and again."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from novacron.orchestration.checks.doctor.findings import Finding, ok, warning
from novacron.orchestration.vms.freezing import command_to_turn_off, freezes_for_replica
from novacron.parsing.text import format_span
from novacron.vm.settings import ROUND_FREEZE_SETTINGS
from novacron.vm.spec import Vm

DAY_SECONDS: Final = 86_400
"""Rounds at this interval freeze no more often than a backup schedule does."""


async def check_freezing(vms: Iterable[Vm], site_round_seconds: Callable[[Vm], float]) -> Finding:
    named, commands = [], []
    for vm in sorted((vm for vm in vms if vm.os == "windows"), key=lambda vm: vm.name):
        intervals = (
            vm.replicate_seconds if freezes_for_replica(vm) else 0,
            site_round_seconds(vm) if vm.freeze_sites else 0,
        )
        often = {
            setting: seconds
            for setting, seconds in zip(ROUND_FREEZE_SETTINGS, intervals, strict=True)
            if 0 < seconds < DAY_SECONDS
        }
        if often:
            named.append(f"{vm.name} every {format_span(min(often.values()))}")
            commands.append(command_to_turn_off(vm.name, often))
    if not named:
        return ok("no Windows VM is frozen for frequent rounds")
    return warning(
        "freezing.windows",
        f"replicas or copies to a site freeze Windows VMs: {', '.join(named)}; each freeze is a "
        "VSS backup, which by default breaks SQL Server's own differential backups",
        "turn these freezes off, once all nodes and paired sites are upgraded",
        *commands,
    )
