"""Locks the former hosts of a VM out before it is registered here.

A VM enters this node's inventory only afterwards, so no later start or task has to ask.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Collection
from typing import Final

import trio

from novacron.cluster.state.store import Expect
from novacron.orchestration.storage.lvm import fence_core as core
from novacron.orchestration.storage.lvm.fence_core import VmWriters
from novacron.orchestration.storage.lvm.fence_state import Seen
from novacron.orchestration.storage.lvm.lock_outs import LockOuts, TakenVm
from novacron.orchestration.storage.lvm.registration import Registration
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.storage.writers import FormerHosts, stay_of

WITHDRAWAL_SECONDS: Final = 3.0
"""How long a living host has to say that its copy has ended, which spares its other VMs a pause."""
POLL_SECONDS: Final = 0.2
ATTEMPTS: Final = 8


class FormerWriters:
    def __init__(self, own: Registration, lock_outs: LockOuts) -> None:
        self._own, self._records, self._host = own, own.records, own.host
        self._lock_outs = lock_outs
        self._lock = trio.Lock()
        self._is_listed = False
        self.departed: set[VmId] = set()
        """The ids of the VMs that have left, and whose record may still name this host."""

    def check(self, *, is_off: bool) -> None:
        """Raise VmError unless this host could lock another one out now."""
        if (why := self._own.no_lock_out) and not is_off:
            raise VmUnavailableError(
                f"pool {self._host.pool_name} refuses fail-over",
                why=why,
                remedy="switch the VM's host off, and run `novacron vm recover --node-is-off`",
            )
        if why := self._own.why_not_writable:
            raise self._own.not_writable_error(why)

    async def note(self, id: VmId, former: FormerHosts) -> Seen[VmWriters]:
        """Record who may write, so that the next node knows if this one fails. NovaCronError."""
        lost = [node for node in (former.node, former.owner) if node and self._host.is_lost(node)]
        node = "" if former.has_flushed else former.node
        for _ in range(ATTEMPTS):
            seen = await self._records.writers(id)
            writers = seen.value or VmWriters()
            if former.has_flushed and former.stay not in writers.accounted:
                writers = writers.without([former.node])
            writers = writers.noting(former.stay, node, [*former.others, *lost])
            if writers == seen.value:
                return seen
            if noted := await self._records.replace(seen, writers):
                return noted
        raise _overtaken_error()

    @contextlib.asynccontextmanager
    async def as_only_writer(
        self, id: VmId, generation: int, former: FormerHosts, confirm: Callable[[], None]
    ) -> AsyncIterator[None]:
        """Enclose the registration of a VM with its new *generation*. Raises NovaCronError."""
        self.check(is_off=former.is_off)
        ended = await self._lock_out(id, former, confirm)
        try:
            async with self._lock:
                self._own.arriving.add(id)
            await self._become_writer(id, stay_of(self._own.node, generation), ended, confirm)
            yield
        finally:
            self._own.arriving.discard(id)
            if not self._host.has_vm(id):
                self.departed.add(id)

    async def _lock_out(
        self, id: VmId, former: FormerHosts, confirm: Callable[[], None]
    ) -> set[str]:
        """Return the nodes that were locked out, or whose hosts are off."""

        async def is_still_ours() -> Expect:
            unchanged = (await self._records.writers(id)).unchanged
            confirm()
            return unchanged

        seen, ended = await self.note(id, former), set[str]()
        for node in sorted({*(seen.value.hosts if seen.value else ())} - {self._own.node}):
            if await self._has_withdrawn(id, node):
                continue
            is_off = former.is_off and node in (former.node, *former.others)
            if not (self._own.no_lock_out and (is_off or await self._was_unlocked(node))):
                await self._lock_outs.lock_out(node, TakenVm(id, is_still_ours), is_off=is_off)
            ended.add(node)
        return ended

    async def _was_unlocked(self, node: str) -> bool:
        standing = (await self._records.standing(core.tag_of(node))).value
        return self._own.is_confirmed_off(standing)

    async def _has_withdrawn(self, id: VmId, node: str) -> bool:
        if self._host.is_lost(node):
            return False
        standing = (await self._records.standing(core.tag_of(node))).value
        deadline = trio.current_time() + WITHDRAWAL_SECONDS
        while standing and standing.phase == "in" and trio.current_time() < deadline:
            await trio.sleep(POLL_SECONDS)
            writers = (await self._records.writers(id)).value
            if writers is not None and node not in writers.hosts:
                return True
        return False

    async def _become_writer(
        self, id: VmId, stay: str, ended: Collection[str], confirm: Callable[[], None]
    ) -> None:
        own = self._own.node
        for _ in range(ATTEMPTS):
            seen, standing = await self._records.writers(id), await self._own.current_standing()
            # After the read: a node that takes the VM later finds this one, or fails this commit.
            confirm()
            if seen.value is None or {*seen.value.hosts} - {*ended, own}:
                break
            writers = seen.value.without(ended).noting(stay, own, [own])
            if await self._records.replace(seen, writers, standing.unchanged):
                return
            await self._own.read_standing()
        raise _overtaken_error()

    async def withdraw(self) -> None:
        """Say of each VM that has left that this host no longer writes it. NovaCronError."""
        own = self._own.node
        if not self._is_listed:
            listed = await self._records.all_writers()
            self.departed.update(id for id, writers in listed.items() if own in writers.hosts)
            self._is_listed = True
        for id in sorted(self.departed):
            # Before, since the VM may come and leave again meanwhile.
            self.departed.discard(id)
            is_done = False
            try:
                async with self._lock:
                    is_done = await self._try_withdraw(id)
            finally:
                self.departed.update(() if is_done else [id])

    async def _try_withdraw(self, id: VmId) -> bool:
        seen = await self._records.writers(id)
        if seen.value is None or id in self._own.arriving or self._host.has_vm(id):
            return True
        if await self._host.has_open_volumes(id):
            return False
        writers = seen.value.without([self._own.node])
        is_deleted = not writers.hosts and not await self._host.has_volumes(id)
        if writers == seen.value and not is_deleted:
            return True
        return await self._records.replace(seen, None if is_deleted else writers) is not None


def _overtaken_error() -> VmConflictError:
    return VmConflictError(
        "cannot take the VM over",
        why="another node is taking it over",
        remedy="find the VM with `novacron vm list`",
    )
