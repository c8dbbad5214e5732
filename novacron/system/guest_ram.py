"""What the hypervisor hands to DWCP so that it can write pages into a guest."""

from __future__ import annotations

from novacron.record import Record


class RamBlock(Record):
    """The main block of a guest's RAM, or a DIMM."""

    name: str
    offset_bytes: int
    """Where it begins in the numbering of all pages, which both ends of a migration share."""
    size_bytes: int
    address: int = 0
    """Where it is in QEMU's process."""


class GuestRam(Record):
    """The RAM of a QEMU that waits for a migration; see ``native/include/nc_landing.h``."""

    descriptor: int
    """Of QEMU's ``/proc/PID/mem``, or of the shared memory if there is no *address*."""
    size_bytes: int
    address: int = 0
    pid: int = 0
    page_map: int = -1
    blocks: tuple[RamBlock, ...] = ()
    """All blocks of a guest with DIMMs; *size_bytes* is then the end of the last."""
