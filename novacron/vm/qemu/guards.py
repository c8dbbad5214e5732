"""What the launcher must know of a QEMU that writes to a shared directory.

The launcher kills a guarded QEMU only once its requests have ended, so that it keeps its locks until
then. While that QEMU is frozen, the launcher also polls its pools for the notice of a takeover.
"""

from __future__ import annotations

from pathlib import Path

from novacron.record import Record


class Guard(Record):
    """Where a QEMU writes, and which takeovers supersede it."""

    pools: tuple[Path, ...]
    """The roots of the shared directory pools that hold the VM's writable files."""
    generation: int
    """The VM's generation on this node. The notice of a greater one ends the frozen QEMU."""

    def launcher_fields(self) -> list[str]:
        return [f"generation={self.generation}", *(f"pool={root}" for root in self.pools)]


def notice_path(pool_root: Path, vm_id: str, generation: int) -> Path:
    """Return the file by which the node that takes a VM notifies the launcher of its former host."""
    return pool_root / "takeovers" / f"{vm_id}.{generation}"
