"""Allocates link bandwidth: floors and deadlines first, then weighted max-min fairness. Pure.

Shares are planned on the forecast's median. Guarantees must also hold at its 10 % quantile, so they
are scaled up by the ratio of the two.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from novacron.record import Record

DEADLINE_FRACTION: Final = 0.5
"""Fraction of the time to a deadline in which a flow should finish; a late outage is unrecoverable.
"""
CLOSING_SECONDS: Final = 2.0
"""Time from the last byte to completion, for file syncs or a VM's switchover."""
UNRESERVED_FRACTION: Final = 0.01
"""Fraction of a link that is never reserved, so that no flow starves."""
MIN_BYTES_PER_SECOND: Final = 1024
GROWTH_RATIO: Final = 0.1
"""The initial relative step for probing a link with spare capacity."""


class BandwidthClaim(Record):
    """A transfer's or migration's demand on its link, in wire bytes and bytes per second."""

    weight: float
    left_bytes: float = 0.0
    seconds: float | None = None
    floor: float = 0.0
    ceiling: float = math.inf

    @property
    def has_floor_or_deadline(self) -> bool:
        return self.seconds is not None or self.floor > 0

    @property
    def required_rate(self) -> float:
        if self.seconds is None:
            return 0.0
        available_seconds = DEADLINE_FRACTION * self.seconds - CLOSING_SECONDS
        return self.left_bytes / available_seconds if available_seconds > 0 else math.inf


def allocate(claims: Sequence[BandwidthClaim], low: float, median: float) -> list[float]:
    """Return each claim's rate; under overload, serve floors in order, then earliest deadline."""
    caution = max(1 + GROWTH_RATIO, median / max(low, 1.0))
    least = [min(claim.ceiling, UNRESERVED_FRACTION * median / len(claims)) for claim in claims]
    demands = [(index, claim.floor) for index, claim in enumerate(claims)]
    demands += [(index, claims[index].required_rate) for index in _indexes_by_deadline(claims)]
    free = median - sum(least)
    for index, rate in demands:
        more = max(0.0, min(free, min(rate * caution, claims[index].ceiling) - least[index]))
        least[index] += more
        free -= more

    def rates_at_level(level: float) -> list[float]:
        """Return each claim's rate if every unit of weight gets *level* bytes per second."""
        pairs = zip(claims, least, strict=True)
        return [min(claim.ceiling, max(rate, level * claim.weight)) for claim, rate in pairs]

    below, above = 0.0, median / min((claim.weight for claim in claims), default=1.0)
    for _ in range(40):
        level = (below + above) / 2
        below, above = (level, above) if sum(rates_at_level(level)) <= median else (below, level)
    return rates_at_level(below)


def _indexes_by_deadline(claims: Sequence[BandwidthClaim]) -> list[int]:
    """Return the indexes of the bandwidth claims with a deadline: soonest first, overdue last."""
    due = [(c.seconds <= 0, c.seconds, i) for i, c in enumerate(claims) if c.seconds is not None]
    return [index for *_, index in sorted(due)]


class Allocator:
    """Turns the bandwidth shares of one link into rate limits, once a second."""

    def __init__(self) -> None:
        self._spare = 0.0
        """Bytes per second that the limits left unused."""
        self._growth = GROWTH_RATIO
        self._limiting = False

    def limits(
        self,
        claims: Sequence[BandwidthClaim],
        low: float,
        median: float,
        *,
        used: float,
        loaded: bool,
    ) -> list[int]:
        """Return each claim's rate limit (0 for none), given the link's last second."""
        guaranteed = [index for index, claim in enumerate(claims) if claim.has_floor_or_deadline]
        held, self._limiting = self._limiting, bool(guaranteed) and len(claims) > 1 and median > 0
        if not self._limiting:
            self._spare, self._growth = 0.0, GROWTH_RATIO
            return [0] * len(claims)
        if loaded:
            self._spare, self._growth = self._spare / 2, GROWTH_RATIO
        elif held:
            # The guaranteed flows cannot use their share, or the link has become faster.
            more = max(median - used, self._growth * used)
            self._growth = min(1.0, 1.5 * self._growth)
            self._spare = min(self._spare + more, 2 * max(median, used))
        shares = allocate(claims, low, median)
        # A single guaranteed flow stays unlimited and fills the link; several would compete.
        free = guaranteed if len(guaranteed) == 1 else []
        spare = self._spare / (len(claims) - len(free))
        return [
            0 if index in free else max(MIN_BYTES_PER_SECOND, round(share + spare))
            for index, share in enumerate(shares)
        ]
