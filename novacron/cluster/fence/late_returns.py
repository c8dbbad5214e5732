"""Tells from the heartbeats alone that the voters are overloaded. Pure.

A dead host does not come back within seconds. So if node after node misses a heartbeat and then
returns, silence says little about a host, and the unluckiest one must not lose its VMs.
"""

from __future__ import annotations

import math
from bisect import bisect
from collections import deque
from collections.abc import Collection, Mapping
from typing import Final

from novacron.cluster.fence.core import LEASE_SECONDS
from novacron.cluster.state.store import Revision

WINDOW_SECONDS: Final = 60.0
MAX_LATE_SECONDS: Final = 2 * LEASE_SECONDS
"""A node that was suspect for longer returns from an outage."""
MIN_NODES: Final = 4
"""A few hosts with bad links must not delay the fail-over of another."""
BURST_SECONDS: Final = LEASE_SECONDS
"""After the loss of a leader many nodes return together, and its VMs must fail over as usual."""


class LateReturns:
    """The recent heartbeats that came after their nodes had become suspect."""

    def __init__(self) -> None:
        self._suspects: dict[str, tuple[Revision, float]] = {}
        """Each with its last heartbeat, and the time since which it is suspect."""
        self._polled_at = -math.inf
        self._returns: deque[tuple[float, str | None]] = deque()

    def observe(
        self,
        now: float,
        beats: Mapping[str, Revision],
        suspects: Collection[str],
        fenced: Collection[str],
    ) -> None:
        """Record a poll; *beats* has at least the late heartbeats."""
        gap, self._polled_at = now - self._polled_at, now
        if gap > LEASE_SECONDS:
            # They may have been silent for any time.
            self._suspects = {key: (revision, -math.inf) for key, revision in beats.items()}
        for key, (revision, since) in list(self._suspects.items()):
            if key in fenced:  # That changes the revision, but is no return.
                self._suspects[key] = beats[key], since
            elif beats.get(key) != revision:
                del self._suspects[key]
                if now - since <= MAX_LATE_SECONDS:
                    self._returns.append((now, key))
        for key in suspects:
            if key not in fenced:
                self._suspects.setdefault(key, (beats[key], now))
        while self._returns and self._returns[0][0] < now - WINDOW_SECONDS:
            self._returns.popleft()

    def note_late_poll(self, now: float) -> None:
        """Count a late poll like one more node, because the observer may have missed several."""
        self._returns.append((now, None))

    @property
    def is_overload(self) -> bool:
        """Whether several nodes have returned late in the last minute, apart from one burst."""
        times = [at for at, _ in self._returns]
        bursts = (range(start, bisect(times, at + BURST_SECONDS)) for start, at in enumerate(times))
        largest = max(bursts, key=len, default=range(0))
        keys = [key for number, (_, key) in enumerate(self._returns) if number not in largest]
        return len(set(keys) - {None}) + keys.count(None) >= MIN_NODES
