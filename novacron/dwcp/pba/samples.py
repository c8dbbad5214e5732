"""Samples a link's rate each second and detects saturation. Pure: the caller passes the time.

Application-limited seconds must not be learned: lower limits would cause still slower samples.
"""

from __future__ import annotations

from typing import Final

from novacron.dwcp.link import LinkStatistics
from novacron.record import Record

BACKLOG_FRACTION: Final = 0.85
"""Fraction of polls in which the kernel must have unsent bytes."""
MIN_POLLS: Final = 4
MAX_IDLE_FRACTION: Final = 0.2
"""The maximum fraction of stream time with nothing to send."""


class Sample(Record):
    rate: float
    """Acknowledged wire bytes per second."""
    loaded: bool  # the link was saturated
    in_flight: int = 0
    """Unacknowledged bytes at the end of the sample."""


class LinkSampler:
    """Samples one link; call :meth:`poll` several times a second, then :meth:`take_sample`."""

    def __init__(self, now: float, statistics: LinkStatistics) -> None:
        self._last = statistics
        self._start_sample_interval(now)

    def _start_sample_interval(self, now: float) -> None:
        self._since, self._first = now, self._last.counters
        self._polls = self._backlogged = self._acked = self._busy_us = 0

    def poll(self, statistics: LinkStatistics) -> None:
        """Add the link's acknowledged bytes and backlog since the last poll to the sample."""
        # Per stream, since each has its own counters and streams come and go.
        before = {one.id: (one.acked_bytes, one.busy_us) for one in self._last.streams}
        for stream in statistics.streams:
            acked, busy_us = before.get(stream.id, (0, 0))
            self._acked += max(0, stream.acked_bytes - acked)
            self._busy_us += max(0, stream.busy_us - busy_us)
        self._polls += 1
        self._backlogged += any(stream.unsent_bytes for stream in statistics.streams)
        self._last = statistics

    def take_sample(self, now: float) -> Sample:
        """Return the link's rate and saturation since the previous sample."""
        seconds = max(now - self._since, 1e-3)
        first, last, streams = self._first, self._last.counters, self._last.streams
        idle = (last.starved_ns - first.starved_ns + last.limited_ns - first.limited_ns) / 1e9
        busy = idle < MAX_IDLE_FRACTION * seconds * len(streams)
        if any(stream.mover == "tcp" and stream.acked_bytes for stream in streams):
            sent = self._acked
            waited = self._backlogged >= max(MIN_POLLS, BACKLOG_FRACTION * self._polls)
            # Streams waiting for a disk or an encoder count as busy, but their sockets do not.
            loaded = (waited or busy) and self._busy_us >= (1 - MAX_IDLE_FRACTION) * seconds * 1e6
        else:  # RDMA and protocol v1 have no TCP statistics
            sent = max(0, last.wire_sent_bytes - first.wire_sent_bytes)
            loaded = busy and last.sent_bytes > first.sent_bytes
        self._start_sample_interval(now)
        return Sample(sent / seconds, loaded, last.in_flight_bytes)
