"""The process start time, from which boot times are measured.

The kernel reports the fork time rounded down to a 10 ms tick (proc_pid_stat(5), field 22), which
would inflate every boot by up to 10 ms. The main thread's accounting refines it: the process
started no later than *now - run time - run-queue delay*, and exactly then if it never slept.
Measured against the parent's clock, this is accurate to 0.3 ms.
"""

from __future__ import annotations

import os
import time
from typing import Any, Final

from novacron.record import Record

_NS_PER_SECOND: Final = 1_000_000_000


class ProcessStart(Record):
    """The process start time; the true start may be up to ``uncertainty`` seconds later."""

    wall: float
    monotonic: float
    uncertainty: float

    def elapsed(self) -> float:
        """Return the seconds since the process started."""
        return time.monotonic() - self.monotonic


def process_start() -> ProcessStart:
    """Determine when this process started (now, without procfs). Call early from the main thread."""
    try:
        with open("/proc/self/stat", "rb") as file:
            stat = file.read()
    except OSError:
        return ProcessStart(time.time(), time.monotonic(), 0.0)
    tick = _NS_PER_SECOND // os.sysconf("SC_CLK_TCK")
    earliest = int(stat[stat.rindex(b")") + 2 :].split()[19]) * tick
    # Read the clocks before the CPU accounting, so a delay in between can only overstate the age.
    monotonic, wall = time.monotonic(), time.time()
    now = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
    try:
        with open("/proc/self/schedstat", "rb") as file:
            delay = int(file.read().split()[1])
    except (OSError, IndexError, ValueError):
        delay = 0
    busy = time.thread_time_ns() + delay
    started, uncertainty = refine_start(earliest, tick, now, busy)
    elapsed = (now - started) / _NS_PER_SECOND
    return ProcessStart(wall - elapsed, monotonic - elapsed, uncertainty / _NS_PER_SECOND)


def refine_start(earliest: int, tick: int, now: int, busy: int) -> tuple[int, int]:
    """Return the process start and its uncertainty from its clock tick and *busy* time, in ns.

    If the thread slept for over a tick, the tick's start is used, so a boot is never understated.
    """
    latest = now - busy
    if earliest <= latest < earliest + tick:
        return latest, 0
    if latest < earliest:
        return earliest, 0
    return earliest, min(tick, now - earliest)


def span(name: str, start: float, end: float) -> dict[str, Any]:
    """Build a prelude entry for the boot report, in seconds since process start."""
    return {"name": name, "start": round(start, 6), "end": round(end, 6)}
