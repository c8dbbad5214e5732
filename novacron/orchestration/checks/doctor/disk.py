"""The doctor's check of the node's own file system and its reserve."""

from __future__ import annotations

import shlex

from novacron.files.disk_reserve import REMEDY, DiskReserve
from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, warning


async def check_disk(reserve: DiskReserve) -> Finding:
    mount_point = shlex.quote(reserve.mount_point)
    if reserve.is_full:
        return failed(
            "disk.full", reserve.summary(), REMEDY, f"df -h {mount_point}; df -i {mount_point}"
        )
    if reserve.refill_error:
        remedy = (
            "check the quota of the node's user, and that it owns reserve/ in its data directory"
        )
        return warning("disk.no_reserve", f"{reserve.summary()}: {reserve.refill_error}", remedy)
    return ok(reserve.summary())
