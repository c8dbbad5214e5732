"""Lets one host at a time change a shared group's metadata.

A turn passes on when its holder confirms that its service is idle, or has been locked out. Time only
decides when to try a lock-out, and when to pass over a waiting node, which has written nothing.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import AsyncIterator
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.storage.lvm import fence_core as core
from novacron.orchestration.storage.lvm.fence_core import Turn
from novacron.orchestration.storage.lvm.fence_state import Seen, unlock_hint
from novacron.orchestration.storage.lvm.lock_outs import LockOuts
from novacron.orchestration.storage.lvm.registration import Registration
from novacron.pacing import stalls
from novacron.vm.storage.pool import PoolUnavailableError

POLL_SECONDS: Final = 0.03
"""For each place in the queue, and for each second that the queue has not moved."""
MAX_POLL_SECONDS: Final = 1.0
ABSENT_SECONDS: Final = 3.0
"""How long the first waiting node has to take a free turn."""
STUCK_SECONDS: Final = 150.0
"""After that long a holder is locked out, even if its node lives: it may have lost the array."""
STANDSTILL_SECONDS: Final = STUCK_SECONDS + 30.0
WAIT_SECONDS: Final = 900.0
RELEASE_SECONDS: Final = 5.0


class Turns:
    def __init__(self, own: Registration, lock_outs: LockOuts) -> None:
        self._own, self._records, self._host = own, own.records, own.host
        self._lock_outs = lock_outs
        self._lock = trio.Lock()
        self._state: object = None
        self._state_since = 0.0
        self.needs_release = True
        """Whether the cluster state may name this node although it has no use for a turn."""
        self.blocked_by = ""
        """The id of a lost node that held the turn at the last look."""

    @contextlib.asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Hold the turn during the block. Raises PoolUnavailableError."""
        async with self._lock:
            held = None
            try:
                self.needs_release = True
                held = await self._acquire_in_time()
                yield
            finally:
                self._own.has_turn = False
                # Whatever this cannot do, :meth:`tidy` does.
                with (
                    trio.move_on_after(RELEASE_SECONDS, shield=True),
                    contextlib.suppress(NovaCronError),
                ):
                    await self._release(held)

    def _error(self, why: str, remedy: str) -> PoolUnavailableError:
        what = f"cannot change pool {self._host.pool_name}"
        return PoolUnavailableError(what, why=why, remedy=remedy)

    async def _acquire_in_time(self) -> Seen[Turn]:
        try:
            with stalls.move_on_after(WAIT_SECONDS):
                return await self._acquire()
        except PoolUnavailableError:
            raise
        except NovaCronError as exc:
            raise self._error(": ".join(filter(None, (exc.what, exc.why))), exc.remedy) from exc
        raise self._error(f"its turn has not come within {WAIT_SECONDS:g} s", "try again")

    def _seconds_in(self, *state: object) -> float:
        """Return for how long this node has seen nothing but this *state* of the turn."""
        if state != self._state:
            self._state, self._state_since = state, trio.current_time()
        return trio.current_time() - self._state_since

    async def _acquire(self) -> Seen[Turn]:
        node, began = self._own.node, trio.current_time()
        while True:
            own, seen = await self._own.current_standing(), await self._records.turn()
            turn = seen.value or Turn()
            first = turn.holder or turn.waiting[:1]
            seconds = self._seconds_in(seen.epoch, turn.epoch, turn.number, first)
            if turn.epoch != seen.epoch:
                awaited = await self._enter_epoch(seen, seconds)
            elif turn.is_due(node):
                self._own.has_turn = True
                if held := await self._records.replace(seen, turn.taken_by(node), own.unchanged):
                    return held
                self._own.has_turn = False
                await self._own.read_standing()
                continue
            elif turn.holder == node:
                if await self._release(seen):
                    continue
                awaited = node
            elif node not in turn.waiting:
                awaited = turn.holder
                await self._records.replace(seen, turn.joined_by(node))
            else:
                awaited = await self._pass_over_if_due(seen, turn, seconds)
            if min(seconds, trio.current_time() - began) > STANDSTILL_SECONDS:
                who = self._host.name_of(awaited) if awaited else "another host"
                raise self._error(
                    f"{who} has not ended its change of the pool",
                    unlock_hint(self._host, awaited)
                    if awaited not in ("", node)
                    else "check the paths to the array with `multipath -ll`",
                )
            place = turn.waiting.index(node) if node in turn.waiting else 0
            delay = min(POLL_SECONDS * (1 + place + seconds), MAX_POLL_SECONDS)
            await trio.sleep(delay * random.uniform(0.5, 1))

    async def _pass_over_if_due(self, seen: Seen[Turn], turn: Turn, seconds: float) -> str:
        """Return the node for which the queue waits."""
        if not turn.holder:
            if seconds > ABSENT_SECONDS:
                await self._records.replace(seen, turn.without(turn.waiting[0]))
        elif await self._lock_out_if_due(turn.holder, 0, seconds):
            # The holder may have come back and taken a new turn.
            now = await self._records.turn()
            if now.epoch == seen.epoch and now.value and now.value.number == turn.number:
                await self._records.replace(now, now.value.without(turn.holder))
        return turn.holder

    async def _lock_out_if_due(self, node: str, tag: int, seconds: float) -> bool:
        is_lost = bool(node) and self._host.is_lost(node)
        if (why := self._own.no_lock_out) and is_lost:
            raise self._error(
                f"{self._host.name_of(node)} may have been changing the pool when it was lost, "
                f"and cannot be locked out: {why}",
                unlock_hint(self._host, node),
            )
        if why or not (is_lost or seconds > STUCK_SECONDS):
            return False
        await self._lock_outs.lock_out(node, tag=tag)
        return True

    async def _enter_epoch(self, seen: Seen[Turn], seconds: float) -> str:
        """A new cluster state may have forgotten a holder. Return a node that has yet to deny it."""
        await self._own.reconcile()
        standings = await self._records.standings()
        tags = core.unconfirmed_hosts(standings, self._own.view, seen.epoch)
        if not tags and self._own.view.working_paths:
            turn = (seen.value or Turn()).model_copy(update={"epoch": seen.epoch})
            await self._records.replace(seen, turn)
        known = {core.tag_of(node): node for node in self._host.other_nodes()}
        known |= {tag: one.node for tag, one in standings.items() if one.node}
        for tag in sorted(tags - {self._own.tag}):
            await self._lock_out_if_due(known.get(tag, ""), tag, seconds)
        return next((known[tag] for tag in sorted(tags) if tag in known), "")

    async def _release(self, seen: Seen[Turn] | None) -> bool:
        """Leave the turn and the queue, unless a command still runs. The caller has the lock."""
        node = self._own.node
        while True:
            seen = seen or await self._records.turn()
            turn = seen.value or Turn()
            if turn.holder == node:
                unfinished = await self._own.array.unfinished()
                if unfinished.changing or unfinished.registering:
                    return False
            if turn.without(node) == turn or await self._records.replace(seen, turn.without(node)):
                self.needs_release = False
                return True
            seen = None

    async def tidy(self) -> None:
        """Give up a turn that a failure, a late commit or an earlier run has left to this node."""
        if self._lock.locked():
            return
        async with self._lock:
            seen = await self._records.turn()
            holder = seen.value.holder if seen.value else ""
            self.blocked_by = holder if holder and self._host.is_lost(holder) else ""
            await self._release(seen)

    async def confirm_off(self, node: str) -> None:
        """Take the turn from a host that an operator has switched off. Raises NovaCronError."""
        seen = await self._records.turn()
        # First, so that the host takes no new turn if it is on after all.
        await self._lock_outs.confirm_off(node)
        number = seen.value.number if seen.value else 0
        while (turn := seen.value) and turn.holder == node and turn.number == number:
            if await self._records.replace(seen, turn.without(node)):
                self.blocked_by = ""
                return
            seen = await self._records.turn()
