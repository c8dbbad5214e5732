"""Lease timing: when an owner must stop, and when another node may take over."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection
from typing import Final

from novacron.cluster.state.store import Revision

LEASE_SECONDS: Final = 10.0
"""How long a heartbeat is valid: four times etcd's longest leader election."""
HEARTBEAT_SECONDS: Final = LEASE_SECONDS / 4
"""A heartbeat may fail, and leaves time for the next to catch up."""
STOP_MARGIN_SECONDS: Final = 1.0
"""A node stops this long before its lease expires, to allow for delays."""
TAKEOVER_MARGIN_SECONDS: Final = 2.0
"""Others wait this long after a lease expires, to allow for clock drift and in-flight writes."""
SHUTDOWN_LEASE_SECONDS: Final = 600.0
"""The lease of a node that shuts down cleanly and is expected back."""
LONG_STOP_MARGIN_SECONDS: Final = 30.0
"""VMs freeze this much earlier under that lease, over which clocks drift further apart."""
EXTENSION_SECONDS: Final = 60.0
"""How long a node asks for that lease once a voter's shutdown is about to end the quorum. It is
longer than that voter's stop; if the quorum outlasts it, short leases resume."""
MAX_POLL_GAP_SECONDS: Final = 2 * HEARTBEAT_SECONDS
"""A longer time between two readings of the clock may be a jump of it, and does not count."""
LATE_SECONDS: Final = HEARTBEAT_SECONDS + 1.0
"""A poll reads only the heartbeats that are older. It is less than what makes a node suspect."""


class Lease:
    """This node's lease, timed by a clock that keeps running during suspend."""

    def __init__(self) -> None:
        self._sent_at = float("-inf")
        self._expires_at: float | None = None
        self.is_long = False
        """Whether the last confirmed heartbeat asked for more than :data:`LEASE_SECONDS`."""

    def renew(self, sent_at: float, seconds: float = LEASE_SECONDS) -> None:
        """Extend the lease by *seconds* from when the confirmed heartbeat was sent, not answered."""
        if sent_at >= self._sent_at:
            self._sent_at, self._expires_at = sent_at, sent_at + seconds - STOP_MARGIN_SECONDS
            self.is_long = seconds > LEASE_SECONDS

    def end(self) -> None:
        """End the lease because another node has taken over."""
        self._expires_at = None

    def seconds_left(self, now: float) -> float:
        """Return the time left on the lease; at 0 or less the node must have stopped."""
        return 0.0 if self._expires_at is None else self._expires_at - now

    def short_seconds_left(self, now: float) -> float:
        """Return the time that would be left if the lease had the usual length."""
        short = self._sent_at + LEASE_SECONDS - STOP_MARGIN_SECONDS - now
        return min(self.seconds_left(now), short)


class HeartbeatMonitor:
    """Tracks how long another node's heartbeat counter has been unchanged."""

    def __init__(self) -> None:
        self._counter: object = None
        self._since = 0.0
        self._since_stall = 0.0
        """The same, or the end of the first stall of the voters, in which no node could renew."""
        self._polled_at: float | None = None

    def observe(
        self, now: float, counter: object, since: float | None = None, *, is_timed: bool = False
    ) -> None:
        """Record a linearizable read of the heartbeat *counter* that completed at *now*.

        A gap between polls restarts the count, since the clock may have jumped. But if the gap
        *is_timed* by frequent readings of the clock and no longer than a lease, the voters have
        stalled. That only grants the node another short lease, and only once, or slow voters would
        restart the count for ever.

        *since* is an earlier time at which a new counter is known to have had this value.
        """
        gap = math.inf if self._polled_at is None else now - self._polled_at
        if counter != self._counter or gap > (LEASE_SECONDS if is_timed else MAX_POLL_GAP_SECONDS):
            self._counter = counter
            self._since = self._since_stall = now if since is None else since
        elif gap > MAX_POLL_GAP_SECONDS and self._since_stall == self._since:
            self._since_stall = now
        self._polled_at = now

    def silent_seconds(self, now: float) -> float:
        """Return how long the node is known to have been silent although it could have renewed."""
        if self._polled_at is None or now - self._polled_at > MAX_POLL_GAP_SECONDS:
            return 0.0
        return self._polled_at - self._since_stall

    def is_expired(self, now: float, lease_seconds: float = LEASE_SECONDS) -> bool:
        """Return whether the node's lease has expired, including the takeover margin.

        The takeover commit must still check that the node has not renewed since the last poll.
        """
        if self._polled_at is None or now - self._polled_at > MAX_POLL_GAP_SECONDS:
            return False
        return self._polled_at >= self.takeover_time(lease_seconds)

    def takeover_time(self, lease_seconds: float) -> float:
        """Return the earliest time at which a poll can find the lease expired."""
        end = max(self._since + lease_seconds, self._since_stall + LEASE_SECONDS)
        return end + TAKEOVER_MARGIN_SECONDS

    def is_suspect(self, now: float) -> bool:
        """Return whether the node has missed a heartbeat, though its lease may still be valid."""
        return self.silent_seconds(now) > MAX_POLL_GAP_SECONDS


class RevisionLog:
    """When this node learned of the state's recent revisions, since its polls last had a gap.

    A heartbeat was written before the first time at which its revision, or a later one, was known.
    So its age follows from its revision, and a poll need not read the recent heartbeats at all.
    """

    def __init__(self) -> None:
        self._known: deque[tuple[float, Revision]] = deque()
        self._polled_at = float("-inf")

    def note_poll(self, now: float, revision: Revision) -> None:
        """Record the revision of a linearizable read that completed at *now*."""
        if self._has_gap(now) or revision.epoch != self._known[-1][1].epoch:
            self._known = deque([(now, revision)])
        self._polled_at = now
        self.note(now, revision)
        while len(self._known) > 1 and self._known[1][0] < now - 2 * MAX_POLL_GAP_SECONDS:
            self._known.popleft()

    def note(self, now: float, revision: Revision) -> None:
        """Record that the state had reached *revision* by *now*."""
        if not self._has_gap(now):
            last = self._known[-1][1]
            if revision.epoch == last.epoch and revision > last:
                self._known.append((now, revision))

    def late_revision(self, now: float) -> Revision | None:
        """Return the revision up to which heartbeats are late; None if that is not known yet."""
        if self._has_gap(now):
            return None
        return next((one for at, one in reversed(self._known) if at <= now - LATE_SECONDS), None)

    def known_since(self, revision: Revision) -> float | None:
        """Return the first time at which the state is known to have had *revision*."""
        return next((at for at, one in self._known if one >= revision), None)

    def _has_gap(self, now: float) -> bool:
        return now - self._polled_at > MAX_POLL_GAP_SECONDS


def fenceable_nodes(
    expired: Collection[str], suspect: Collection[str], nodes: Collection[str]
) -> frozenset[str]:
    """Return the *expired* nodes that may be fenced without an operator's confirmation.

    If half or more are expired or *suspect*, a partition is likelier and none is returned. Suspects
    count because nodes that fail together do not expire at the same moment.
    """
    return frozenset(expired) if 2 * len({*expired, *suspect}) < len(nodes) else frozenset()
