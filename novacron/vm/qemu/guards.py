"""What the launcher must know of a QEMU that writes to a shared directory.

The launcher kills a guarded QEMU only once its requests have ended, so that it keeps its locks until
then. While that QEMU is frozen, the launcher also polls its pools for the notice of a takeover.
"""

from __future__ import annotations

from collections.abc import Sequence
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


class GuardState(Record):
    """What the launcher knows of one process."""

    is_ending: bool = False
    """Whether its kill waits for its requests to end."""
    pid: int = 0  # 0 unless it runs
    watchdog_seconds: float = 0.0  # 0 unless the host's watchdog covers it

    @classmethod
    def parse(cls, fields: Sequence[str]) -> GuardState:
        is_ending, pid, watchdog_ms, *_ = *fields, "0", "0"  # Version 11 sends only the first.
        return cls(is_ending == "1", int(pid), int(watchdog_ms) / 1000)


class DeviceState(Record):
    """What the launcher knows of the host's watchdog."""

    is_held: bool
    seconds: float  # from a deadline to the reset; 0 if the device is no fence
    number: int  # its st_rdev
    writers: int
    """The processes that it covers, and the dead ones whose writes may not have ended."""

    @classmethod
    def parse(cls, fields: Sequence[str]) -> DeviceState:
        return cls(fields[0] == "1", int(fields[1]) / 1000, int(fields[2]), int(fields[3]))
