"""Lease timing: when an owner must stop, and when another node may take over."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

TERM: Final = 10.0
"""How long a heartbeat is valid: four times etcd's longest leader election."""
EVERY: Final = TERM / 4
"""Three heartbeats in a row may fail."""
EARLY: Final = 1.0
"""A node stops this long before its lease expires, to allow for delays."""
LATE: Final = 2.0
"""Others wait this long after a lease expires, to allow for clock drift and in-flight writes."""
AWAY: Final = 600.0
"""The lease of a node that shuts down cleanly and is expected back."""
GAP: Final = 2 * EVERY
"""A longer gap between polls of a heartbeat invalidates the observation."""


class Term:
    """This node's lease, timed by a clock that keeps running during suspend."""

    def __init__(self) -> None:
        self._asked_at = float("-inf")
        self._until: float | None = None

    def renewed(self, asked_at: float, seconds: float = TERM) -> None:
        """Extend the lease by *seconds*, counted from when the confirmed heartbeat was sent.

        Counting from the response would add the round trip, which observers do not wait for.
        """
        if asked_at >= self._asked_at:
            self._asked_at, self._until = asked_at, asked_at + seconds - EARLY

    def end(self) -> None:
        """End the lease because another node has taken over."""
        self._until = None

    def left(self, now: float) -> float:
        """Return the time left on the lease; at 0 or less the node must have stopped."""
        return 0.0 if self._until is None else self._until - now


class Standstill:
    """Tracks how long another node's heartbeat counter has been unchanged."""

    def __init__(self) -> None:
        self._counter: object = None
        self._since = 0.0
        self._looked: float | None = None

    def saw(self, now: float, counter: object) -> None:
        """Record a linearizable read of the heartbeat *counter* that completed at *now*.

        A gap between polls restarts the count, since the counter or the clock may have moved.
        """
        broken = self._looked is None or now - self._looked > GAP
        if broken or counter != self._counter:
            self._counter, self._since = counter, now
        self._looked = now

    def seconds(self, now: float) -> float:
        """Return how long the heartbeat counter is known to have been unchanged."""
        if self._looked is None or now - self._looked > GAP:
            return 0.0
        return self._looked - self._since

    def may_take(self, now: float, term: float = TERM) -> bool:
        """Return whether the node's lease has expired, including the takeover margin.

        The takeover commit must still check that the node has not renewed since the last poll.
        """
        return self.seconds(now) >= term + LATE

    def due(self, term: float) -> float:
        """Return the earliest time at which a poll can find the lease expired."""
        return self._since + term + LATE

    def quiet(self, now: float) -> bool:
        """Return whether the node has missed a heartbeat, though its lease may still be valid."""
        return self.seconds(now) > GAP


def lost(silent: Collection[str], quiet: Collection[str], nodes: Collection[str]) -> frozenset[str]:
    """Return the *expired* nodes that may be fenced without an operator's confirmation.

    If half or more are expired or *suspect*, a partition is likelier and none is returned. Suspects
    count because nodes that fail together do not expire at the same moment.
    """
    return frozenset(silent) if 2 * len({*silent, *quiet}) < len(nodes) else frozenset()
