"""The host's three clocks. A node reads them only here, which ``make lint`` enforces.

Each function asks the current source when it is called, so a default argument or a default factory
that names one follows ``replaced`` too. Trio's own clock serves timeouts and sleeps, and
``time.perf_counter`` serves measurements.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from typing import Protocol


class Source(Protocol):
    """Where the readings come from. Any thread may call a source, also outside Trio."""

    def wall(self) -> float: ...

    def wall_ns(self) -> int: ...

    def monotonic(self) -> float: ...

    def boot(self) -> float: ...


class Kernel:
    """The clocks of the kernel that runs this process."""

    def wall(self) -> float:
        return time.time()

    def wall_ns(self) -> int:
        return time.time_ns()

    def monotonic(self) -> float:
        return time.monotonic()

    def boot(self) -> float:
        return time.clock_gettime(time.CLOCK_BOOTTIME)


_source: Source = Kernel()


def wall() -> float:
    """Return the seconds since the epoch. This clock can jump, and differs between hosts."""
    return _source.wall()


def wall_ns() -> int:
    """Return the wall clock in nanoseconds."""
    return _source.wall_ns()


def monotonic() -> float:
    """Return seconds on a clock that never jumps, and stands still while the host is suspended."""
    return _source.monotonic()


def boot() -> float:
    """Return the seconds since the host's boot, including suspend. Leases count on this clock."""
    return _source.boot()


@contextlib.contextmanager
def replaced(source: Source) -> Iterator[None]:
    """Let the whole process read its clocks from *source* during the block."""
    global _source
    previous, _source = _source, source
    try:
        yield
    finally:
        _source = previous
