"""How much space a memory snapshot takes, and when its rounds end. Pure.

QEMU writes all memory while the guest runs, and then round by round the pages that have changed
since. The file keeps a page once for each round.
"""

from __future__ import annotations

from typing import Final

from novacron.units import GIB, MIB

SHRINK_RATIO: Final = 0.75
"""A round that is larger than this part of the one before would hardly shorten the pause."""
MAX_LIVE_COPIES: Final = 2  # of the whole memory, in all rounds before the pause
PAGE_HEADER_RATIO: Final = 8 / 4096
DEVICE_BYTES: Final = 64 * MIB  # video memory, firmware and the state of devices


class MemoryRounds:
    """The rounds of one snapshot of a guest with *memory_bytes*."""

    def __init__(self, memory_bytes: int) -> None:
        self._copy_bytes = int(memory_bytes * (1 + PAGE_HEADER_RATIO)) + DEVICE_BYTES
        self.step_bytes = min(memory_bytes // 16, GIB)
        """How much may be written between two checks of the pool's space."""
        self.headroom_bytes = self._copy_bytes + self.step_bytes
        """What must stay free while the guest runs, since it may change every page again."""
        self._round = 1
        self._round_bytes = memory_bytes
        self._written_before = 0

    def required_bytes(self, *, running: bool) -> int:
        """Return the space with which the snapshot can be finished, whatever the guest does."""
        return self._copy_bytes + (self.headroom_bytes if running else 0)

    def should_pause(self, round: int, written_bytes: int, remaining_bytes: int) -> bool:
        """Take a reading of QEMU's counters; return whether the rest is saved in a pause."""
        if round > self._round:
            # Pages of zeros take time but no space, and a round is first seen after it has begun.
            previous_bytes = max(self._round_bytes, written_bytes - self._written_before)
            self._round, self._round_bytes = round, remaining_bytes
            self._written_before = written_bytes
            if remaining_bytes > SHRINK_RATIO * previous_bytes:
                return True
        return written_bytes >= MAX_LIVE_COPIES * self._copy_bytes
