"""The fail-over engine: publishes this node's VMs and takes over those of lost nodes.

A VM runs here only while this node's heartbeats are confirmed, whatever the cluster state says: the
launcher freezes it when the lease expires, even if the node has died.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final, TypeVar

import trio

from novacron.cluster.fence.core import AWAY, EVERY, TERM
from novacron.cluster.fence.heart import Heart, Lookout, boot_time
from novacron.cluster.fence.owners import NOBODY, Owner, Owners
from novacron.cluster.state.errors import StateError
from novacron.cluster.state.store import Delete, Put, Revision, StateStore
from novacron.errors import NovaCronError
from novacron.orchestration.catalog.records import TAKEOVERS, takeover_key
from novacron.orchestration.containment import contained, keep_running
from novacron.orchestration.failover.contract import Hosted
from novacron.orchestration.failover.core import Seen, may_try, pause, step
from novacron.orchestration.failover.reclaim import Reclaim
from novacron.vm.errors import VmUnavailableError

log = logging.getLogger("novacron.failover")

Result = TypeVar("Result")

OWNER: Final = "vm/owner/"
"""Followed by a fail-over VM's id; names the node that may run the VM."""
DESCRIPTION: Final = "vm/description/"
TAKEN: Final = "vm/taken/"
"""Followed by the ids of a lost node and of a VM taken from it. The new owner may release the VM,
which leaves no other record for the lost node to find when it returns."""
SURVEY: Final = 10.0
"""Interval between reads of the owner records while no node is lost."""
TEND_ALL_SECONDS: Final = EVERY
"""Interval between passes over all VMs: changes of voters or owners raise no event."""
RETRY: Final = 0.5
FAREWELL_SECONDS: Final = 4.0
"""Longer than an election: in an upgrade, the leader may have stopped a moment ago."""


async def _never(id: str) -> bool:
    return False


