"""Distinguishes a busy QEMU from a hung one.

The monitor is silent while QEMU sends a guest's last pages, flushes a disk or maps a large memory.
No fixed timeout fits that, but /proc shows every user whether a thread still runs and wakes.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from novacron.pacing import stalls
from novacron.vm.qemu.processes import Activity

SAMPLE_INTERVAL_SECONDS = 0.5
DISK_STALL_SECONDS = 60.0
"""How long a thread may wait for a disk or a CPU without waking once."""
MAX_WAIT_SECONDS = 3600.0
"""Limits the wait for a QEMU that is active but never finishes."""
HURRIED_SECONDS = 2.0


async def wait_while_active(
    event: trio.Event,
    sample: Callable[[], Activity],
    stall_seconds: float,
    max_seconds: float = MAX_WAIT_SECONDS,
    *,
    is_hurried: Callable[[], bool] | None = None,
) -> bool:
    """Wait for *event*; return False if each *sample* of *stall_seconds* shows no progress.

    While *is_hurried* holds, give up after :data:`HURRIED_SECONDS`, whatever the progress.
    """
    before: Activity | None = None
    active_at = 0.0
    with stalls.move_on_after(max(max_seconds, stall_seconds)) as waiting:
        while True:
            with trio.move_on_after(min(SAMPLE_INTERVAL_SECONDS, stall_seconds)):
                await event.wait()
                return True
            now = await trio.to_thread.run_sync(sample)
            if before is not None and now.counter != before.counter:
                active_at = waiting.elapsed_seconds
            before = now
            allowed = max(stall_seconds, DISK_STALL_SECONDS) if now.waiting else stall_seconds
            if waiting.elapsed_seconds - active_at >= allowed:
                break
            if is_hurried and is_hurried() and waiting.elapsed_seconds >= HURRIED_SECONDS:
                break
    return event.is_set()
