"""Samples of a link: the bytes of one second, and whether the link was saturated. Pure: the caller
brings the time.

A second in which the sender had too little to send says nothing about the link. Learned as a slow link,
it would lead to lower limits, and those to slower seconds.
"""

from __future__ import annotations

from typing import Final

from novacron.dwcp.link import LinkStatistics
from novacron.record import Record

BACKLOGGED: Final = 0.85
"""Share of the looks at which bytes must wait in the kernel."""
FEWEST_LOOKS: Final = 4
IDLE: Final = 0.2
"""Share of their time that streams may have nothing to send."""


class Sample(Record):
    rate: float
    """Bytes a second on the wire that the other end acknowledged."""
    loaded: bool
    """The link was the limit."""
    in_flight: int = 0
    """Bytes not acknowledged at its end."""


class Gauge:
    """Takes the samples of one link. Call :meth:`look` several times a second, and :meth:`take` after
    the last."""

    def __init__(self, now: float, statistics: LinkStatistics) -> None:
        self._last = statistics
        self._begin(now)

    def _begin(self, now: float) -> None:
        self._since, self._first = now, self._last.counters
        self._looks = self._backlogged = self._acked = self._busy_us = 0

    def look(self, statistics: LinkStatistics) -> None:
        # By stream: each has counters of its own, and streams come and go.
        before = {one.id: (one.acked_bytes, one.busy_us) for one in self._last.streams}
        for stream in statistics.streams:
            acked, busy_us = before.get(stream.id, (0, 0))
            self._acked += max(0, stream.acked_bytes - acked)
            self._busy_us += max(0, stream.busy_us - busy_us)
        self._looks += 1
        self._backlogged += any(stream.unsent_bytes for stream in statistics.streams)
        self._last = statistics

    def take(self, now: float) -> Sample:
        """A sample of the time since the last one."""
        seconds = max(now - self._since, 1e-3)
        first, last, streams = self._first, self._last.counters, self._last.streams
        idle = (last.starved_ns - first.starved_ns + last.limited_ns - first.limited_ns) / 1e9
        at_work = idle < IDLE * seconds * len(streams)
        if any(stream.mover == "tcp" and stream.acked_bytes for stream in streams):
            sent = self._acked
            waited = self._backlogged >= max(FEWEST_LOOKS, BACKLOGGED * self._looks)
            # Streams that wait for a disk or an encoder are at work too, but their sockets are not.
            loaded = (waited or at_work) and self._busy_us >= (1 - IDLE) * seconds * 1e6
        else:  # RDMA, and version 1: the kernel tells nothing
            sent = max(0, last.wire_sent_bytes - first.wire_sent_bytes)
            loaded = at_work and last.sent_bytes > first.sent_bytes
        self._begin(now)
        return Sample(sent / seconds, loaded, last.in_flight_bytes)
