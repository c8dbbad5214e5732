"""Runs a large commit in steps, so that the guest's requests never wait long for its target.

QEMU holds a qcow2 file's lock while it creates a table, and in a flush while it syncs the new data
and writes the changed tables. The guest needs that lock for whatever its overlay lacks.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from novacron.files.hung_mounts import run_or_abandon
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.storage import block_jobs, disk_ranges, job_exports, qcow2
from novacron.vm.storage.block_nodes import RunningVm
from novacron.vm.storage.pool import sync
from novacron.vm.storage.qemu_img import Progress
from novacron.vm.storage.table_cache import CLUSTER_BYTES

STEP_BYTES = 16 * MIB
UNPACED_BYTES = 12 * MIB
LAST_STEP_BYTES = 4 * MIB
"""A job that runs out of data flushes at once, before the node can sync what it has written."""
TABLES_PER_STEP = 64
"""A flush writes each changed table whole, so scattered data takes steps down to a quarter."""
MAX_PASSES = 4
"""After this many times the overlay's data, the guest outruns the steps, and the job runs free."""
MAX_SYNCS = 4
"""Per step. A mirror job that is ready continues to copy the guest's writes."""
JOB_OPTIONS: Final = {"speed": block_jobs.HELD_SPEED, "on-error": "stop"}
"""The job must not end by itself while its target is exported."""


class Plan(Record):
    target: Path
    step_bytes: int
    new_tables: list[int]
    """An offset of the disk for each table that the target lacks."""


def plan(overlay: Path, target: Path) -> Plan | None:
    """Return None for a commit that is small enough to need no steps. Blocks."""
    tables = qcow2.locate_tables(overlay).keys()
    new_tables = sorted(tables - qcow2.locate_tables(target).keys())
    used_bytes = qcow2.used_bytes(overlay)
    if len(new_tables) <= qcow2.FEW_TABLES and used_bytes <= UNPACED_BYTES:
        return None
    data_bytes = used_bytes - len(tables) * CLUSTER_BYTES
    step_bytes = data_bytes * TABLES_PER_STEP // max(1, len(tables))
    return Plan(target, min(STEP_BYTES, max(STEP_BYTES // 4, step_bytes)), new_tables)


def next_step_bytes(plan: Plan, rest_bytes: int) -> int:
    """Return after how much to hold the job: near its end at once, or it would finish. Pure."""
    return 1 if LAST_STEP_BYTES < rest_bytes < 2 * plan.step_bytes else plan.step_bytes


async def settle(guest: RunningVm, plan: Plan) -> None:
    """Wait for the requests that the held job has under way, and write them back.

    Whatever its speed, a job starts up to 16 MiB at once. QEMU does not report them, but they have
    most likely ended if the job has not advanced during a sync.
    """
    synced_bytes = None
    for _ in range(MAX_SYNCS):
        done_bytes, _ = await block_jobs.wait_advanced(guest, 1, None)
        if done_bytes == synced_bytes:
            return
        await run_or_abandon(sync, plan.target)
        synced_bytes = done_bytes


async def copy(
    guest: RunningVm, upper: str, lower: str, plan: Plan, progress: Progress | None
) -> None:
    """Lead a job that was started with ``JOB_OPTIONS``, and has settled, until it is nearly done.

    After a failure, :func:`block_jobs.cancel` removes the exports.
    """
    done_bytes, total_bytes = await block_jobs.wait_advanced(guest, 0, progress)
    await job_exports.start(guest, upper, lower)
    with disk_ranges.translate_nbd_errors(f"merge overlays of {guest.name}"):
        async with job_exports.opened(guest, job_exports.TARGET) as target:
            await target.create_tables(plan.new_tables)
            await block_jobs.set_speed(guest, 0)
            most_bytes = 0
            while True:
                step_end = done_bytes + next_step_bytes(plan, total_bytes - done_bytes)
                done_bytes, total_bytes = await block_jobs.wait_advanced(guest, step_end, progress)
                # Only now does the total have what the guest wrote while the job was held.
                most_bytes = most_bytes or MAX_PASSES * total_bytes
                if not step_end <= done_bytes < most_bytes:
                    break
                await block_jobs.set_speed(guest, block_jobs.HELD_SPEED)
                await settle(guest, plan)
                await target.flush()
                await block_jobs.set_speed(guest, 0)
    await job_exports.stop(guest)
