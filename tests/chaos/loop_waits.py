"""Whether the event loop of a node ever waits within a task's step: for a socket, a process or a clock.

On a clock that looks like a machine that gives the loop no turn, so none is read. :class:`Marks` runs
inside the node and notes in a file that both processes map which task has the loop; :class:`LoopWaits`,
in the watching process, asks the kernel meanwhile what the loop's thread sleeps for.
"""

from __future__ import annotations

import mmap
import re
import struct
import threading
from pathlib import Path
from types import TracebackType
from typing import Self

import trio

_LAYOUT = struct.Struct("Q120s")
"""Number of the step, odd while it lasts; name of its task."""
_LOOK_EVERY = 0.002
_WAITS = re.compile(r"poll|wait_woken|accept|connect|unix_|sock_|sk_|nanosleep|^do_wait")
"""Where in the kernel a thread sleeps for one of those. Not for Python's own lock (futex), which every
thread waits for now and then, nor for a page of a file."""


class Marks(trio.abc.Instrument):
    """Writes to *path*, which :class:`LoopWaits` has made."""

    def __init__(self, path: Path) -> None:
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), _LAYOUT.size)
        self._number = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._number += 1
        _LAYOUT.pack_into(self._map, 0, self._number, task.name.encode()[:120])

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        self._number += 1
        _LAYOUT.pack_into(self._map, 0, self._number, b"")


class LoopWaits:
    """A context manager that looks until it is left. One process at a time writes to *path*."""

    def __init__(self, path: Path) -> None:
        self.module = ("bench.nodes.instrumented_node", f"{__name__}:{Marks.__name__}", str(path))
        """What to run in place of ``novacron.boot``."""
        self.found: set[tuple[str, str]] = set()
        """Task, and where in the kernel it had the loop wait."""
        path.write_bytes(bytes(_LAYOUT.size))
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), _LAYOUT.size)
        self._left = threading.Event()
        self._thread: threading.Thread | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._left.set()
        if self._thread is not None:
            self._thread.join()
        self._map.close()

    def watch(self, pid: int) -> None:
        """From now on the main thread of the process *pid*, which has the loop."""
        self._thread = threading.Thread(target=self._run, args=(Path(f"/proc/{pid}/wchan"),))
        self._thread.start()

    def _run(self, place: Path) -> None:
        while not self._left.wait(_LOOK_EVERY):
            number, task = _LAYOUT.unpack_from(self._map)
            try:
                where = place.read_text() if number % 2 else ""
            except (FileNotFoundError, ProcessLookupError):
                return
            # The same step as before the question: then it is this one that waits.
            if _WAITS.search(where) and _LAYOUT.unpack_from(self._map)[0] == number:
                self.found.add((task.rstrip(b"\0").decode(errors="replace"), where))
