"""Records the guest's writes that a copy may miss, and copies them while the guest keeps running.

The mirror job of QEMU 8 to 10, which also commits an active overlay, ignores writes until it has
scanned the disk. A copy by qemu-img ignores all writes.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import Final

from novacron.vm.errors import VmError
from novacron.vm.storage import disk_ranges, extent_copy, job_exports, nbd
from novacron.vm.storage.block_nodes import DISK_TIMEOUT_SECONDS, RunningVm, execute_if_possible
from novacron.vm.storage.job_exports import SOURCE, TARGET

BITMAP: Final = "missed-writes"


async def start_recording(guest: RunningVm, node: str) -> None:
    await forget(guest, node)
    await guest.execute("block-dirty-bitmap-add", {"node": node, "name": BITMAP})


async def stop_recording(guest: RunningVm, node: str) -> None:
    """Call this once a job sees every new write to *node*."""
    # A transaction first waits for the writes in flight, which the job may not have seen.
    action = {"type": "block-dirty-bitmap-disable", "data": {"node": node, "name": BITMAP}}
    await guest.execute("transaction", {"actions": [action]}, within=DISK_TIMEOUT_SECONDS)


async def forget(guest: RunningVm, node: str) -> None:
    """Remove the record of *node*, if it has one."""
    await execute_if_possible(guest, "block-dirty-bitmap-remove", {"node": node, "name": BITMAP})


async def copy(guest: RunningVm, source: str, target: str) -> None:
    """Copy the recorded blocks of *source* to *target*, to which a ready job sends all new writes.

    After a failure, :func:`block_jobs.cancel` removes the exports.
    """
    await job_exports.start(guest, source, target, [BITMAP])
    open_source, open_target = (partial(job_exports.opened, guest, one) for one in (SOURCE, TARGET))
    with disk_ranges.translate_nbd_errors(f"copy the latest writes of {guest.name}"):
        ranges: list[disk_ranges.Range] = []
        async with (
            open_source(nbd.BITMAP + BITMAP) as marks,
            open_source() as ours,
            open_target() as theirs,
        ):
            # A guest that trims its file system marks all its free space.
            for window in range(0, marks.size_bytes, disk_ranges.WINDOW_BYTES):
                ranges += await disk_ranges.marked_data(
                    marks, lambda flags: flags & nbd.DIRTY, (ours, theirs), window
                )
        await extent_copy.copy(open_source, open_target, ranges, lambda _: None, skip_zeroes=False)
        for name in (SOURCE, TARGET):
            # Or QEMU flushes them while the guest is paused. That flush also reports any error.
            async with job_exports.opened(guest, name) as export:
                with contextlib.suppress(VmError):
                    await export.flush()
    await job_exports.stop(guest)
    await forget(guest, source)
