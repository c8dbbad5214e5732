"""The fail-over engine: holds this node's lease on its VMs, and sets their watchdog deadlines.

A VM runs here only while this node's heartbeats are confirmed, whatever the cluster state says: the
launcher freezes it when the lease expires, even if the node has died. The engine also runs the
parts that depend on that lease: the publisher of this node's VMs, and the takeover of lost nodes' VMs.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import Final, TypeVar

import trio

from novacron.cluster.fence.core import (
    EXTENSION_SECONDS,
    HEARTBEAT_SECONDS,
    LEASE_SECONDS,
    LONG_STOP_MARGIN_SECONDS,
    SHUTDOWN_LEASE_SECONDS,
)
from novacron.cluster.fence.heartbeat import FailureDetector, Heartbeat
from novacron.cluster.fence.known_owners import KnownOwners
from novacron.cluster.fence.owners import ResourceOwners
from novacron.cluster.state.store import Delete, Entry, Put, Revision, StateStore
from novacron.errors import NovaCronError
from novacron.observe import Counter
from novacron.orchestration.fence.arrivals import Arrivals
from novacron.orchestration.fence.contract import LocalVms
from novacron.orchestration.fence.core import LEAVE_TIMEOUT_SECONDS
from novacron.orchestration.fence.handovers import Handovers
from novacron.orchestration.fence.keys import OWNER_PREFIX, SPEC_PREFIX, TAKEN_PREFIX
from novacron.orchestration.fence.lost_vms import LostVms
from novacron.orchestration.fence.prolonging import LeaseProlonger
from novacron.orchestration.fence.publisher import Publisher
from novacron.orchestration.fence.reclaim import VmReclaimer
from novacron.orchestration.fence.surrenders import Surrenders
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import Loop, loop_pass
from novacron.orchestration.nodes.vm_catalog.records import TAKEOVERS, takeover_key
from novacron.pacing import clock
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError

log = logging.getLogger("novacron.failover")

Result = TypeVar("Result")

RENEWAL_FAILURES: Final = Counter(
    "novacron_lease_renewal_failures_total", "Failed attempts to renew this node's lease."
)
OWNER_POLL_SECONDS: Final = 10.0
"""Interval between reads of the owner records while no node is lost, unless a watch follows them."""
RETRY_SECONDS: Final = 0.5


class Failover:
    """Holds this node's lease on its VMs and takes over the VMs of lost nodes.

    Args:
      why_unavailable: Returns why the cluster cannot tolerate a node loss now; empty if it can.
      removed: Returns the ids of the nodes that were removed from the cluster.
    """

    def __init__(
        self,
        store: StateStore,
        node: str,
        hosted: LocalVms,
        why_unavailable: Callable[[], str],
        now: Callable[[], float] = clock.boot,
        removed: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._store = store
        self._node = node
        self._hosted = hosted
        self.why_unavailable = why_unavailable
        self._now = now
        self._heart = Heartbeat(store, node, self._mark_ownership_unconfirmed, now)
        self._removed = removed
        self.detector = FailureDetector(store, node, now, removed)
        self._owners = ResourceOwners(store, node, OWNER_PREFIX)
        self._reclaim = VmReclaimer(store, node, hosted, OWNER_PREFIX, now, hosted.has_left)
        self._owned: dict[VmId, Revision] = {}
        """Fencing tokens of the VMs that this node may run while it holds its lease."""
        self._known = KnownOwners(store, node, OWNER_PREFIX)
        self._published: dict[VmId, bytes] = {}
        self._unconfirmed = True
        """Whether other nodes may have taken over VMs of this node."""
        self._prolonger = LeaseProlonger(self._prolong_lease, RETRY_SECONDS)
        self.is_frozen = False
        self.lost_vms = LostVms(store, node, hosted, self.detector, self._known, now)
        self._heartbeat_lock = trio.Lock()
        self.is_stopping = False
        self._has_left = False
        self._leave_done = False
        self._extend_until = float("-inf")
        """Until when heartbeats ask for the long lease."""
        self._watchdog_expiry = float("-inf")
        self._owner_lock = trio.Lock()
        """Held while changing which VMs this node owns."""
        shared = self._owned, self._published, self._owner_lock
        self._arrivals = Arrivals(self, hosted, self.lost_vms, *shared)
        ownership = self._owners, self._heart, self._arrivals
        self.surrenders = Surrenders(self, hosted, ownership, *shared)
        self.handovers = Handovers(self, node, hosted, (store, self._known), *shared)
        parts = self._owners, self._known, self._arrivals, self.surrenders
        self.publisher = Publisher(self, node, hosted, parts, *shared)
        self._watchdog_lock = trio.Lock()
        """Serialises watchdog updates, because the last one wins."""
        self._settled = trio.Event()
        self._pause = trio.CancelScope()
        self._owners_read_at = float("-inf")
        self._nursery: trio.Nursery | None = None

    def _mark_ownership_unconfirmed(self) -> None:
        self._unconfirmed = True

    def has_lease(self) -> bool:
        """Return whether this node may start VMs and change their owners.

        A long lease does not count: it only lets the running VMs go on.
        """
        return not self._unconfirmed and self._heart.lease.short_seconds_left(self._now()) > 0

    def is_leaving(self) -> bool:
        """Return whether this node or the quorum is about to stop, so that no takeover may begin."""
        return self.is_stopping or self._now() < self._extend_until

    def lease_expiry(self) -> float:
        """Return the end of the short lease. No later heartbeat makes that deadline unsafe."""
        now = self._now()
        return now + self._heart.lease.short_seconds_left(now)

    def deadline(self, id: VmId, name: str) -> float | None:
        """Return when the VM's lease expires (CLOCK_BOOTTIME seconds), or None if it needs none.

        Raises VmUnavailableError if another node may be running the VM.
        """
        if id not in self._hosted.marked_ids():
            return None
        if not self.has_lease() or id not in self._owned:
            raise VmUnavailableError(
                f"{name} may be running on another node",
                why="this node cannot reach a quorum"
                if id in self._owned or self._unconfirmed
                else "another node has taken the VM over, or the voters have not yet confirmed its owner",
                remedy="check the voters with `novacron cluster status`, and find the VM with `novacron vm list`",
            )
        return self.lease_expiry()

    def may_own(self, id: VmId) -> bool:
        """Return whether this node owns the VM, or has sent a commit to take it over."""
        return id in self._owned or self._arrivals.is_in_doubt(id)

    def why_unprotected(self, id: VmId) -> str:
        """Return why the VM cannot fail over now, or an empty string if it can."""
        if id not in self._owned:
            return "a task is running on the VM; if none is, restart the VM to enable fail-over"
        if not self.has_lease():
            return "this node cannot reach a quorum"
        if self._heart.announces_former_lease:
            return "the ten-minute lease of this node's planned stop has not ended yet"
        return ""

    async def wait_settled(self, id: VmId) -> None:
        """Wait until this node has confirmed or given up its ownership of the VM."""
        while id in self._hosted.marked_ids() and not (self.has_lease() and id in self._owned):
            await self._settled.wait()

    async def renew_lease(self) -> None:
        """Send a heartbeat to renew the lease. Raises StateError if no quorum confirms it."""
        due = trio.current_time() + HEARTBEAT_SECONDS
        async with self._heartbeat_lock:
            if (seconds := self._next_lease_seconds()) is None:
                return
            if not self.has_lease():
                await self._reclaim.check()
            await self._heart.send(seconds)
            if seconds == LEASE_SECONDS and self._awaits_long_lease():
                await self._heart.send(SHUTDOWN_LEASE_SECONDS)
        if self._unconfirmed:
            await self._prolonger.run_beside(self._confirm_ownership, due)
        await self._renew_watchdog()
        if not self._heart.lease.is_long:
            self._heart.mark_watchdog_updated()
        self._report_freeze(frozen=False)
        self.notify_settled()
        if self._heart.announces_former_lease:
            # At once: until then, a loss of this node would cost its VMs ten minutes.
            await self._prolong_lease()

    def notify_settled(self) -> None:
        self._settled.set()
        self._settled = trio.Event()

    def _next_lease_seconds(self) -> float | None:
        """Return the lease that the next heartbeat asks for; None once this node has left."""
        if self._now() < self._extend_until or self._awaits_long_lease():
            return SHUTDOWN_LEASE_SECONDS
        return None if self._has_left else LEASE_SECONDS

    def _awaits_long_lease(self) -> bool:
        """Return whether the node is stopping without the long lease, as it may soon after its boot."""
        if self._unconfirmed and float("-inf") < self._watchdog_expiry <= self._now():
            return False  # Its VMs are frozen, and had better fail over.
        return self.is_stopping and not self._has_left and bool(self._hosted.marked_ids())

    async def _prolong_lease(self) -> None:
        self._report_if_frozen()
        async with self._heartbeat_lock:
            if (seconds := self._next_lease_seconds()) is not None:
                await self._heart.prolong(seconds)

    def _freeze_time(self) -> float:
        """Return until when the VMs that are running may go on."""
        now, lease = self._now(), self._heart.lease
        return now + lease.seconds_left(now) - (LONG_STOP_MARGIN_SECONDS if lease.is_long else 0)

    async def _renew_watchdog(self) -> None:
        async with self._watchdog_lock:
            expiry = self._freeze_time()
            await self._hosted.set_watchdog([*{*self._owned, *self.handovers.awaited}], expiry)
            self._watchdog_expiry = expiry

    async def extend_lease(self) -> None:
        """Wait until the running VMs have the long lease; for ever if no quorum confirms it."""
        self._extend_until = self._now() + EXTENSION_SECONDS
        async with self._owner_lock:
            pass  # A claim in flight needs the quorum to finish; no other one begins.
        await self._arrivals.hand_back_unregistered(is_stopping=False)
        while self._hosted.marked_ids() and not self._is_extended():  # noqa: ASYNC110 - no event
            await trio.sleep(RETRY_SECONDS / 5)

    async def _pass_on_long_lease(self) -> None:
        """Give the long lease to VMs that started after its heartbeat, which may be the last."""
        if self._heart.lease.is_long and not self._unconfirmed:
            with contained("extend the deadlines of fail-over VMs"):
                await self._renew_watchdog()

    def _is_extended(self) -> bool:
        """Return whether the watchdog has a long lease with most of it left."""
        left = self._watchdog_expiry - self._now()
        return self._heart.lease.is_long and left >= SHUTDOWN_LEASE_SECONDS - EXTENSION_SECONDS

    async def disarm_watchdog(self, id: VmId) -> None:
        """Disarm the watchdog of a VM that is no longer owned, after any update in flight."""
        async with self._watchdog_lock:
            await self._hosted.set_watchdog([id], None)

    async def freeze(self, id: VmId) -> None:
        """Have the watchdog stop a VM that is no longer owned, after any update in flight."""
        async with self._watchdog_lock:
            await self._hosted.set_watchdog([id], self._now())

    async def _confirm_ownership(self) -> None:
        """Read which VMs this node still owns, after a heartbeat has blocked takeovers."""
        async with self._owner_lock:
            prefix = f"{TAKEN_PREFIX}{self._node}/"
            taken = await self._store.list_patiently(prefix, self._prolonger.note_progress)
            await self._read_vm_owners()
            self._prolonger.note_listed()
            claimed = self._owned.keys() | self._known.others.keys()
            await self._drop_taken_vms(taken.entries)
            for id in set(self._hosted.marked_ids()) - claimed:
                if self._hosted.is_handed_over(id):
                    continue  # Its destination needs no fence, and may have won since the notices.
                # The node was interrupted between marking the VM and claiming it.
                await self.disarm_watchdog(id)
                await self._hosted.unmark_for_failover(id)
            self._unconfirmed = False
        # Already here: the caller first waits for a heartbeat in flight.
        await self._renew_watchdog()

    async def _drop_taken_vms(self, notices: Iterable[Entry]) -> None:
        """Drop the VMs that other nodes took while this one had no lease, and delete the *notices*.

        All are handled at once. Raises the first NovaCronError.
        """
        failures: list[NovaCronError] = []

        async def drop(key: str) -> None:
            id = VmId(key.rpartition("/")[2])
            try:
                if id in self._hosted.marked_ids() and id not in self._owned:
                    await self._hosted.drop(id)
                await self._store.delete(key)
            except NovaCronError as exc:
                failures.append(exc)

        async with trio.open_nursery() as nursery:
            for notice in notices:
                nursery.start_soon(drop, notice.key)
        if failures:
            raise failures[0]

    async def _read_vm_owners(self) -> None:
        await self._known.read_all(self._prolonger.note_progress)
        self._owned.clear()
        self._owned.update({VmId(id): one.token for id, one in self._known.own.items()})
        self._owners_read_at = self._now()

    def _report_if_frozen(self) -> None:
        # Until ownership is confirmed, heartbeats renew the lease but not the watchdog.
        is_overdue = self._unconfirmed and self._watchdog_expiry <= self._now()
        if is_overdue or self._freeze_time() <= self._now():
            self._report_freeze(frozen=True)

    def _report_freeze(self, *, frozen: bool) -> None:
        """Report that fencing has frozen or resumed the local VMs."""
        if frozen or self.is_frozen:
            self.is_frozen = frozen
            # Until the first renewal, the watchdog has the deadlines of the node's previous run.
            is_certain = self._watchdog_expiry > float("-inf")
            self._hosted.report_frozen(frozen=frozen, is_certain=is_certain)

    async def run(self) -> None:
        """Renew this node's lease forever, publishing its VMs and watching for lost nodes."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(Loop("watch for lost nodes", self._monitor_peers).run)
            nursery.start_soon(Loop("follow the owners of VMs", self._known.follow).run)
            nursery.start_soon(Loop("publish fail-over VMs", self.publisher.run).run)
            logged: set[str] = set()  # Without their reasons, which name one voter after another.
            while True:
                began = trio.current_time()
                try:
                    if not self.why_unavailable() or self._hosted.marked_ids():
                        with loop_pass():
                            await self.renew_lease()
                    logged, pause = set(), HEARTBEAT_SECONDS
                except NovaCronError as exc:
                    RENEWAL_FAILURES.inc()
                    if exc.what not in logged:
                        log.warning("cannot renew this node's lease: %s", exc)
                    logged, pause = logged | {exc.what}, RETRY_SECONDS
                await self._pass_on_long_lease()
                self._report_if_frozen()
                await trio.sleep_until(began + RETRY_SECONDS)
                with trio.CancelScope() as self._pause:
                    await trio.sleep_until(began + pause)

    async def leave(self) -> None:
        """Extend the lease before a planned shutdown, so that the VMs keep running. Idempotent."""
        self.is_stopping = True
        await self._take_long_lease()
        await self._arrivals.hand_back_unregistered(is_stopping=True)

    async def _take_long_lease(self) -> None:
        await self._pass_on_long_lease()
        with trio.move_on_after(LEAVE_TIMEOUT_SECONDS):
            while self._is_ownership_in_flux():
                if self._unconfirmed:  # Confirming needs a heartbeat, and the next may be too late.
                    self._pause.cancel()
                await trio.sleep(RETRY_SECONDS / 5)
        if self._leave_done or not self.has_lease() or not self._owned:
            return
        self._has_left = True
        if self._now() < self._extend_until and self._is_extended():
            return
        failure = "cannot reach a quorum"
        with trio.move_on_after(LEAVE_TIMEOUT_SECONDS):
            while failure:
                try:
                    async with self._heartbeat_lock:
                        await self._heart.send(SHUTDOWN_LEASE_SECONDS)
                    if self._unconfirmed:
                        failure = "they may already have taken over this node's VMs"
                        break
                    await self._renew_watchdog()
                    failure = ""
                except NovaCronError as exc:
                    failure = str(exc)
                    await trio.sleep(RETRY_SECONDS)
        self._leave_done = True
        if failure:
            log.warning("cannot notify other nodes of the planned shutdown: %s", failure)
        else:
            log.info("fail-over of this node's VMs is suspended for %g s", SHUTDOWN_LEASE_SECONDS)

    def _is_ownership_in_flux(self) -> bool:
        """Return whether a claim or release is unfinished, so that its VM would miss the long lease."""
        if self._has_left or self._heart.lease.short_seconds_left(self._now()) <= 0:
            return False
        is_changing = self._owner_lock.locked() and not self._arrivals.is_adopting
        return is_changing or (self._unconfirmed and bool(self._hosted.marked_ids()))

    async def claim_vm(self, id: VmId, described: bytes) -> None:
        """Become the recorded owner of a local VM and publish its spec, if that is safe now."""
        if await self._hosted.has_left(id):
            return
        async with self._owner_lock:
            if not self.has_lease() or self._hosted.is_busy(id) or id not in self._hosted.vm_ids():
                return
            if self.is_leaving():
                # The VM would miss the long lease, or freeze if the end of the quorum cut this off.
                return
            if self._hosted.is_running(id) and not await self._hosted.set_watchdog(
                [id], self.lease_expiry()
            ):
                # The process has no watchdog, so fail-over applies from the VM's next start.
                return
            try:
                await self._hosted.mark_for_failover(id)
            finally:
                if id not in self._hosted.marked_ids():  # Nothing would renew its deadline.
                    await self.disarm_watchdog(id)
            if self._hosted.is_busy(id):  # That task has found no mark, and so nothing to release.
                await self.disarm_watchdog(id)
                await self._hosted.unmark_for_failover(id)
                self.notify_settled()
                return
            # A task that began before the mark has not published what it changes.
            described = self._hosted.encode_spec(id) or described
            description = Put(SPEC_PREFIX + id, described)
            # The node that has recovered it may not have claimed it yet.
            not_recovered = [TAKEOVERS.expect(takeover_key(self._node, id), None)]
            claim = partial(self._owners.claim, id, description, only_if=not_recovered)
            token = await self.apply_change(claim)
            if token is not None:
                self._owned[id], self._published[id] = token, described
                self.publisher.on_published(id, described)
                self.notify_settled()

    async def release_vm(self, id: VmId, name: str) -> None:
        """Withdraw the VM from fail-over, so that no other node takes it over. Idempotent.

        Raises VmUnavailableError or StateError if a node may already have taken it over.
        """
        if id not in self._hosted.marked_ids():
            return
        async with self._owner_lock:
            if id not in self._hosted.marked_ids():
                if id in self._hosted.vm_ids():
                    return  # Another release was first.
                raise VmUnavailableError(
                    f"{name} is no longer on this node",
                    why="it has failed over to another node",
                    remedy="find the VM with `novacron vm list`",
                )
            if self.is_stopping:  # A release that the stop cuts off would freeze the VM.
                raise VmUnavailableError(f"cannot change {name} now", why="its node is stopping")
            async with self._watchdog_lock:
                # No renewal shortens a long lease of this VM from here on, and the release may fail.
                await self._hosted.set_watchdog([id], self.deadline(id, name))
                token = self._owned.pop(id)
            self._published.pop(id, None)
            released = partial(self._owners.release, id, token, Delete(SPEC_PREFIX + id))
            if not await self.apply_change(released):
                self.deadline(id, name)
            with trio.CancelScope(shield=True):  # During a stop, no claim would renew its deadline.
                await self.disarm_watchdog(id)
            await self._hosted.unmark_for_failover(id)
            self.notify_settled()

    async def apply_change(self, change: Callable[[], Awaitable[Result]]) -> Result:
        """Apply an ownership change; if it fails or is refused, flag ownership for a recheck."""
        found = None
        try:
            found = await change()
            return found
        finally:
            if not found:
                self._unconfirmed = True

    async def current_owners(self) -> dict[str, str]:
        """Return each fail-over VM's owner node id (empty if unowned). Raises StateError."""
        is_followed = self._known.is_followed(self.detector.epoch)
        owners = self._known.others | self._known.own if is_followed else await self._owners.all()
        return {id: owner.node for id, owner in owners.items()}

    def other_owners(self) -> set[str]:
        """Return the ids of the other nodes that own a fail-over VM."""
        return {owner.node for owner in self._known.others.values()}

    async def _monitor_peers(self) -> None:
        while True:
            if not self.why_unavailable():
                try:
                    with loop_pass():
                        await self.take_over_lost_vms()
                except NovaCronError as exc:
                    # The gap resets the failure detector's timers.
                    log.debug("cannot read the heartbeats of other nodes: %s", exc)
            await trio.sleep(self.detector.next_poll_delay())

    async def take_over_lost_vms(self) -> None:
        """Check for lost nodes, and take over those of their VMs that should run here."""
        await self.detector.poll()
        lost = self.detector.failed_nodes() - {self._node}
        absent, doubtful = self.detector.absent_nodes()
        self._hosted.report_lost_nodes(absent - {self._node}, doubtful, self._removed())
        if self._has_left or not self.has_lease():
            return
        is_due = bool(lost or self.lost_vms.expected())
        is_due |= self._now() - self._owners_read_at >= OWNER_POLL_SECONDS
        if self._known.is_followed(self.detector.epoch):
            await self._reread_owned_vms()
        elif is_due:
            async with self._owner_lock:
                await self._read_vm_owners()
        if is_due:
            self._owners_read_at = self._now()
            if await self._arrivals.catch_up():
                await self.lost_vms.fence_owners(lost)
                await self._arrivals.take(await self.lost_vms.choose(lost))

    async def _reread_owned_vms(self) -> None:
        """Read the owners that differ from the watch's. The watch lags, so only this read counts."""
        followed = {(VmId(id), one.token) for id, one in self._known.own.items()}
        for id in {id for id, _ in followed ^ self._owned.items()}:
            async with self._owner_lock:
                owner = await self._known.read(id)
                if owner is not None and owner.node == self._node:
                    self._owned[id] = owner.token
                else:
                    self._owned.pop(id, None)

    def start_soon(self, id: VmId) -> None:
        """Start a VM that was taken over and registered, in the background."""
        assert self._nursery is not None
        self._nursery.start_soon(self._start_adopted, id)

    async def _start_adopted(self, id: VmId) -> None:
        """Start a VM that was taken over, or leave it to other nodes if the start fails."""
        was_marked = id in self._hosted.marked_ids()
        try:
            await self._hosted.start_if_desired(id)
            self.lost_vms.note_start(id)
        except NovaCronError as exc:
            async with self._owner_lock:
                if id in self._owned or not was_marked:
                    await self._arrivals.give_up(id, exc)
                    return
            # Its release from fail-over has overtaken the start, so no other node would start it.
            await self.wait_settled(id)
            self.start_soon(id)
        except Exception:
            log.exception("cannot start a VM that was taken over", extra={"vm": id})
