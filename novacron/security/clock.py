"""Notices a clock that jumps: across boots by the newest time seen, and while the node runs.

A dead battery or a wrong virtual clock puts a host into the past, where certificates are not valid
yet and tokens never expire. Nothing on the machine tells the right time before the network is up,
but what was seen before is a lower bound.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from novacron import documents
from novacron.data_directory import DataDirectory
from novacron.security.storage import read_document, write_document

MIN_STEP_SECONDS = 30.0
"""Less, between two readings, is a time service at its work."""


class ClockRecord:
    """``secrets/clock.json``. All methods but :meth:`behind` block on the disk."""

    def __init__(self, directory: DataDirectory, *, now: Callable[[], float] = time.time) -> None:
        self.path = directory.secrets / "clock.json"
        self._directory = directory
        self._now = now
        self.newest = 0.0
        """Seconds since the epoch; 0 before anything was seen."""

    def load(self) -> str | None:
        """Read what earlier boots have seen; returns a warning if the file was unusable.

        Raises:
          StorageFailedError: it cannot be read.
        """
        try:
            if (body := read_document(self.path)) is not None:
                self.newest = max(self.newest, documents.from_text(body["newest"]))
        except (ValueError, KeyError, OverflowError):
            where = self._directory.quarantine(self.path)
            return (
                f"The record of the newest time seen was damaged and lies in {where} now; "
                "a clock that was set back before this boot goes unnoticed."
            )
        return None

    def behind(self) -> float:
        """Seconds by which the clock is behind the newest time seen; negative when it is not."""
        return self.newest - self._now()

    def advance(self) -> None:
        """Keep the present time if it is the newest.

        Raises:
          StorageFailedError: it cannot be kept.
        """
        now = self._now()
        if now > self.newest:
            write_document(self.path, {"version": 1, "newest": documents.to_text(now)})
            self.newest = now


class ClockSteps:
    """Compares the clock with CLOCK_BOOTTIME, which nobody sets and which counts a suspend."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._offset = self._read_offset()

    def take(self) -> float:
        """Seconds by which the clock has jumped since the last call, negative if back; 0: it has not."""
        before, self._offset = self._offset, self._read_offset()
        step = self._offset - before
        return step if abs(step) >= MIN_STEP_SECONDS else 0.0

    def _read_offset(self) -> float:
        return self._now() - time.clock_gettime(time.CLOCK_BOOTTIME)
