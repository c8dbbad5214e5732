"""Registers the new paths of a host that still has a key, without the cluster state.

multipathd reads the keys and then registers, which lets a host back in that was preempted between
the two. Here the host first exchanges its key on one path for its *notice*, which the array refuses
after a preemption. No lock-out ends while it sees a notice.
"""

from __future__ import annotations

import math
from typing import Final

import trio

from novacron.orchestration.storage.lvm import fence_core as core
from novacron.orchestration.storage.lvm.fence_state import Array, GroupRecords
from novacron.vm.errors import VmError
from novacron.vm.storage.lvm.service.reservation_messages import ArrayView

LEARN_SECONDS: Final = 30.0
"""Between readings of the other hosts' standings, while the same hosts have keys."""


class NewPaths:
    """The caller has the lock of the registration. Methods raise NovaCronError."""

    def __init__(self, tag: int, records: GroupRecords, array: Array) -> None:
        self._tag, self._notice = tag, core.notice_of(tag)
        self._records, self._array = records, array
        self._heeding = {tag}
        """The tags of the hosts that were last known to heed notices."""
        self._registered: set[int] = set()
        self._learned_at = -math.inf

    async def learn_of_hosts(self, view: ArrayView) -> None:
        tags, now = core.registered_tags(view), trio.current_time()
        if not tags <= self._registered or now - self._learned_at >= LEARN_SECONDS:
            standings = await self._records.standings()
            self._heeding = {self._tag} | {tag for tag in standings if standings[tag].heeds_notices}
            self._registered, self._learned_at = tags, now

    def has_notice(self, view: ArrayView) -> bool:
        return self._notice in view.keys

    def may_add(self, view: ArrayView) -> bool:
        """Only a host with a key can lock this one out, so each of those must heed the notice."""
        is_needed = core.held_key(view) and not core.is_fully_registered(view)
        is_heeded = core.registered_tags(view) <= self._heeding
        return bool(is_needed) and is_heeded and not self.has_notice(view)

    async def add(self, view: ArrayView) -> bool:
        """Return False, and leave no path registered anew, if the host has lost its key."""
        array, key = self._array, core.held_key(view)
        anchor = next(path.name for path in view.paths if path.key == key)
        new = [path.name for path in view.working_paths if path.key != key]
        if not await self._give_notice(key, anchor):
            return False
        failure = None
        for path in new:
            try:
                await array.register(key, view.keys_of(self._tag), path)
            except VmError as exc:
                failure = exc
        if await self._is_registering():
            return False  # A later pass ends the notice.
        was_ended = await array.replace_key(self._notice, key, anchor)
        if not was_ended and not self.has_notice(await array.survey()):
            # An operator has said that this host is off, or the array has forgotten its keys.
            for path in new:
                await array.replace_key(key, 0, path)
            return False
        if failure is not None:
            raise failure
        return True

    async def _give_notice(self, key: int, path: str) -> bool:
        try:
            if await self._is_registering():
                return False
            return await self._array.replace_key(key, self._notice, path)
        except VmError:
            return False  # The host can still announce the paths in the cluster state.

    async def end_notice(self, view: ArrayView, key: int) -> None:
        """Remove a notice that an interruption has left, once no registration is on its way."""
        if await self._is_registering():
            return
        if holders := [path.name for path in view.paths if path.key == self._notice]:
            for path in holders:
                await self._array.replace_key(self._notice, key, path)
        elif core.held_key(view):
            await self._array.preempt(
                key, [self._notice]
            )  # Its path is down, or has a new session.

    async def _is_registering(self) -> bool:
        return (await self._array.unfinished()).registering
