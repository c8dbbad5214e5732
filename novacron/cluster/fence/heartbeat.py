"""Sends this node's heartbeats and detects failed nodes from theirs."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Collection
from typing import Final

import trio

from novacron.cluster.fence.core import (
    HEARTBEAT_SECONDS,
    LATE_SECONDS,
    LEASE_SECONDS,
    MAX_POLL_GAP_SECONDS,
    STOP_MARGIN_SECONDS,
    HeartbeatMonitor,
    Lease,
    RevisionLog,
    fenceable_nodes,
)
from novacron.cluster.fence.late_returns import LateReturns
from novacron.cluster.fence.stragglers import Stragglers, max_wait_seconds
from novacron.cluster.state.store import HEARTBEAT_PREFIX as HEARTBEAT_PREFIX
from novacron.cluster.state.store import Entry, Expect, Listing, Put, Revision, StateStore
from novacron.pacing import clock, cluster_size
from novacron.pacing.retry import seconds_to_tick
from novacron.record import Record

logger = logging.getLogger("novacron.fence")

FENCED: Final = b"fenced"
CATCH_UP_SECONDS: Final = 2 * HEARTBEAT_SECONDS
"""For a read of the key after a failed heartbeat, and for the commit after it. The client first has
to learn that the voters are slow, and needs one more round trip to renew its ticket."""
CATCH_UP_ATTEMPTS: Final = 2
"""An unacknowledged heartbeat can still be applied after the first read."""
POLL_INTERVAL_SECONDS: Final = 1.0
LAST_POLLS_SECONDS: Final = 0.2
"""Between the polls just before a lease expires: a node that knew its end sooner may fence it."""
MAX_LAST_POLLS_PER_SECOND: Final = 100
"""Of all nodes together, unless their usual polls are more: a takeover needs the voters then."""


class Heartbeat:
    """Renews this node's lease by incrementing its counter in the cluster state.

    Args:
      fenced: Called when this node finds itself fenced, or was silent under a long lease, before it
        gets a new lease. Must stop everything that other nodes may have taken over.
      prefix: Of the key; leases with different prefixes are independent.
    """

    def __init__(
        self,
        store: StateStore,
        node: str,
        fenced: Callable[[], None],
        now: Callable[[], float] = clock.boot,
        prefix: str = HEARTBEAT_PREFIX,
    ) -> None:
        self.lease = Lease()
        self._store = store
        self._key = prefix + node
        self._fenced = fenced
        self._now = now
        self._count = 0
        self._last: Revision | None = None
        self._is_in_step = False
        """Whether the last heartbeat was confirmed, so that the key's revision is known."""
        self._inherited_seconds = LEASE_SECONDS
        """The longest lease that the watchdog may hold, as from a previous run. It is advertised until
        the watchdog has a new deadline, since the node may fail between a heartbeat and that update."""
        self._stored_seconds = LEASE_SECONDS
        """The longest lease that the last confirmed heartbeat, or any since, has stated."""
        self._long_since = -math.inf
        """When this run began to state a long lease. An inherited one may be of any age."""
        self._may_be_overruled = False
        """Whether this node was silent under a long lease, from which ``vm recover`` takes VMs
        without a fence. No lease is renewed until *fenced* has been called."""

    @property
    def announces_former_lease(self) -> bool:
        """Whether other nodes would still wait for a long lease that this node no longer asks for."""
        return self._stored_seconds > LEASE_SECONDS and not self.lease.is_long

    def mark_watchdog_updated(self) -> None:
        """Record that the watchdog now enforces the current :attr:`lease`."""
        self._inherited_seconds = LEASE_SECONDS

    def unchanged(self) -> Expect:
        """Return a commit condition that the next heartbeat, even of a later run, makes false."""
        return Expect(self._key, self._last)

    async def send(self, lease_seconds: float = LEASE_SECONDS) -> None:
        """Send one heartbeat to renew the lease; on StateError the outcome is unknown."""
        if await self._commit_if_in_step(lease_seconds, may_resume=True):
            return
        for _ in range(CATCH_UP_ATTEMPTS):
            # The key was changed by another node, a previous run or an unacknowledged heartbeat.
            entry = await self._store.get(self._key, within=CATCH_UP_SECONDS)
            if entry is not None and entry.value == FENCED:
                logger.warning("this node was fenced; other nodes may have taken over its VMs")
                self.lease.end()
                self._fenced()
            if await self._commit_after(entry, lease_seconds, may_resume=True):
                return

    async def prolong(self, lease_seconds: float = LEASE_SECONDS) -> None:
        """Like :meth:`send`, but leave a fence in place, and send none to a state that lacks the key.

        So no takeover lies between the last :meth:`send` and a lease that this one renews.
        """
        if not await self._commit_if_in_step(lease_seconds, may_resume=False):
            entry = await self._store.get(self._key, within=CATCH_UP_SECONDS)
            if entry is not None and entry.value != FENCED:
                await self._commit_after(entry, lease_seconds, may_resume=False)

    async def _commit_if_in_step(self, lease_seconds: float, *, may_resume: bool) -> bool:
        """Skip a commit that would probably conflict.

        After a lost response that takes two round trips. At slow voters it would time out again
        and again, and this node alone would fall silent and lose its VMs.
        """
        return self._is_in_step and await self._commit_next_heartbeat(
            lease_seconds, HEARTBEAT_SECONDS, may_resume=may_resume
        )

    async def _commit_after(
        self, entry: Entry | None, lease_seconds: float, *, may_resume: bool
    ) -> bool:
        self._last = None if entry is None else entry.revision
        self._inherited_seconds = (
            LEASE_SECONDS if entry is None else parse_lease_seconds(entry.value)
        )
        return await self._commit_next_heartbeat(
            lease_seconds, CATCH_UP_SECONDS, may_resume=may_resume
        )

    async def _commit_next_heartbeat(
        self, lease_seconds: float, within: float, *, may_resume: bool
    ) -> bool:
        self._is_in_step = False
        sent_at = self._now()
        self._count += 1
        if max(self._stored_seconds, self._inherited_seconds) <= LEASE_SECONDS:
            self._long_since = sent_at
        advertised = self._inherited_seconds = max(lease_seconds, self._inherited_seconds)
        value = str(self._count) if advertised == LEASE_SECONDS else f"{self._count} {advertised:g}"
        changes = [Put(self._key, value.encode())]
        self._stored_seconds = max(advertised, self._stored_seconds)
        revision = await self._store.commit([self.unchanged()], changes, within=within)
        if revision is None:
            return False
        self._last, self._is_in_step = revision, True
        # Again: the watchdog of an earlier, shorter heartbeat may have been marked meanwhile.
        self._inherited_seconds = max(lease_seconds, self._inherited_seconds)
        self._may_be_overruled |= self._was_silent_under_long_lease()
        self._stored_seconds = advertised
        if self._may_be_overruled and may_resume:
            self._may_be_overruled = False
            self._fenced()
        if not self._may_be_overruled:
            self.lease.renew(sent_at, lease_seconds)
        return True

    def _was_silent_under_long_lease(self) -> bool:
        """Earlier silence does not count: under a short lease, only a fence takes a VM."""
        now = self._now()
        return (
            self._stored_seconds > LEASE_SECONDS
            and self.lease.short_seconds_left(now) <= 0
            and now - self._long_since >= LEASE_SECONDS - STOP_MARGIN_SECONDS
        )


