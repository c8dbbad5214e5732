"""The kernel's clock discipline."""

from __future__ import annotations

from novacron._native.ffi import native
from novacron.record import Record


class Clock(Record):
    synchronised: bool
    """Whether a time service such as NTP disciplines the clock."""
    offset_ns: int
    """The offset that is still being corrected."""
    estimated_error_us: int
    maximum_error_us: int
    """The error bound; the kernel reports 16 s for unknown."""
    tai_offset: int
    """TAI minus UTC in seconds; 0 if it was never set."""


def read() -> Clock:
    """Read the kernel's clock state with ``adjtimex(2)``. Raises NativeError, as under seccomp."""
    loaded = native()
    clock = loaded.ffi.new("struct nc_clock *")
    loaded.call("cannot read the kernel's clock state", loaded.lib.nc_clock_read, clock)
    return Clock(
        bool(clock.synchronised),
        clock.offset_ns,
        clock.estimated_us,
        clock.maximum_us,
        clock.tai_offset,
    )
