"""Distinguishes a busy QEMU from a hung one.

The monitor is silent while QEMU sends a guest's last pages, flushes a disk or maps a large memory.
No fixed timeout fits that, but /proc shows every user whether a thread still runs and wakes.
"""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

import trio

from novacron.pacing import stalls
from novacron.record import Record

SAMPLE_INTERVAL_SECONDS = 0.5
DISK_STALL_SECONDS = 60.0
"""How long a thread may wait for a disk or a CPU without waking once."""
MAX_WAIT_SECONDS = 3600.0
"""Limits the wait for a QEMU that is active but never finishes."""

_UNRELATED_THREADS = (b"CPU ", b"ALL CPUs", b"kvm-")
"""vCPUs and KVM's workers keep running while the rest of QEMU hangs."""


class Activity(Record):
    """A sample of QEMU's threads, excluding vCPUs."""

    counter: int  # changes whenever one of them runs
    waiting: bool
    """Whether one of them waits for a disk or a CPU, rather than sleeping or being stopped."""


def sample_threads(pid: int) -> Activity:
    """Sample the activity of a QEMU's threads. Blocks: there may be hundreds."""
    counter, waiting = 0, False
    try:
        threads = os.listdir(f"/proc/{pid}/task")
    except OSError:
        threads = []
    for thread in threads:
        with contextlib.suppress(OSError, ValueError):  # it has just ended
            directory = Path(f"/proc/{pid}/task/{thread}")
            name, rest = (directory / "stat").read_bytes().partition(b"(")[2].rsplit(b")", 1)
            if name.startswith(_UNRELATED_THREADS):
                continue
            fields = rest.split()
            state, user_ticks, system_ticks = fields[0], fields[11], fields[12]
            switches = re.findall(rb"ctxt_switches:\s*(\d+)", (directory / "status").read_bytes())
            counter += sum(map(int, (user_ticks, system_ticks, *switches)))
            waiting |= state in (b"R", b"D")
    return Activity(counter, waiting)


async def wait_while_active(
    event: trio.Event, pid: int, stall_seconds: float, max_seconds: float = MAX_WAIT_SECONDS
) -> bool:
    """Wait for *event*; return False if QEMU *pid* makes no progress for *stall_seconds*."""
    before: Activity | None = None
    active_at = 0.0
    with stalls.move_on_after(max(max_seconds, stall_seconds)) as waiting:
        while True:
            with trio.move_on_after(min(SAMPLE_INTERVAL_SECONDS, stall_seconds)):
                await event.wait()
                return True
            now = await trio.to_thread.run_sync(sample_threads, pid)
            if before is not None and now.counter != before.counter:
                active_at = waiting.elapsed_seconds
            before = now
            allowed = max(stall_seconds, DISK_STALL_SECONDS) if now.waiting else stall_seconds
            if waiting.elapsed_seconds - active_at >= allowed:
                break
    return event.is_set()
