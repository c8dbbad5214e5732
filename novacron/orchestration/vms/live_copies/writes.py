"""Counts what the guest of an import writes, which going back to the source would lose."""

from __future__ import annotations

import time
from typing import Final

from novacron.pacing import clock
from novacron.parsing.text import format_size
from novacron.record import Record
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import GuestWrites, VmImport

SAMPLE_TIMEOUT_SECONDS: Final = 3.0


class DiskActivity(Record):
    """The counters of one QEMU, over all its drives."""

    process: str
    written_bytes: int
    read_seconds: float  # for which the guest's reads have waited


async def sample(guest: Guest) -> DiskActivity:
    """Read the guest's counters, to which a copy adds nothing. Raises VmError."""
    drives = await guest.execute(
        "query-blockstats", within=SAMPLE_TIMEOUT_SECONDS, wait_while_busy=False
    )
    # Firmware variables are on drives too. QEMU gives a disk's id, and for virtio a path with it.
    counters = [one["stats"] for one in drives if "device-" in one.get("qdev", "")]
    return DiskActivity(
        f"{guest.process.pid}/{guest.process.started}",
        sum(int(one["wr_bytes"]) for one in counters),
        sum(int(one["rd_total_time_ns"]) for one in counters) / 1e9,
    )


def with_activity(writes: GuestWrites | None, activity: DiskActivity) -> GuestWrites:
    """Return *writes* up to the sample *activity*, which may be of a later QEMU."""
    if writes is None:
        writes = GuestWrites(since=clock.wall(), process=activity.process)
    is_same = writes.process == activity.process
    return GuestWrites(
        since=writes.since,
        process=activity.process,
        process_bytes=activity.written_bytes,
        earlier_bytes=writes.earlier_bytes if is_same else writes.total_bytes,
    )


def describe_writes(origin: VmImport) -> str:
    """Say what the VM at the source lacks. The last writes before an exit of QEMU are not counted."""
    if (writes := origin.writes) is None:
        return "the guest has not run here"
    since = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(writes.since))
    if not writes.total_bytes:
        return f"no write of the guest was counted since its start here at {since}"
    return (
        f"the guest has written at least {format_size(writes.total_bytes)} since its start here at "
        f"{since}, which {origin.vm_name} at source {origin.source} does not have"
    )
