"""Reports the running VMs whose disk requests have failed."""

from __future__ import annotations

from typing import Final

from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, warning
from novacron.orchestration.host import Host
from novacron.units import VmId

MAX_NAMED_VMS: Final = 5


async def check_disk_errors(host: Host) -> Finding:
    def describe(ids: list[VmId]) -> str:
        guests = sorted((by_id[id] for id in ids), key=lambda guest: guest.name)
        named = [
            f"{guest.name}: {guest.disk_errors.describe(pools(guest.id), is_running=True)}"
            for guest in guests[:MAX_NAMED_VMS]
        ]
        more = f" ({len(ids) - MAX_NAMED_VMS} more VMs too)" if len(ids) > MAX_NAMED_VMS else ""
        return ". ".join(named) + more

    def pools(id: VmId) -> dict[str, str]:
        vm = host.inventory.vms.get(id)
        return {disk.name: disk.pool for disk in vm.disks} if vm else {}

    by_id = {guest.id: guest for guest in host.power.all_guests()}
    errors = {id: guest.disk_errors for id, guest in by_id.items()}
    if ids := [id for id, one in errors.items() if one.failed]:
        return failed(
            "vm_disks.failing",
            describe(ids),
            "repair the storage or the quorum, and the VMs continue; see the runbook disk-errors",
            "dmesg | tail -n 30",
        )
    if ids := [id for id, one in errors.items() if one.reported]:
        return warning(
            "vm_disks.reached_guest", describe(ids), "run `novacron vm restart` for each"
        )
    return ok("every running VM's disk requests succeed")
