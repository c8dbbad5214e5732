"""RTT, jitter, loss and rate of a path, from its recent samples. Pure: callers pass the time.

The kernel's RTT excludes event loop delays, but is smoothed with gain 1/8. Under load it converges
in milliseconds; on a session with only occasional pings it would lag a route change by minutes. So
it is read with each ping, and the raw sample is recovered from two consecutive readings.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Sequence
from statistics import fmean, median, pstdev
from typing import Final

from novacron.environment.path import PathMeasure
from novacron.record import Record

GAIN: Final = 0.25
"""Gain of the smoothed RTT. With only ten samples, RFC 6298's 1/8 would still show the first."""
BUSY_SEGMENTS: Final = 10
"""Acknowledged segments per round from which the kernel's smoothed RTT is current."""
COUNT_SECONDS: Final = 60.0
"""The window for loss and ECN marks: long enough for the 100,000 segments that show 0.001 % loss at
20 Mbit/s, short enough to notice a repaired path."""
RATE_SECONDS: Final = 60.0
KERNEL_GAIN: Final = 1 / 8
"""alpha of RFC 6298, as in tcp_rtt_estimator() of Linux."""
MAX_PING_SEGMENTS: Final = 8
"""Most segments between two readings to recover a raw sample; more means other traffic."""
MAX_DEVIATIONS: Final = 4
"""Mean deviations above the smoothed RTT (RFC 6298) that cap a ping with no raw sample."""
OWN_QUEUE_SECONDS: Final = 30.0
"""How long a self-inflicted queue may last before it counts as a longer path. BBR drains it every
ten seconds, but the streams of a path need a few cycles to synchronise."""
JITTER_SECONDS: Final = 30.0
"""How long the kernel's RTT variation stays valid after the last segment."""
MAX_ROUNDS: Final = 128
"""Cap on the count and rate history, regardless of the interval."""
MAX_CONNECTIONS: Final = 1024
"""Connections per path whose last counters are retained. Four times a link's maximum, so that a
replaced or rarely sampled connection is not counted from zero again."""


class TcpCounters(Record):
    """A connection's lifetime counters and latest measurements; zero where unknown."""

    key: Hashable
    rtt_us: int
    rttvar_us: int
    min_rtt_us: int
    base_rtt_us: int
    """BBR's minimum RTT estimate, with its own queue drained; 0 if unavailable."""
    segments: int
    """Segments sent, including retransmissions."""
    lost: int
    """Retransmissions, excluding spurious ones."""
    delivered: int
    delivered_ce: int
    ecn: bool
    rate_bps: int
    limited: bool
    """:attr:`rate_bps` is application-limited and does not show the path's capacity."""


class PingSample(Record):
    ping_us: float
    """The RTT including both event loops."""
    kernel: TcpCounters | None
    """The connection's counters just after the response."""


class _RoundCounts(Record):
    at: float
    segments: int
    lost: int
    delivered: int
    marked: int


