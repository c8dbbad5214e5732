"""Waits for the nodes that return late from an outage of the whole cluster. Pure.

Otherwise the first majority to come back from a power cut or an overload would take the VMs of
all the others. Waiting only ever delays a takeover, so the fence's safety does not rest on it.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

from novacron.cluster.fence.core import LEASE_SECONDS, SHUTDOWN_LEASE_SECONDS
from novacron.cluster.state.store import Revision

QUIET_SECONDS_PER_NODE: Final = 1.0
"""The more hosts start together, the further the last one lags."""
MAX_QUIET_SECONDS: Final = 60.0
MAX_WAIT_SECONDS: Final = SHUTDOWN_LEASE_SECONDS


class Stragglers:
    """The heartbeats that have not changed since an outage, for as long as others of them do."""

    def __init__(self) -> None:
        self.awaited: Mapping[str, Revision] = {}
        self._polled_at = self._outage_at = self._returned_at = -math.inf

    def observe(
        self, now: float, beats: Mapping[str, Revision], nodes: int, *, is_outage: bool
    ) -> None:
        """Record a poll; *beats* has at least the late heartbeats, and all after a gap.

        An observer that has just started, or has not polled for a lease, must assume an outage.
        """
        if is_outage or now - self._polled_at > LEASE_SECONDS:
            self.awaited, self._outage_at, self._returned_at = beats, now, now
        self._polled_at = now
        silent = {key: one for key, one in self.awaited.items() if beats.get(key) == one}
        if len(silent) < len(self.awaited):
            self._returned_at = now
        quiet_seconds = min(MAX_QUIET_SECONDS, QUIET_SECONDS_PER_NODE * nodes)
        until = min(self._returned_at + quiet_seconds, self._outage_at + MAX_WAIT_SECONDS)
        self.awaited = silent if now < until else {}
