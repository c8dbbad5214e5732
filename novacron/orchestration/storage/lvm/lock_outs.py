"""Locks another host out of a shared group, and verifies that on the array."""

from __future__ import annotations

import logging
import random
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from novacron.cluster.state.store import Expect
from novacron.orchestration.storage.lvm import fence_core as core
from novacron.orchestration.storage.lvm.fence_core import Standing
from novacron.orchestration.storage.lvm.fence_state import Seen, unlock_hint
from novacron.orchestration.storage.lvm.registration import Registration
from novacron.pacing import stalls
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError

log = logging.getLogger("novacron.failover")

LOCK_OUT_SECONDS: Final = 60.0
REGISTERING_SECONDS: Final = 3.0
"""How long a lock-out waits for a host to end its registration."""
RETRY_SECONDS: Final = 0.1


class TakenVm(Record):
    id: VmId
    is_still_ours: Callable[[], Awaitable[Expect]]
    """Returns a condition that a later takeover makes false, or raises NovaCronError."""


class LockOuts:
    def __init__(self, own: Registration) -> None:
        self._own, self._records, self._host = own, own.records, own.host

    def _error(self, node: str, why: str, remedy: str) -> VmUnavailableError:
        who = self._host.name_of(node) if node else "a host of an earlier cluster state"
        what = f"cannot lock {who} out of pool {self._host.pool_name}"
        return VmUnavailableError(what, why=why, remedy=remedy)

    def _still_registering_error(self, node: str) -> VmUnavailableError:
        why = "it fell silent while it registered with the array, which may yet succeed"
        return self._error(node, why, unlock_hint(self._host, node))

    async def lock_out(
        self, node: str, taken: TakenVm | None = None, *, tag: int = 0, is_off: bool = False
    ) -> None:
        """Return once no write that a host has begun so far can arrive. Raises NovaCronError.

        That host registers again only when it is idle, and its copy of the *taken* VM has ended. A
        host that is only known by its keys has a *tag* and no *node*. With *is_off*, an operator
        has said that the host is off.
        """
        if why := self._own.no_lock_out:
            raise self._error(node, why, unlock_hint(self._host, node) if node else "")
        tag = tag or core.tag_of(node)
        assert tag != self._own.tag
        with stalls.move_on_after(LOCK_OUT_SECONDS):
            marked = await self._mark(node, tag, taken, is_off)
            await self._preempt(node, tag, marked.epoch, is_off)
            return
        why = f"the array or the cluster state has not responded for {LOCK_OUT_SECONDS:g} s"
        raise self._error(node, why, "check `novacron doctor` and `novacron cluster status`")

    async def _mark(
        self, node: str, tag: int, taken: TakenVm | None, is_off: bool
    ) -> Seen[Standing]:
        """Forbid the host to register, on condition that nobody has forbidden it to this one."""
        patience = trio.current_time() + REGISTERING_SECONDS
        while True:
            only_if = [(await self._own.current_standing()).unchanged]
            only_if += [await taken.is_still_ours()] if taken else []
            seen = await self._records.standing(tag)
            standing = seen.value or Standing(node=node)
            if standing.is_registering and not is_off:
                if trio.current_time() > patience:
                    raise self._still_registering_error(node)
            else:
                locking = standing.locking([taken.id] if taken else [], seen.epoch)
                if marked := await self._records.replace(seen, locking, *only_if):
                    return marked
            await trio.sleep(random.uniform(0, 2 * RETRY_SECONDS))
            await self._own.read_standing()

    async def _preempt(self, node: str, tag: int, epoch: int, is_off: bool) -> None:
        patience = trio.current_time() + REGISTERING_SECONDS
        while True:
            view = await self._own.array.survey()
            # After the keys: a host that has come back meanwhile has another one.
            seen = await self._records.standing(tag)
            if seen.value is None or seen.epoch != epoch:
                raise self._error(node, "the cluster state was replaced meanwhile", "try again")
            if seen.value.phase == "in":
                return  # It has seen the mark, and has confirmed that all has ended.
            why = core.why_unprotected(view, self._host.proved_wwid, "")
            if why or not view.working_paths:
                raise self._error(
                    node, why or "no path to the array works", "run `novacron doctor`"
                )
            if core.notice_of(tag) in view.keys and not (is_off or seen.value.is_off):
                if trio.current_time() > patience:
                    raise self._still_registering_error(node)
                await trio.sleep(RETRY_SECONDS)
                continue
            if (keys := view.keys_of(tag)) or not view.reservation_type:
                await self._own.reconcile(verify=True)
                await self._own.require_writable()
                await self._own.array.preempt(core.held_key(self._own.view), keys)
                continue
            if seen.value.phase != "out":
                out = seen.value.model_copy(update={"phase": "out", "epoch": epoch})
                if await self._records.replace(seen, out):
                    name = self._host.name_of(node) if node else f"{tag:#x}"
                    log.warning("locked %s out of pool %s", name, self._host.pool_name)
            return

    async def confirm_off(self, node: str) -> None:
        """Take an operator's word that nothing of a host runs any more. Raises NovaCronError."""
        while True:
            seen = await self._records.standing(core.tag_of(node))
            standing = seen.value or Standing(node=node)
            # Not "out": its keys may still be on the array.
            update = {"phase": "locking", "is_registering": False, "epoch": seen.epoch}
            off = standing.model_copy(update=update | {"is_off": True})
            if await self._records.replace(seen, off):
                return
            await trio.sleep(RETRY_SECONDS)
