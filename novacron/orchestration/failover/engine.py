"""One node's part in it: it shares which machines are its own and what they are, and takes those of lost nodes.

Whatever the shared state says, a machine runs here only for as long as this node's heartbeats are confirmed:
the launcher stops it at the end of that term, also when nobody here is left to do so.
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
"""Before the id of each machine that is to survive its node: who may run it."""
DESCRIPTION: Final = "vm/description/"
"""And what it is, for whoever has to start it."""
TAKEN: Final = "vm/taken/"
"""Before the id of a lost node, and of each machine that was taken from it: who may have let go of it since, so
that no other record tells that node when it is back."""
SURVEY: Final = 10.0
"""Seconds between two looks at who owns what while no node is lost."""
TEND_ALL_SECONDS: Final = EVERY
"""Between two passes over all VMs: a change of the voters or of the owners has no event."""
RETRY: Final = 0.5
"""Seconds after a heartbeat without an answer."""
FAREWELL_SECONDS: Final = 4.0
"""Longer than an election: in an upgrade, the leader may have stopped a moment ago."""


async def _never(id: str) -> bool:
    return False


class Failover:
    """
    Args:
      node: This one's id.
      why_not: Why the cluster cannot do without a node now; empty: it can.
      removed: Ids of the nodes that were removed from the cluster.
      vm_has_left: Whether another node has a newer record of the VM with that id.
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
        """The machines that this node may run during its term, with their fencing tokens."""
        self._others: dict[str, Owner] = {}
        """Who owned the rest when that was looked at last."""
        self._described: dict[str, bytes] = {}
        self._doubt = True
        """Whether others may have taken some of it."""
        self._away = False
        self._free: dict[str, float] = {}
        """Since when a machine can be taken."""
        self._failed: dict[str, tuple[int, float]] = {}
        """How often a machine did not start here, and until when it is left to others."""
        self.refusals: dict[str, str] = {}
        """Why this node cannot have a machine that could be taken."""
        self._pulse = trio.Lock()
        self._has_left = False
        self._farewell_ended = False
        self._turn = trio.Lock()
        """Held while changing which machines this node owns."""
        self._watching = trio.Lock()
        """Held while updating the launcher: what is told last counts."""
        self._settled = trio.Event()
        self._wanted = trio.Event()
        self._changed: set[str] = set()
        self._tended = trio.lowlevel.ParkingLot()
        self._surveyed = float("-inf")
        self._nursery: trio.Nursery | None = None

    # --- The term ----------------------------------------------------------------------------------

    def _fenced(self) -> None:
        self._doubt = True

    def holds(self) -> bool:
        """Whether this node may run what it owns."""
        return not self._doubt and self._heart.term.left(self._now()) > 0

    def _until(self) -> float:
        now = self._now()
        return now + self._heart.term.left(now)

    def deadline(self, id: str, name: str) -> float | None:
        """Until when the machine may run here, in seconds of CLOCK_BOOTTIME; None: nobody else may have it.

        Raises VmUnavailableError: another node may run it.
        """
        if id not in self._hosted.marked():
            return None
        if not self.holds() or id not in self._owned:
            raise VmUnavailableError(
                f"{name} may run on another node by now",
                why="this node cannot reach a quorum"
                if id in self._owned or self._doubt
                else "another node has taken it, or is about to",
                remedy="`novacron cluster status` says who keeps that state; `novacron vm list` shows where "
                "the machine is",
            )
        return self._until()

    def exposed(self, id: str) -> str:
        """Why no other node would take the machine now; empty: one would."""
        if id not in self._owned:
            return "a task works on it; otherwise restart it to enable fail-over"
        return "" if self.holds() else "this node cannot reach a quorum"

    async def settled(self, id: str) -> None:
        """Return once it is known whether the machine is this node's."""
        while id in self._hosted.marked() and not (self.holds() and id in self._owned):
            await self._settled.wait()

    async def shared(self, id: str, name: str) -> None:
        """Return once a node that takes the machine would have it as it is now.

        Raises VmUnavailableError: nobody has confirmed that.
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
            f"{name} is changed on this node alone, and another that takes it over has it as it was",
            why="this node cannot reach a quorum",
            remedy=f"when `novacron cluster status` names a leader again, see `novacron vm show {name}`",
        )

    async def beat(self) -> None:
        """Renew the term. Raises StateError: nobody has confirmed that."""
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
        """One that is not owned any more: what was on its way for it has come when this is done."""
        async with self._watching:
            await self._hosted.watch([id], None)

    async def _confirm(self) -> None:
        """See what is this node's. Behind a heartbeat nobody takes any of it."""
        taken = await self._store.list(f"{TAKEN}{self._node}/")
        await self._survey()
        failures: list[NovaCronError] = []
        async with trio.open_nursery() as nursery:
            for entry in taken.entries:
                nursery.start_soon(self._lose, entry.key, failures)
        if failures:
            raise failures[0]
        for id in set(self._hosted.marked()) - self._owned.keys() - self._others.keys():
            # It was cut off between the mark and what it was made for.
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

    # --- Life --------------------------------------------------------------------------------------

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(keep_running, "watch for lost nodes", self._look_out)
            nursery.start_soon(keep_running, "share VMs", self._tend_always)
            failure = ""
            while True:
                began = trio.current_time()
                try:
                    if not self.why_not() or self._hosted.marked():
                        await self.beat()
                    failure, pause = "", EVERY
                except NovaCronError as exc:
                    if str(exc) != failure:
                        log.warning("no heartbeat of this node is confirmed: %s", exc)
                    failure, pause = str(exc), RETRY
                if self._heart.term.left(self._now()) <= 0:
                    self._tell_away(away=True)
                await trio.sleep_until(began + pause)

    def changed(self, ids: Collection[str] | None = None) -> None:
        """These local VMs changed; None: any may have."""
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
        """The node stops, and is to be back soon: its VMs run on meanwhile. Harmless when repeated."""
        if self._farewell_ended or not self.holds() or not self._owned:
            return
        self._has_left = True
        failure = "no quorum answered"
        with trio.move_on_after(FAREWELL_SECONDS):
            while failure:
                try:
                    async with self._pulse:
                        await self._heart.beat(AWAY)
                    if self._doubt:
                        failure = "they may have taken its VMs already"
                        break
                    await self._watch()
                    failure = ""
                except NovaCronError as exc:
                    failure = str(exc)
                    await trio.sleep(RETRY)
        self._farewell_ended = True
        if failure:
            log.warning("other nodes were not told that this one will be back: %s", failure)
        else:
            log.info("machines here are left alone by other nodes for %g s", AWAY)

    # --- Machines of this node -----------------------------------------------------------------------

    async def tend(self, ids: Collection[str]) -> None:
        """Share what is new here, and let go of what others have."""
        for id in ids:
            try:
                await self._tend(id)
            except StateError as exc:
                log.debug("machines are not shared now: %s", exc)
                return
            except NovaCronError as exc:
                log.warning("a machine is not shared with other nodes: %s", exc, extra={"vm": id})
            except Exception:
                log.exception("cannot share a VM with other nodes", extra={"vm": id})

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
                # It would outlive its watchdog: from its next start on.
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
            # Without an answer it may be either.
            self._described.pop(id, None)
            description = Put(DESCRIPTION + id, described)
            if token is not None and await self._surely(
                partial(self._owners.note, id, token, description)
            ):
                self._described[id] = described

    async def _yield(self, id: str) -> None:
        """It is another node's, as after its records here were put back to an older copy."""
        async with self._turn:
            owner = await self._owners.find(id)
            if owner is None:
                self._others.pop(id, None)
            elif owner.node != self._node and not self._hosted.busy(id):
                await self._hosted.drop(id)

    async def let_go(self, id: str, name: str) -> None:
        """Have no other node take the machine from here on. Harmless where none would.

        Raises VmUnavailableError, StateError: one may have done so.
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
        """The outcome of *change*. Where that is not known, or it was refused, it is looked up anew."""
        found = None
        try:
            found = await change()
            return found
        finally:
            if not found:
                self._doubt = True

    async def _find_again(self, id: str) -> None:
        """One that was taken before this node ended, or that its records have lost."""
        entry = await self._store.get(DESCRIPTION + id)
        async with self._turn:
            if entry is not None and id in self._owned and id not in self._hosted.ids():
                await self._adopt(id, entry.value, NOBODY)

    # --- Machines of others --------------------------------------------------------------------------

    async def current_owners(self) -> dict[str, str]:
        """The id of the node that owns each fail-over VM; empty: any may take it. Raises StateError."""
        return {id: owner.node for id, owner in (await self._owners.all()).items()}

    def other_owners(self) -> set[str]:
        """Ids of the other nodes that own a fail-over VM."""
        return {owner.node for owner in self._others.values()}

    async def _look_out(self) -> None:
        while True:
            if not self.why_not():
                try:
                    await self.rescue()
                except NovaCronError as exc:
                    # A gap: what was counted so far does not count.
                    log.debug("other nodes are not seen: %s", exc)
            await trio.sleep(self.lookout.pause())

    async def rescue(self) -> None:
        """Look at the other nodes, and take what is for this one to run."""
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
            log.warning("a machine of a lost node cannot run here: %s", why, extra={"vm": id})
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
            # Where that node gave it up itself it knows.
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
            # It has not come straight from the lost node, whose copy may still hold the locks of its disks.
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
        """It is saved once it runs, and not before."""
        try:
            await self._hosted.run(id)
            self._failed.pop(id, None)
        except NovaCronError as exc:
            async with self._turn:
                await self._give_up(id, exc)
        except Exception:
            log.exception("cannot start a VM that was taken over", extra={"vm": id})

    async def _give_up(self, id: str, why: NovaCronError) -> None:
        """Leave a machine that does not run here to the next node."""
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
            log.warning("no other node was told of a machine that does not run here: %s", exc)
