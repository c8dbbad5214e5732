"""The space that one pairing's copies take in one pool."""

from __future__ import annotations

import contextlib
import os
from math import inf
from pathlib import Path
from typing import Final

from novacron.pacing import clock

RESCAN_SECONDS: Final = 60.0
"""Other nodes write to a shared pool too."""


class Usage:
    """Both methods block."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._bytes: dict[Path, int] = {}
        self._scanned_at = -inf

    def measure(self, directory: Path) -> int:
        """Count the files directly in *directory* again, and return their bytes."""
        total = 0
        with contextlib.suppress(FileNotFoundError), os.scandir(directory) as entries:
            for entry in entries:
                with contextlib.suppress(FileNotFoundError):
                    total += entry.stat(follow_symlinks=False).st_blocks * 512
        self._bytes[directory] = total
        return total

    def total_bytes(self) -> int:
        if clock.monotonic() > self._scanned_at + RESCAN_SECONDS:
            for directory in {
                *self._bytes.copy(),
                *(Path(one[0]) for one in os.walk(self._directory)),
            }:
                if not self.measure(directory):
                    self._bytes.pop(directory, None)
            self._scanned_at = clock.monotonic()
        return sum(self._bytes.copy().values())
