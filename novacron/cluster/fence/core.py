"""When a node must stop what others may take from it, and when another may take it."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

TERM: Final = 10.0
"""Seconds that a heartbeat is good for: four times as long as etcd's longest change of leader."""
EVERY: Final = TERM / 4
"""Seconds between two heartbeats: three may fail."""
EARLY: Final = 1.0
"""Seconds before the end of its term that a node stops, for whatever delays that."""
LATE: Final = 2.0
"""Seconds after it that another takes over, for clocks that run apart and writes on their way."""
AWAY: Final = 600.0
"""The same for a heartbeat of a node that stops in good order: it is to be back by then."""
GAP: Final = 2 * EVERY
"""Seconds between two looks at a counter after which nothing is known of what lies between."""


class Term:
    """How long this node may go on, by a clock that runs on while the machine sleeps."""

    def __init__(self) -> None:
        self._asked_at = float("-inf")
        self._until: float | None = None

    def renewed(self, asked_at: float, seconds: float = TERM) -> None:
        """A heartbeat, good for so many *seconds*, was confirmed that was sent at *asked_at*. Later than that
        nobody saw the one before: the time of the answer would count what it took."""
        if asked_at >= self._asked_at:
            self._asked_at, self._until = asked_at, asked_at + seconds - EARLY

    def end(self) -> None:
        """Another node has taken over."""
        self._until = None

    def left(self, now: float) -> float:
        """Seconds for which it may go on; 0 or less: it must have stopped."""
        return 0.0 if self._until is None else self._until - now


class Standstill:
    """One node's observation of another node's counter."""

    def __init__(self) -> None:
        self._counter: object = None
        self._since = 0.0
        self._looked: float | None = None

    def saw(self, now: float, counter: object) -> None:
        """*counter* was read, linearizably, and the answer came *now*. After a gap the count begins anew: what
        was not looked at may have moved, and so may have the clock."""
        broken = self._looked is None or now - self._looked > GAP
        if broken or counter != self._counter:
            self._counter, self._since = counter, now
        self._looked = now

    def seconds(self, now: float) -> float:
        """For how long it is known to stand still."""
        if self._looked is None or now - self._looked > GAP:
            return 0.0
        return self._looked - self._since

    def may_take(self, now: float, term: float = TERM) -> bool:
        """Whether the node has stopped by now, if it has not renewed since; the change that takes over has
        to make sure of that. *term*: what its last heartbeat is good for."""
        return self.seconds(now) >= term + LATE

    def due(self, term: float) -> float:
        """From when on a look can make it so."""
        return self._since + term + LATE

    def quiet(self, now: float) -> bool:
        """Whether a heartbeat is missing: those that fail together do not fall silent at one moment."""
        return self.seconds(now) > GAP


def lost(silent: Collection[str], quiet: Collection[str], nodes: Collection[str]) -> frozenset[str]:
    """Which of the *silent* nodes others may take over from without a person's word. If half of all or more
    are *quiet*, it is rather the network, or this side of it."""
    return frozenset(silent) if 2 * len({*silent, *quiet}) < len(nodes) else frozenset()
