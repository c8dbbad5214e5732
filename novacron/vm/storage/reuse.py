"""What a driver offers if a new overlay can take the place of a disk's discarded volume.

That matters where each volume has its full size, and a deleted one is wiped for hours before its
space is free. The space stays with the same disk of the same VM, so it needs no wipe.
"""

from __future__ import annotations

from typing import Protocol

from novacron.record import Record


class ReuseCost(Record):
    small_bytes: int  # of the overlay, until it has moved
    growth_bytes: int  # that the old volume lacks


class ReusesVolumes(Protocol):
    async def cost_of_reuse(self, old: str, size_bytes: int) -> ReuseCost:
        """Return the space that :meth:`create_small_overlay` takes for a disk of *size_bytes*."""

    async def create_small_overlay(self, name: str, backing: str, old: str) -> None:
        """Create a valid overlay with almost no room, and enlarge *old* for it if necessary."""

    async def require_idle(self, name: str, what: str) -> None:
        """Raise VmConflictError (cannot *what*) if a QEMU on any host has the volume open."""

    async def move_overlay(self, name: str, old: str) -> None:
        """Give the idle, small overlay *name* the space of *old*, if that still exists.

        That destroys *old*. Interrupted at any point, *name* keeps its content, and the same call
        resumes.
        """