class Failover:
    """Holds this node's lease on its VMs and takes over the VMs of lost nodes.

    Args:
      why_not: Returns why the cluster cannot tolerate a node loss now; empty if it can.
      removed: Returns the ids of the nodes that were removed from the cluster.
      vm_has_left: Returns whether another node has a newer record of the VM with that id.
    """

    def __init__(
        self,
        store: StateStore,
        node: str,
        hosted: Hosted,
        why_not: Callable[[], str],
        now: Callable[[], float] = boot_time,
        removed: Callable[[], Collection[str]] = tuple,
        vm_has_left: Callable[[str], Awaitable[bool]] = _never,
    ) -> None:
        self._store = store
        self._node = node
        self._hosted = hosted
        self.why_not = why_not
        self._now = now
        self._heart = Heart(store, node, self._fenced, now)
        self._removed = removed
        self.lookout = Lookout(store, node, now, removed)
        self._owners = Owners(store, node, OWNER)
        self._reclaim = Reclaim(store, node, hosted, OWNER, now, vm_has_left)
        self._vm_has_left = vm_has_left
        self._owned: dict[str, Revision] = {}
        """Fencing tokens of the VMs that this node may run while it holds its lease."""
        self._others: dict[str, Owner] = {}
        """Owners of all other VMs, as last read."""
        self._described: dict[str, bytes] = {}
        self._doubt = True
        """Whether other nodes may have taken over VMs of this node."""
        self._away = False
        self._free: dict[str, float] = {}
        """When each VM became available for takeover."""
        self._failed: dict[str, tuple[int, float]] = {}
        """Per VM: the number of failed starts here, and the time of the next attempt."""
        self.refusals: dict[str, str] = {}
        """Why this node cannot run each VM that is available for takeover."""
        self._pulse = trio.Lock()
        self._has_left = False
        self._farewell_ended = False
        self._turn = trio.Lock()
        """Held while changing which VMs this node owns."""
        self._watching = trio.Lock()
        """Serialises watchdog updates, because the last one wins."""
        self._settled = trio.Event()
        self._wanted = trio.Event()
        self._changed: set[str] = set()
        self._tended = trio.lowlevel.ParkingLot()
        self._surveyed = float("-inf")
        self._nursery: trio.Nursery | None = None

    # --- Lease ----------------------------------------------------------------------------------

    def _fenced(self) -> None:
        self._doubt = True

    def holds(self) -> bool:
        """Return whether this node holds a confirmed lease to run its VMs."""
        return not self._doubt and self._heart.term.left(self._now()) > 0

    def _until(self) -> float:
        now = self._now()
        return now + self._heart.term.left(now)

    def deadline(self, id: str, name: str) -> float | None:
        """Return when the VM's lease expires (CLOCK_BOOTTIME seconds), or None if it needs none.

        Raises VmUnavailableError if another node may be running the VM.
        """
        if id not in self._hosted.marked():
            return None
        if not self.holds() or id not in self._owned:
            raise VmUnavailableError(
                f"{name} may be running on another node",
                why="this node cannot reach a quorum"
                if id in self._owned or self._doubt
                else "another node has taken the VM over, or is about to",
                remedy="check the voters with `novacron cluster status`, and find the VM with `novacron vm list`",
            )
        return self._until()

    def exposed(self, id: str) -> str:
        """Return why the VM cannot fail over now, or an empty string if it can."""
        if id not in self._owned:
            return "a task is running on the VM; if none is, restart the VM to enable fail-over"
        return "" if self.holds() else "this node cannot reach a quorum"

    async def settled(self, id: str) -> None:
        """Wait until this node has confirmed or given up its ownership of the VM."""
        while id in self._hosted.marked() and not (self.holds() and id in self._owned):
            await self._settled.wait()

    async def shared(self, id: str, name: str) -> None:
        """Wait until the VM's current spec is in the cluster state.

        Raises VmUnavailableError if no quorum confirms the write.
        """

        def pending() -> bool:
            told = self._described.get(id, b"")
            return id in self._hosted.marked() and told != self._hosted.description(id)

        self.changed([id])
        with trio.move_on_after(TERM):
            while pending():
                await self._tended.park()
            return
        raise VmUnavailableError(
            f"the change to {name} is saved only on this node and would be lost in a fail-over",
            why="this node cannot reach a quorum",
            remedy=f"wait until `novacron cluster status` shows a leader, then check `novacron vm show {name}`",
        )

    async def beat(self) -> None:
        """Send a heartbeat to renew the lease. Raises StateError if no quorum confirms it."""
        async with self._pulse:
            if self._has_left:
                return
            if not self.holds():
                await self._reclaim.check()
            await self._heart.beat()
        if self._doubt:
            async with self._turn:
                await self._confirm()
        await self._watch()
        self._heart.watchdog_told()
        self._tell_away(away=False)
        self._settled.set()
        self._settled = trio.Event()

    async def _watch(self) -> None:
        async with self._watching:
            await self._hosted.watch(list(self._owned), self._until())

    async def _unwatch(self, id: str) -> None:
        """Disarm the watchdog of a VM that is no longer owned, after any update in flight."""
        async with self._watching:
            await self._hosted.watch([id], None)

    async def _confirm(self) -> None:
        """Read which VMs this node still owns, after a heartbeat has blocked takeovers."""
        taken = await self._store.list(f"{TAKEN}{self._node}/")
        await self._survey()
        failures: list[NovaCronError] = []
        async with trio.open_nursery() as nursery:
            for entry in taken.entries:
                nursery.start_soon(self._lose, entry.key, failures)
        if failures:
            raise failures[0]
        for id in set(self._hosted.marked()) - self._owned.keys() - self._others.keys():
            # The node was interrupted between marking the VM and claiming it.
            await self._unwatch(id)
            await self._hosted.unmark(id)
        self._doubt = False

    async def _lose(self, key: str, failures: list[NovaCronError]) -> None:
        id = key.rpartition("/")[2]
        try:
            if id in self._hosted.marked() and id not in self._owned:
                await self._hosted.drop(id)
            await self._store.delete(key)
        except NovaCronError as exc:
            failures.append(exc)

    async def _survey(self) -> None:
        found = await self._owners.all()
        self._owned = {id: one.token for id, one in found.items() if one.node == self._node}
        self._others = {id: one for id, one in found.items() if one.node != self._node}
        self._surveyed = self._now()

    def _tell_away(self, *, away: bool) -> None:
        if away != self._away:
            self._away = away
            self._hosted.paused(away=away)

    # --- Lifecycle---------------------------------------------------------------------------------

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(keep_running, "watch for lost nodes", self._look_out)
            nursery.start_soon(keep_running, "publish fail-over VMs", self._tend_always)
            failure = ""
            while True:
                began = trio.current_time()
                try:
                    if not self.why_not() or self._hosted.marked():
                        await self.beat()
                    failure, pause = "", EVERY
                except NovaCronError as exc:
                    if str(exc) != failure:
                        log.warning("cannot renew this node's lease: %s", exc)
                    failure, pause = str(exc), RETRY
                if self._heart.term.left(self._now()) <= 0:
                    self._tell_away(away=True)
                await trio.sleep_until(began + pause)

    def changed(self, ids: Collection[str] | None = None) -> None:
        """Schedule the changed local VMs for reconciliation; None means all of them."""
        self._changed.update(self._hosted.ids() if ids is None else ids)
        self._wanted.set()

    async def _tend_always(self) -> None:
        all_at = trio.current_time()
        while True:
            self._wanted = trio.Event()
            ids, self._changed = self._changed, set()
            if self.holds():
                if trio.current_time() >= all_at:
                    all_at = trio.current_time() + TEND_ALL_SECONDS
                    ids.update(self._hosted.ids(), self._owned)
                await self.tend(ids)
                self._tended.unpark_all()
            else:
                all_at = trio.current_time()
            left = all_at - trio.current_time()
            with trio.move_on_after(left if left > 0 else EVERY):
                await self._wanted.wait()
                # Changes come in bursts.
                await trio.sleep(RETRY / 5)

    async def leave(self) -> None:
        """Extend the lease before a planned shutdown, so that the VMs keep running. Idempotent."""
        if self._farewell_ended or not self.holds() or not self._owned:
            return
        self._has_left = True
        failure = "cannot reach a quorum"
        with trio.move_on_after(FAREWELL_SECONDS):
            while failure:
                try:
                    async with self._pulse:
                        await self._heart.beat(AWAY)
                    if self._doubt:
                        failure = "they may already have taken over this node's VMs"
                        break
                    await self._watch()
                    failure = ""
                except NovaCronError as exc:
                    failure = str(exc)
                    await trio.sleep(RETRY)
        self._farewell_ended = True
        if failure:
            log.warning("cannot notify other nodes of the planned shutdown: %s", failure)
        else:
            log.info("fail-over of this node's VMs is suspended for %g s", AWAY)

    # --- Local VMs --------- -----------------------------------------------------------------------

    async def tend(self, ids: Collection[str]) -> None:
        """Publish changes to local VMs, and drop the VMs that other nodes own."""
        for id in ids:
            try:
                await self._tend(id)
            except StateError as exc:
                log.debug("cannot publish VM specs for fail-over: %s", exc)
                return
            except NovaCronError as exc:
                log.warning("cannot publish VM spec for fail-over: %s", exc, extra={"vm": id})
            except Exception:
                log.exception("cannot publish VM spec for fail-over", extra={"vm": id})

    async def _tend(self, id: str) -> None:
        described, owner = self._hosted.description(id), self._others.get(id)
        if described is None and owner is None and id not in self._owned:
            return
        if self.why_not():
            described = None
        seen = Seen(
            self._node if id in self._owned else None if owner is None else owner.node,
            here=id in self._hosted.ids(),
            busy=self._hosted.busy(id),
            protected=described is not None,
            described=self._described.get(id) == described,
        )
        match step(self._node, seen, ()):
            case "claim" if described is not None:
                await self._claim(id, described)
            case "describe" if described is not None:
                await self._describe(id, described)
            case "release":
                await self.let_go(id, id)
            case "adopt":
                await self._find_again(id)
            case "yield":
                await self._yield(id)

    async def _claim(self, id: str, described: bytes) -> None:
        if await self._vm_has_left(id):
            return
        async with self._turn:
            if not self.holds() or self._hosted.busy(id) or id not in self._hosted.ids():
                return
            if self._hosted.runs(id) and not await self._hosted.watch([id], self._until()):
                # The process has no watchdog, so fail-over applies from the VM's next start.
                return
            await self._hosted.mark(id)
            description = Put(DESCRIPTION + id, described)
            # The node that has recovered it may not have claimed it yet.
            not_recovered = [TAKEOVERS.expect(takeover_key(self._node, id), None)]
            claim = partial(self._owners.claim, id, description, only_if=not_recovered)
            token = await self._surely(claim)
            if token is not None:
                self._owned[id], self._described[id] = token, described

    async def _describe(self, id: str, described: bytes) -> None:
        async with self._turn:
            token = self._owned.get(id)
            # If the write gets no response, either version may be stored.
            self._described.pop(id, None)
            description = Put(DESCRIPTION + id, described)
            if token is not None and await self._surely(
                partial(self._owners.note, id, token, description)
            ):
                self._described[id] = described

    async def _yield(self, id: str) -> None:
        """Drop a VM that another node owns, e.g. after a restore of the local records."""
        async with self._turn:
            owner = await self._owners.find(id)
            if owner is None:
                self._others.pop(id, None)
            elif owner.node != self._node and not self._hosted.busy(id):
                await self._hosted.drop(id)

    async def let_go(self, id: str, name: str) -> None:
        """Withdraw the VM from fail-over, so that no other node takes it over. Idempotent.

        Raises VmUnavailableError or StateError if a node may already have taken it over.
        """
        if id not in self._hosted.marked():
            return
        async with self._turn:
            self.deadline(id, name)
            token = self._owned.pop(id)
            self._described.pop(id, None)
            released = partial(self._owners.release, id, token, Delete(DESCRIPTION + id))
            if not await self._surely(released):
                self.deadline(id, name)
            await self._unwatch(id)
            await self._hosted.unmark(id)

    async def _surely(self, change: Callable[[], Awaitable[Result]]) -> Result:
        """Apply an ownership change; if it fails or is refused, flag ownership for a recheck."""
        found = None
        try:
            found = await change()
            return found
        finally:
            if not found:
                self._doubt = True

    async def _find_again(self, id: str) -> None:
        """Register a VM that this node owns but has no record of, e.g. after a crash."""
        entry = await self._store.get(DESCRIPTION + id)
        async with self._turn:
            if entry is not None and id in self._owned and id not in self._hosted.ids():
                await self._adopt(id, entry.value, NOBODY)

    # --- VMs of other nodes --------------------------------------------------------------------------

    async def current_owners(self) -> dict[str, str]:
        """Return each fail-over VM's owner node id (empty if unowned). Raises StateError."""
        return {id: owner.node for id, owner in (await self._owners.all()).items()}

    def other_owners(self) -> set[str]:
        """Return the ids of the other nodes that own a fail-over VM."""
        return {owner.node for owner in self._others.values()}

    async def _look_out(self) -> None:
        while True:
            if not self.why_not():
                try:
                    await self.rescue()
                except NovaCronError as exc:
                    # The gap resets the failure detector's timers.
                    log.debug("cannot read the heartbeats of other nodes: %s", exc)
            await trio.sleep(self.lookout.pause())

    async def rescue(self) -> None:
        """Check for lost nodes, and take over those of their VMs that should run here."""
        await self.lookout.look()
        lost = self.lookout.lost() - {self._node}
        self._hosted.noticed(lost, self.lookout.doubtful(), self._removed())
        if self._has_left:
            return
        if not self.holds() or (not lost and self._now() - self._surveyed < SURVEY):
            return
        async with self._turn:
            await self._survey()
        free = {
            id: owner
            for id, owner in self._others.items()
            if step(self._node, Seen(owner.node, id in self._hosted.ids()), lost) == "take"
        }
        now = self._now()
        self._free = {id: self._free.get(id, now) for id in free}
        self._failed = {
            id: one for id, one in self._failed.items() if id in free or id in self._owned
        }
        self.refusals = {id: why for id, why in self.refusals.items() if id in free}
        wanted = {}
        for id in free:
            if now >= self._failed.get(id, (0, now))[1]:
                entry = await self._store.get(DESCRIPTION + id)
                if entry is not None:
                    wanted[id] = entry.value
        if wanted:
            ranks = await self._hosted.ranks(wanted, lost)
            for id, rank in ranks.items():
                if isinstance(rank, str):
                    self._refuse(id, rank)
                elif may_try(rank, self._now() - self._free[id]):
                    with contained("take a VM over", id):
                        await self._take(id, free[id], wanted[id])

    def _refuse(self, id: str, why: str) -> None:
        if self.refusals.get(id) != why:
            log.warning("cannot take over VM from a lost node: %s", why, extra={"vm": id})
        self.refusals[id] = why

    async def _take(self, id: str, owner: Owner, described: bytes) -> None:
        fence = None
        if owner.node != NOBODY:
            fence = await self.lookout.fence(owner.node)
            if fence is None:
                return
        async with self._turn:
            if not self.holds():
                return
            # A node that gave the VM up itself needs no takeover record.
            taken = Put(f"{TAKEN}{owner.node}/{id}", self._node.encode())
            also = (taken,) if owner.node != NOBODY else ()
            token = await self._owners.take(id, owner, fence, *also)
            if token is None:
                return
            self._owned[id], self._described[id] = token, described
            self._others.pop(id, None)
            await self._adopt(id, described, owner.node)

    async def _adopt(self, id: str, described: bytes, lost: str) -> None:
        assert self._nursery is not None
        if lost == NOBODY:
            # The VM came via another node, but the lost node's process may still hold its disk
            # locks.
            taken = [one for one in (await self._store.list(TAKEN)).entries if one.key.endswith(id)]
            if taken:
                lost = max(taken, key=lambda one: one.revision).key.split("/")[-2]
        try:
            await self._hosted.adopt(id, described, lost)
        except NovaCronError as exc:
            await self._give_up(id, exc)
        else:
            self._nursery.start_soon(self._run, id)

    async def _run(self, id: str) -> None:
        """Start a VM that was taken over, or leave it to other nodes if the start fails."""
        try:
            await self._hosted.run(id)
            self._failed.pop(id, None)
        except NovaCronError as exc:
            async with self._turn:
                await self._give_up(id, exc)
        except Exception:
            log.exception("cannot start a VM that was taken over", extra={"vm": id})

    async def _give_up(self, id: str, why: NovaCronError) -> None:
        """Release a VM that cannot run here, so that the next node can take it over."""
        failures = self._failed.get(id, (0, 0.0))[0] + 1
        self._failed[id] = failures, self._now() + pause(failures)
        self._refuse(id, str(why))
        token = self._owned.pop(id, None)
        if token is None:
            return
        try:
            if id in self._hosted.ids():
                await self._hosted.drop(id)
            await self._surely(partial(self._owners.hand_over, id, token, NOBODY))
        except NovaCronError as exc:
            log.warning("cannot release a VM that failed to start here to other nodes: %s", exc)