class LeaseWait(Record):
    seconds_left: float
    is_long: bool
    """Whether the node has announced a stop, its own or that of the quorum."""


class FailureDetector:
    """Detects failed nodes from their heartbeats; *removed* returns the ids of removed nodes."""

    def __init__(
        self,
        store: StateStore,
        node: str,
        now: Callable[[], float] = clock.boot,
        removed: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._removed = removed
        self._store = store
        self._key = HEARTBEAT_PREFIX + node
        self._now = now
        self._monitors: dict[str, HeartbeatMonitor] = {}
        self._beats: dict[str, Entry] = {}
        """The heartbeats that are late or fenced; all, until it is known which are late."""
        self._keys: frozenset[str] = frozenset()
        """Of all heartbeats, as of the last full listing."""
        self._late_in_full_listing: frozenset[Entry] = frozenset()
        self._revisions = RevisionLog()
        self._stragglers = Stragglers()
        self._late_returns = LateReturns()
        self._has_logged_wait = False
        self._polling_since = math.inf
        """When the first poll after the last successful one began."""
        self._clock_read_at = -math.inf
        self._is_timed = False
        """Whether the clock has made no large step since the last successful poll."""
        self.epoch = 0
        """Of the cluster state, as of the last poll."""
        self._absent: dict[str, tuple[bytes, bool]] = {}
        """By node id: the heartbeat that was found expired, and whether its node counts as failed."""

    def note_revision(self, revision: Revision) -> None:
        """Record that the state has reached *revision*, which dates heartbeats more exactly."""
        self._revisions.note(self._now(), revision)

    def _read_clock(self) -> float:
        now = self._now()
        self._is_timed &= now - self._clock_read_at <= MAX_POLL_GAP_SECONDS
        self._clock_read_at = now
        return now

    async def poll(self) -> None:
        """Read the late heartbeats, and all if a node's fate depends on them. Raises StateError.

        Under load some heartbeats are always a little late, and that must not add to the load.
        """
        began = self._read_clock()
        self._polling_since = min(self._polling_since, began)
        late = self._revisions.late_revision(began)
        silent = self._silent_heartbeats(began)
        if late is not None and not self._needs_full_listing(silent):
            # A new fence is not among the late heartbeats yet.
            since = max([late, *(entry.revision for entry in silent)])
            listing = await self._store.list_unchanged(
                HEARTBEAT_PREFIX, since, within=HEARTBEAT_SECONDS
            )
            # After a slow read, a node may be suspect that was not yet late.
            now = self._read_clock()
            is_timely = now - began < MAX_POLL_GAP_SECONDS - LATE_SECONDS
            has_gap = self._revisions.late_revision(now) is None
            # A silent node that is missing has been fenced, or has returned.
            is_complete = silent.issubset(listing.entries)
            if is_timely and is_complete and not has_gap and listing.revision.epoch == late.epoch:
                self._observe(listing)
                return
        await self._poll_all()

    def _silent_heartbeats(self, now: float) -> set[Entry]:
        """Return the heartbeats that are more than a little late, or fenced."""
        return {
            entry
            for key, entry in self._beats.items()
            if entry.value == FENCED
            or self._monitors[key].is_suspect(now)
            or key.removeprefix(HEARTBEAT_PREFIX) in self._absent
        }

    def _needs_full_listing(self, silent: set[Entry]) -> bool:
        """Whether a silent node may be fenced depends on the number of nodes, so they are counted.

        While too many are silent, every poll counts them: a node that joins may tip the balance.
        """
        return not silent <= self._late_in_full_listing or bool(self.unconfirmed_nodes())

    async def _poll_all(self) -> None:
        listing = await self._store.list(HEARTBEAT_PREFIX, within=HEARTBEAT_SECONDS)
        self._keys = frozenset(entry.key for entry in listing.entries)
        self._observe(listing)
        self._late_in_full_listing = frozenset(self._beats.values())

    @property
    def node_count(self) -> int:
        """The number of nodes that have a heartbeat, as of the last full listing."""
        return len(self._keys)

    def _observe(self, listing: Listing) -> None:
        now = self._read_clock()
        self.epoch = listing.revision.epoch
        self._revisions.note_poll(now, listing.revision)
        late = self._revisions.late_revision(now)
        self._beats = {
            entry.key: entry
            for entry in listing.entries
            if late is None or entry.revision <= late or entry.value == FENCED
        }
        self._monitors = {key: self._monitors.get(key, HeartbeatMonitor()) for key in self._beats}
        for key, entry in self._beats.items():
            since = self._revisions.known_since(entry.revision)
            self._monitors[key].observe(now, entry.revision, since, is_timed=self._is_timed)
        self._is_timed = True
        revisions = {key: entry.revision for key, entry in self._beats.items()}
        fenced = {key for key, entry in self._beats.items() if entry.value == FENCED}
        if now - self._polling_since >= HEARTBEAT_SECONDS:
            self._late_returns.note_late_poll(now)
        self._polling_since = math.inf
        self._late_returns.observe(now, revisions, self._suspect_keys(), fenced)
        self._stragglers.observe(
            now,
            revisions,
            self.node_count,
            is_outage=bool(self.unconfirmed_nodes()),
            is_overload=self._late_returns.is_overload,
        )
        self._log_awaited_nodes()
        values = {key.removeprefix(HEARTBEAT_PREFIX): one.value for key, one in self._beats.items()}
        self._absent = (
            {node: one for node, one in self._absent.items() if values.get(node) == one[0]}
            | {node: (values[node], False) for node in self.unconfirmed_nodes()}
            | {node: (values[node], True) for node in self.failed_nodes()}
        )

    def _log_awaited_nodes(self) -> None:
        """Warn once for each wait, however many nodes it is for."""
        if not self._stragglers.awaited:
            self._has_logged_wait = False
        elif not self._has_logged_wait and (awaited := self.awaited_nodes()):
            self._has_logged_wait = True
            logger.warning(
                "fail-over waits up to %g s while nodes return from an outage or overload",
                max_wait_seconds(self.node_count),
                extra={"silent_nodes": len(awaited)},
            )

    def absent_nodes(self) -> tuple[frozenset[str], frozenset[str]]:
        """Return the failed and the unconfirmed nodes, as an operator should hear of them.

        A gap between polls restarts the wait for a lease's end, but only a heartbeat ends an absence.
        """
        failed = frozenset(node for node, (_, has_failed) in self._absent.items() if has_failed)
        return failed, frozenset(self._absent) - failed

    def next_poll_delay(self) -> float:
        """Return the seconds until the next poll, shortened if a lease expires before then."""
        now = self._now()
        due = (
            seen.takeover_time(parse_lease_seconds(self._beats[key].value)) - now
            for key, seen in self._monitors.items()
            if self._beats[key].value != FENCED
        )
        left = min((seconds for seconds in due if seconds > 0), default=math.inf)
        if left > POLL_INTERVAL_SECONDS + LAST_POLLS_SECONDS:
            return seconds_to_tick(trio.current_time(), POLL_INTERVAL_SECONDS)
        nodes = cluster_size.nodes(self.node_count)
        fair_seconds = min(nodes / MAX_LAST_POLLS_PER_SECOND, POLL_INTERVAL_SECONDS)
        return min(left, max(LAST_POLLS_SECONDS, fair_seconds))

    def lease_wait(self, node: str) -> LeaseWait | None:
        """Return how long a node whose heartbeat is late keeps its VMs; None for any other node."""
        key = HEARTBEAT_PREFIX + node
        if (entry := self._beats.get(key)) is None or entry.value == FENCED:
            return None
        seconds = parse_lease_seconds(entry.value)
        left = self._monitors[key].takeover_time(seconds) - self._now()
        return LeaseWait(max(0.0, left), is_long=seconds > LEASE_SECONDS)

    def awaited_seconds_left(self, node: str) -> float:
        """Return for how long one of the :meth:`awaited_nodes` is still spared at most."""
        return self._stragglers.seconds_left(HEARTBEAT_PREFIX + node, self._now())

    def silent_heartbeat(self, node: str) -> Expect | None:
        """Return a condition that the next heartbeat of *node* makes false, once it is silent.

        A node is silent when a short lease would have expired. It then starts no VM and changes no
        owner, but under a long lease its VMs may still run.
        """
        key = HEARTBEAT_PREFIX + node
        if key not in self._beats or not self._monitors[key].is_expired(self._now()):
            return None
        return Expect(key, self._beats[key].revision)

    def failed_nodes(self) -> frozenset[str]:
        """Return the ids of the nodes that may be fenced without an operator's confirmation."""
        return self._failed_nodes(self._stragglers.awaited.keys())

    def awaited_nodes(self) -> frozenset[str]:
        """Return the ids of expired nodes that are spared because they may return from an outage."""
        return self._failed_nodes() - self.failed_nodes()

    def _failed_nodes(self, awaited: Collection[str] = ()) -> frozenset[str]:
        # Nodes fenced earlier failed separately and no longer count.
        fenced = {key for key, entry in self._beats.items() if entry.value == FENCED}
        # Nor does a removed node with an expired lease, or the next failure would look like two.
        fenced |= self._expired_heartbeat_keys() & {
            HEARTBEAT_PREFIX + node for node in self._removed()
        }
        nodes = {*self._keys, self._key} - fenced
        found = (
            fenceable_nodes(
                self._expired_heartbeat_keys() & nodes, self._suspect_keys() & nodes, nodes
            ).difference(awaited)
            | fenced
        )
        return frozenset(key.removeprefix(HEARTBEAT_PREFIX) for key in found)

    def unconfirmed_nodes(self) -> frozenset[str]:
        """Return the ids of expired nodes that need an operator because too many failed at once."""
        silent = frozenset(
            key.removeprefix(HEARTBEAT_PREFIX) for key in self._expired_heartbeat_keys()
        )
        return silent - self._failed_nodes()

    def _expired_heartbeat_keys(self) -> set[str]:
        now = self._now()
        beats = self._beats
        return {
            k
            for k, seen in self._monitors.items()
            if seen.is_expired(now, parse_lease_seconds(beats[k].value))
        }

    def _suspect_keys(self) -> set[str]:
        """Return the keys of nodes that missed a heartbeat without announcing a longer lease."""
        now = self._now()
        return {
            key
            for key, seen in self._monitors.items()
            if seen.is_suspect(now) and parse_lease_seconds(self._beats[key].value) == LEASE_SECONDS
        }

    async def fence(self, node: str, *, confirmed: bool = False) -> Revision | None:
        """Fence a failed node so that it cannot renew its lease; return None if it is alive.

        Otherwise returns the fence's revision, for :meth:`.ResourceOwners.take_over`. With *confirmed*, an
        operator has confirmed that it is off, so any expired lease qualifies.
        """
        key = HEARTBEAT_PREFIX + node
        entry = self._beats.get(key)
        if entry is None or node not in (
            self._failed_nodes() | self.unconfirmed_nodes() if confirmed else self.failed_nodes()
        ):
            return None
        if entry.value == FENCED:
            return entry.revision
        await self._store.commit([Expect(key, entry.revision)], [Put(key, FENCED)])
        # All nodes get here at about the same time, and any node's fence will do.
        await self._poll_all()
        entry = self._beats.get(key)
        return entry.revision if entry is not None and entry.value == FENCED else None


def parse_lease_seconds(value: bytes) -> float:
    """Return the length of the lease that a heartbeat announces."""
    _, space, seconds = value.partition(b" ")
    return float(seconds) if space else LEASE_SECONDS
