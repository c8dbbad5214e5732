"""The check of the host's watchdog device."""

from __future__ import annotations

from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, warning
from novacron.vm.qemu.host_watchdog import KEY, WatchdogDevice


def is_applicable(device: WatchdogDevice) -> bool:
    return bool(device.path or device.state.leftover)


async def check_host_watchdog(device: WatchdogDevice) -> Finding:
    state = await device.reconcile()
    if state.problem:
        remedy = state.remedy or f"check the launcher, or unset {KEY}"
        return failed("host_watchdog.not_armed", f"{state.problem} [{KEY}]", remedy)
    if state.leftover:
        return warning(
            "host_watchdog.still_running",
            f"a device that {KEY} no longer names keeps running {state.leftover}",
            "drain this node, and reboot its host if the device still runs then",
        )
    if not state.seconds:
        return ok("is off")
    return ok(
        f"{device.path} is armed, and ends a VM's writes within {state.seconds:g} s of its lease"
    )
