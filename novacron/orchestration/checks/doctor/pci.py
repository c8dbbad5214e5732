"""Checks that VMs can use the devices in ``vm.pci_devices``."""

from __future__ import annotations

import os

from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, warning
from novacron.orchestration.checks.doctor.launcher import NEEDS_LAUNCHER, is_reachable
from novacron.vm.passthrough import permissions
from novacron.vm.passthrough.allocator import PciAllocator
from novacron.vm.qemu.launcher import Launcher


async def check_devices(allocator: PciAllocator, launcher: Launcher, name: str) -> Finding:
    devices = (await allocator.survey())[name]
    if obstacles := [one.obstacle for one in devices if one.obstacle]:
        remedies = dict.fromkeys(one.remedy for one in obstacles)
        summary = "; ".join(one.why for one in obstacles)
        return failed(obstacles[0].code, summary, "; ".join(remedies))
    if not await is_reachable(launcher):
        return NEEDS_LAUNCHER
    host_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    # A limit on locked memory may stop every VM, or only large ones.
    for guest_bytes, finding in ((0, failed), (host_bytes, warning)):
        if obstacle := await permissions.find_obstacle(launcher, devices, guest_bytes):
            return finding(obstacle.code, obstacle.why, obstacle.remedy)
    states = (
        f"{one.address} is " + (f"in use by {user}" if (user := allocator.user_of(one)) else "free")
        for one in devices
    )
    return ok(", ".join(states) or "no address is listed")
