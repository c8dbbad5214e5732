"""Detection of clock jumps, both across boots and at run time.

A dead RTC battery or a wrong virtual clock puts a host in the past, where certificates are not yet
valid and tokens do not expire. The correct time is unknown before the network is up, but the latest
time seen is a lower bound.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from novacron.data_directory import DataDirectory
from novacron.files import documents
from novacron.observe import Gauge
from novacron.pacing import clock
from novacron.security.storage import read_document, write_document

MIN_STEP_SECONDS = 30.0  # smaller steps are treated as normal NTP adjustment
STEP_REPORT_SECONDS = 3600.0  # how long status, health and metrics show a clock step

_LOG = logging.getLogger("novacron.security")
_CLOCK_STEP = Gauge(
    "novacron_clock_step_seconds",
    "Latest host clock step within the past hour; negative if backwards, 0 if none.",
)


class ClockRecord:
    """The latest time seen, in ``secrets/clock.json``. Only :meth:`seconds_behind` avoids I/O."""

    def __init__(self, directory: DataDirectory, *, now: Callable[[], float] = clock.wall) -> None:
        self.path = directory.secrets / "clock.json"
        self._directory = directory
        self._now = now
        self.newest = 0.0  # seconds since the epoch; 0 before anything was seen

    def load(self) -> str | None:
        """Load the latest time seen by earlier boots; return a warning if the file is corrupt.

        Raises StorageFailedError if the file cannot be read.
        """
        try:
            if (body := read_document(self.path)) is not None:
                self.newest = max(self.newest, documents.parse_time(body["newest"]))
        except (ValueError, KeyError, OverflowError):
            where = self._directory.quarantine(self.path)
            return f"The clock record was corrupt and has been moved to {where}; a clock set back before this boot cannot be detected."
        return None

    def seconds_behind(self) -> float:
        """Return how far the clock is behind the latest time seen; negative if it is ahead."""
        return self.newest - self._now()

    def advance(self) -> None:
        """Save the current time if it is the latest seen. Raises StorageFailedError."""
        now = self._now()
        if now > self.newest:
            write_document(self.path, {"version": 1, "newest": documents.format_time(now)})
            self.newest = now


class ClockStepDetector:
    """Detects wall clock steps against CLOCK_BOOTTIME, which cannot be set and counts suspend."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._offset = self._wall_clock_minus_boottime()
        self._reported_until = 0.0
        self.warning = ""
        """Describes the latest step for STEP_REPORT_SECONDS after it; otherwise empty."""

    def check(self) -> None:
        """Log a step since the last call, and update :attr:`warning` and the metric."""
        if step := self.measure_step():
            self.warning = (
                f"The host's clock jumped {format_duration(abs(step))} {'ahead' if step > 0 else 'back'}, to "
                f"{documents.format_time(self._now())}. Check it with timedatectl; see the runbook "
                "clock-set-back."
            )
            _LOG.warning("%s", self.warning, extra={"step_seconds": round(step)})
            self._reported_until = trio.current_time() + STEP_REPORT_SECONDS
            _CLOCK_STEP.set(round(step))
        elif trio.current_time() >= self._reported_until:
            self.warning = ""
            _CLOCK_STEP.set(0)

    def measure_step(self) -> float:
        """Return the clock step since the last call in seconds: negative if back, 0 if none."""
        before, self._offset = self._offset, self._wall_clock_minus_boottime()
        step = self._offset - before
        return step if abs(step) >= MIN_STEP_SECONDS else 0.0

    def _wall_clock_minus_boottime(self) -> float:
        return self._now() - clock.boot()


def format_duration(seconds: float) -> str:
    for unit, size in (("days", 86400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds:.0f} seconds"
