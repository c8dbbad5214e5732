"""After all faults, a backup schedule must still reach each VM, wherever that has ended up."""

from __future__ import annotations

import math
import time

import trio

from tests.simulation.calls import call
from tests.simulation.disks import copies

LIMIT_SECONDS = 120.0
SCHEDULE = "nightly"


async def check_schedule(world, workload, report):
    """The clocks are set to the schedule's time, which saves simulating the wait for it."""
    first = world.hosts[0]
    due_at = math.ceil(first.clock.wall() / 60 + 1) * 60
    at = time.strftime("%H:%M", time.gmtime(due_at))
    fields = {"name": SCHEDULE, "target": copies.TARGET, "all": True, "at": at, "time_zone": "UTC"}
    await call(first, "backup.schedule.set", **fields)
    await trio.sleep(1)
    seconds = due_at - first.clock.wall()
    for host in world.hosts:
        host.clock.jump(seconds)
    world.trace.record("operator", f"waits for the backups of the schedule {SCHEDULE}")
    deadline = world.now + LIMIT_SECONDS
    for vm in workload.vms:
        while not _is_backed_up(world, vm):
            if world.now > deadline:
                report("schedule", f"the schedule has not backed up {vm.name} on {vm.host}")
            await trio.sleep(1)


def _is_backed_up(world, vm):
    """The VM may have migrated since the last round, as for a link that was lost then."""
    return any(
        (task["kind"], task["subject"], task["state"]) == ("backup.create", vm.name, "done")
        for host in world.hosts
        for task in host.boot.parts.tasks.list("ended")
        if task["caller"] == f"schedule:{SCHEDULE}"
    )
