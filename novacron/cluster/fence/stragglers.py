"""Waits for the nodes that return late from an outage of the whole cluster. Pure.

Otherwise the first majority to come back from a power cut or an overload would take the VMs of
all the others. Waiting only ever delays a takeover, so the fence's safety does not rest on it.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

from novacron.cluster.fence.core import LEASE_SECONDS, MAX_POLL_GAP_SECONDS, SHUTDOWN_LEASE_SECONDS
from novacron.cluster.state.store import Revision

QUIET_SECONDS_PER_NODE: Final = 1.0
"""The more hosts start together, the further the last one lags."""
MAX_QUIET_SECONDS: Final = 60.0
MIN_WAIT_SECONDS: Final = 2 * LEASE_SECONDS
MAX_WAIT_SECONDS: Final = SHUTDOWN_LEASE_SECONDS
GAP_SHARE: Final = 0.1
"""A long gap between polls is an outage, and uses up no more than this share of the wait."""
GAP_WINDOW_SECONDS: Final = 60.0
"""Two short gaps between polls in this time are an outage."""


def max_wait_seconds(nodes: int) -> float:
    """Return how long one heartbeat is awaited, over all outages; those themselves do not count.

    That is enough for all nodes to return one by one, each at the end of the quiet time. A small
    cluster needs little: a wrong takeover restarts the VMs of one host, and overloads no voter.
    """
    return min(MAX_WAIT_SECONDS, max(MIN_WAIT_SECONDS, QUIET_SECONDS_PER_NODE * nodes**2))


class Stragglers:
    """The heartbeats that have not changed since an outage, for as long as others of them do."""

    def __init__(self) -> None:
        self.awaited: Mapping[str, Revision] = {}
        self._waited_seconds: dict[tuple[str, Revision], float] = {}
        self._polled_at = self._gap_at = self._returned_at = -math.inf
        self._limit_seconds = MAX_WAIT_SECONDS
        self._was_outage = False

    def seconds_left(self, key: str, now: float) -> float:
        """Return for how long an awaited heartbeat is still awaited at most."""
        waited = self._waited_seconds[key, self.awaited[key]] + now - self._polled_at
        return max(0.0, self._limit_seconds - waited)

    def observe(
        self,
        now: float,
        beats: Mapping[str, Revision],
        nodes: int,
        *,
        is_outage: bool,
        is_overload: bool = False,
    ) -> None:
        """Record a poll; *beats* has at least the late heartbeats, and all after a gap.

        An observer must assume an outage if it has just started, has not polled for a lease, or
        keeps missing polls. An overload is like an outage, but its time counts as waited.
        """
        gap, self._polled_at = now - self._polled_at, now
        limit = self._limit_seconds = max_wait_seconds(nodes)
        # Right after a stall of the voters, one poll finds most nodes silent. That stall counts.
        is_paused, self._was_outage = is_outage and self._was_outage, is_outage
        passed = 0.0 if is_paused else min(gap, max(LEASE_SECONDS, GAP_SHARE * limit))
        waited = self._waited_seconds = {
            (key, one): seconds + passed
            for (key, one), seconds in self._waited_seconds.items()
            if beats.get(key) == one
        }
        if gap > MAX_POLL_GAP_SECONDS:
            is_outage |= gap > LEASE_SECONDS or now - self._gap_at <= GAP_WINDOW_SECONDS
            self._gap_at = now
        if is_outage or is_overload:
            self.awaited, self._returned_at = beats, now
            waited.update(dict.fromkeys(beats.items() - waited.keys(), 0.0))
        silent = self.awaited.items() & beats.items()
        if len(silent) < len(self.awaited):
            self._returned_at = now
        if now - self._returned_at >= min(MAX_QUIET_SECONDS, QUIET_SECONDS_PER_NODE * nodes):
            silent.clear()
        self.awaited = dict(beat for beat in silent if waited[beat] < limit)
