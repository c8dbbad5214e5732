"""Who gets how much of a link: weighted max-min above what floors and deadlines need. Pure.

Shares are planned on the median of the forecast. What was promised has to come also where the link
gives only its 10 % quantile, so a promise takes the part of the median that it would take of that.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from novacron.record import Record

AHEAD: Final = 0.5
"""Part of the time to a deadline in which a flow is to be done. A forecast reaches 30 s, and an outage
at the end cannot be made up for; the others get back afterwards what they gave."""
CLOSING: Final = 2.0
"""Seconds between the last byte and the end: files are synced, a guest changes over."""
TRICKLE: Final = 0.01
"""Part of a link that is never promised, so that nothing stands still."""
LEAST_RATE: Final = 1024
GROWTH: Final = 0.1
"""By which part of its rate a link with room is tried for more at first."""


class Claim(Record):
    """The demand of a transfer or a move on its link. Bytes on the wire, and bytes a second."""

    weight: float
    left_bytes: float = 0.0
    seconds: float | None = None
    """Until its deadline; None: it has none."""
    floor: float = 0.0
    ceiling: float = math.inf

    @property
    def promised(self) -> bool:
        return self.seconds is not None or self.floor > 0

    @property
    def need(self) -> float:
        """The rate that keeps its deadline."""
        if self.seconds is None:
            return 0.0
        within = AHEAD * self.seconds - CLOSING
        return self.left_bytes / within if within > 0 else math.inf


def allocate(claims: Sequence[Claim], low: float, median: float) -> list[float]:
    """The rate of each claim. Where the link is too slow for all, floors are served first, in the order
    given, then the earliest deadline that has not passed."""
    caution = max(1 + GROWTH, median / max(low, 1.0))
    least = [min(claim.ceiling, TRICKLE * median / len(claims)) for claim in claims]
    wishes = [(index, claim.floor) for index, claim in enumerate(claims)]
    wishes += [(index, claims[index].need) for index in _by_deadline(claims)]
    free = median - sum(least)
    for index, rate in wishes:
        more = max(0.0, min(free, min(rate * caution, claims[index].ceiling) - least[index]))
        least[index] += more
        free -= more

    def filled(level: float) -> list[float]:
        pairs = zip(claims, least, strict=True)
        return [min(claim.ceiling, max(rate, level * claim.weight)) for claim, rate in pairs]

    below, above = 0.0, median / min((claim.weight for claim in claims), default=1.0)
    for _ in range(40):
        level = (below + above) / 2
        below, above = (level, above) if sum(filled(level)) <= median else (below, level)
    return filled(below)


def _by_deadline(claims: Sequence[Claim]) -> list[int]:
    due = [(c.seconds <= 0, c.seconds, i) for i, c in enumerate(claims) if c.seconds is not None]
    return [index for *_, index in sorted(due)]


class Allocator:
    """Turns the shares of one link into rate limits, once a second."""

    def __init__(self) -> None:
        self._spare = 0.0
        """Bytes a second that the limits left unused."""
        self._growth = GROWTH
        self._holding = False

    def limits(
        self, claims: Sequence[Claim], low: float, median: float, *, used: float, loaded: bool
    ) -> list[int]:
        """For each claim; 0: none. *used*, *loaded*: the link's last second."""
        promised = [index for index, claim in enumerate(claims) if claim.promised]
        held, self._holding = self._holding, bool(promised) and len(claims) > 1 and median > 0
        if not self._holding:
            self._spare, self._growth = 0.0, GROWTH
            return [0] * len(claims)
        if loaded:
            self._spare, self._growth = self._spare / 2, GROWTH
        elif held:
            # Whom the room was made for cannot use it, or the link is faster than it was.
            more = max(median - used, self._growth * used)
            self._growth = min(1.0, 1.5 * self._growth)
            self._spare = min(self._spare + more, 2 * max(median, used))
        shares = allocate(claims, low, median)
        # A single promise needs no limit, and keeps the link full. Several would take from each other.
        free = promised if len(promised) == 1 else []
        spare = self._spare / (len(claims) - len(free))
        return [
            0 if index in free else max(LEAST_RATE, round(share + spare))
            for index, share in enumerate(shares)
        ]