class PathWindow:
    """A sliding window of measurements of one path, with the last *samples* RTTs."""

    def __init__(self, samples: int) -> None:
        self._rtts: deque[float] = deque(maxlen=samples)
        self._counts: deque[_RoundCounts] = deque(maxlen=MAX_ROUNDS)
        self._rates: deque[tuple[float, int]] = deque(maxlen=MAX_ROUNDS)
        self._last: dict[Hashable, TcpCounters] = {}
        self._variation: tuple[float, float] | None = None
        self._from_streams = False
        self._lows: deque[tuple[float, float]] = deque(maxlen=MAX_ROUNDS)
        self._before: TcpCounters | None = None
        self._ecn = False
        self._at = 0.0
        self.busy = False
        """The last round carried enough data to measure the RTT from it."""

    def record_round(
        self,
        now: float,
        *,
        pings: Sequence[PingSample],
        session: TcpCounters | None,
        streams: Sequence[TcpCounters],
    ) -> bool:
        """Record one sampling round; return whether it yielded an RTT sample.

        Args:
          pings: The pings answered since the last round, in order.
          session: The connection that the pings use, where it is known.
          streams: The connections that carry data.
        """
        moved = self._accumulate(now, [*([session] if session is not None else ()), *streams])
        working = [each for each in streams if moved.get(each.key, 0) >= BUSY_SEGMENTS]
        timed = [each for each in working if each.rtt_us > 0]
        self.busy = bool(timed)
        rates = [each.rate_bps for each in working if each.rate_bps and not each.limited]
        if rates:
            self._rates.append((now, sum(rates)))
        found: list[float] = []
        if timed:
            found = [float(median(each.rtt_us for each in timed))]
            self._variation = now, float(median(each.rttvar_us for each in timed))
            self._from_streams = True
        elif pings:
            found = [self._ping_rtt(trip) for trip in pings]
            newest = pings[-1].kernel
            if newest is not None and newest.rtt_us:
                self._variation, self._from_streams = (now, float(newest.rttvar_us)), False
        self._rtts.extend(found)
        if found:
            self._at = now
            self._update_min_rtt(now, [each for each in timed if not each.limited])
        self._expire_samples(now)
        return bool(found)

    def measure(self, peer: str, *, same_host: bool, rdma: bool) -> PathMeasure:
        """Summarise the window as of its last sample."""
        segments = sum(each.segments for each in self._counts)
        delivered = sum(each.delivered for each in self._counts)
        # A retransmission counted in one round may prove spurious in the next.
        lost = max(sum(each.lost for each in self._counts), 0)
        marked = sum(each.marked for each in self._counts)
        rates = [rate for _, rate in self._rates]
        return PathMeasure(
            peer=peer,
            rtt_us=smoothed_rtt(self._rtts),
            min_rtt_us=min((low for _, low in self._lows), default=0.0),
            jitter_us=self._jitter(),
            loss=min(lost / segments, 1.0) if segments else 0.0,
            ecn=self._ecn,
            ce_share=min(marked / delivered, 1.0) if delivered else 0.0,
            rate_bps=max(rates, default=0),
            same_host=same_host,
            rdma=rdma,
            samples=len(self._rtts),
            at=self._at,
            segments=segments,
            rates=len(rates),
            rate_spread=pstdev(rates) / fmean(rates) if len(rates) > 1 else 0.0,
        )

    @property
    def newest_us(self) -> float:
        """The latest RTT; 0 before the first sample."""
        return self._rtts[-1] if self._rtts else 0.0

    def _update_min_rtt(self, now: float, filling: Sequence[TcpCounters]) -> None:
        """Update the minimum RTT, discounting this node's own queue.

        While this node saturates the path, its queue looks like a longer route, so use the lowest
        RTT (BBR's estimate, if any) within :data:`OWN_QUEUE_SECONDS`. Otherwise use the window's
        minimum.
        """
        lows = self._lows
        if not filling:
            lows.clear()
            lows.append((now, min(self._rtts)))
            return
        lows.append((now, float(min(each.base_rtt_us or each.rtt_us for each in filling))))
        while now - lows[0][0] > OWN_QUEUE_SECONDS:
            lows.popleft()

    def _jitter(self) -> float:
        """Return the jitter: the smaller of the kernel's and the window's mean RTT deviation.

        Both overestimate during a route change. Stream samples are already smoothed, so for them
        only the kernel's value is used.
        """
        kernel = self._variation[1] if self._variation is not None else None
        if kernel is not None and self._from_streams:
            return kernel
        if len(self._rtts) < 2:
            return kernel or 0.0
        mean = fmean(self._rtts)
        own = fmean(abs(each - mean) for each in self._rtts)
        return own if kernel is None else min(own, kernel)

    def _ping_rtt(self, ping: PingSample) -> float:
        """Return the RTT of one ping, excluding event loop delays."""
        after = ping.kernel
        if after is None or not after.rtt_us:
            return ping.ping_us
        before, self._before = self._before, after
        if before is None or before.key != after.key:
            return min(ping.ping_us, _max_plausible_rtt(after))
        count = after.delivered - before.delivered
        if not 0 < count <= MAX_PING_SEGMENTS:
            return min(ping.ping_us, _max_plausible_rtt(after))
        return min(
            ping.ping_us, max(_raw_rtt(before.rtt_us, after.rtt_us, count), after.min_rtt_us)
        )

    def _accumulate(self, now: float, connections: Sequence[TcpCounters]) -> dict[Hashable, int]:
        """Accumulate counter deltas; return the newly delivered segments by connection."""
        moved: dict[Hashable, int] = {}
        segments = lost = marked = 0
        for each in connections:
            before = self._last.pop(each.key, None)
            self._last[each.key] = each  # reinsert to keep LRU order
            if before is None:
                before = each._replace(segments=0, lost=0, delivered=0, delivered_ce=0)
            elif any(
                getattr(before, name) > getattr(each, name)
                for name in ("segments", "delivered", "delivered_ce")
            ):
                continue  # a 32-bit counter wrapped; resume next round
            moved[each.key] = each.delivered - before.delivered
            segments += each.segments - before.segments
            lost += each.lost - before.lost
            marked += each.delivered_ce - before.delivered_ce
        while len(self._last) > MAX_CONNECTIONS:
            del self._last[next(iter(self._last))]
        if connections:
            self._ecn = any(each.ecn for each in connections)
        delivered = sum(moved.values())
        if segments > 0 or delivered > 0:
            self._counts.append(_RoundCounts(now, segments, lost, delivered, marked))
        return moved

    def _expire_samples(self, now: float) -> None:
        while self._counts and now - self._counts[0].at > COUNT_SECONDS:
            self._counts.popleft()
        while self._rates and now - self._rates[0][0] > RATE_SECONDS:
            self._rates.popleft()
        if self._variation is not None and now - self._variation[0] > JITTER_SECONDS:
            self._variation = None


def _raw_rtt(before_us: float, after_us: float, count: int) -> float:
    """Return the RTT that, sampled *count* times, moves SRTT from *before_us* to *after_us*."""
    rest = (1 - KERNEL_GAIN) ** count
    return (after_us - before_us * rest) / (1 - rest)


def _max_plausible_rtt(kernel: TcpCounters) -> float:
    return float(kernel.rtt_us + MAX_DEVIATIONS * kernel.rttvar_us)


def smoothed_rtt(rtts: Sequence[float]) -> float:
    """Return the exponentially weighted moving average of RTTs, or 0 if there are none."""
    found = 0.0
    for index, each in enumerate(rtts):
        found = each if index == 0 else found + GAIN * (each - found)
    return found
