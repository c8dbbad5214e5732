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
MAX_WAIT_SECONDS: Final = SHUTDOWN_LEASE_SECONDS
"""For one heartbeat, over all outages; the outages themselves do not count."""
GAP_WINDOW_SECONDS: Final = 60.0
"""Two short gaps between polls in this time are an outage. No gap counts as a longer wait."""


class Stragglers:
    """The heartbeats that have not changed since an outage, for as long as others of them do."""

    def __init__(self) -> None:
        self.awaited: Mapping[str, Revision] = {}
        self._waited_seconds: dict[tuple[str, Revision], float] = {}
        self._polled_at = self._gap_at = self._returned_at = -math.inf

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
        passed = 0.0 if is_outage else min(gap, GAP_WINDOW_SECONDS)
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
        self.awaited = dict(beat for beat in silent if waited[beat] < MAX_WAIT_SECONDS)
