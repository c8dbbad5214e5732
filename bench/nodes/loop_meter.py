"""Measure the worst event loop stall of a node from another process.

:class:`Instrument` runs inside the node (see ``nodes/instrumented_node.py``) and records two maxima in a
memory-mapped file that :class:`StallMeter` reads. *step* is how long one task ran without yielding
(a blocking call, or too much work). *late* is how late the loop woke up (a long step, a thread
holding the GIL, or a busy host).
"""

from __future__ import annotations

import mmap
import struct
import time
from pathlib import Path
from typing import NamedTuple

import trio

_LAYOUT = struct.Struct("<QQ120sQ")
"""Worst step (ns), worst lateness (ns), name of the task of the worst step, steps."""


class WorstStall(NamedTuple):
    step: float
    """Seconds."""
    late: float
    """Seconds."""
    task: str
    steps: int
    """Steps since the reset; 0 means that the loop was stalled throughout."""


class Instrument(trio.abc.Instrument):
    """Records the worst stalls in *path*, a file created by :class:`StallMeter`."""

    def __init__(self, path: Path) -> None:
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), _LAYOUT.size)
        self._began = 0
        self._due = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._began = time.perf_counter_ns()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        took = time.perf_counter_ns() - self._began
        step, late, name, steps = _LAYOUT.unpack_from(self._map)
        if took > step:
            step, name = took, task.name.encode()[:120]
        _LAYOUT.pack_into(self._map, 0, step, late, name, steps + 1)

    def before_io_wait(self, timeout: float) -> None:
        # An unbounded or very long wait has no meaningful due time.
        self._due = time.perf_counter_ns() + int(timeout * 1e9) if timeout < 60 else 0

    def after_io_wait(self, timeout: float) -> None:
        if not self._due:
            return
        behind = time.perf_counter_ns() - self._due
        step, late, name, steps = _LAYOUT.unpack_from(self._map)
        if behind > late:
            _LAYOUT.pack_into(self._map, 0, step, behind, name, steps)


class StallMeter:
    """Creates and reads the shared stall file; only one node at a time may write to it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.module = (
            "bench.nodes.instrumented_node",
            f"{__name__}:{Instrument.__name__}",
            str(path),
        )
        """What to run in place of ``novacron.boot``."""
        path.write_bytes(bytes(_LAYOUT.size))
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), _LAYOUT.size)

    def reset(self) -> None:
        """Reset the maxima; a step that is just ending may still be counted."""
        self._map[:] = bytes(_LAYOUT.size)

    def worst(self) -> WorstStall:
        step, late, name, steps = _LAYOUT.unpack_from(self._map)
        return WorstStall(
            step / 1e9, late / 1e9, name.rstrip(b"\0").decode(errors="replace"), steps
        )

    def close(self) -> None:
        self._map.close()
