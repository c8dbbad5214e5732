"""Keeps this host registered with a shared group's array, for as long as the cluster allows it.

SCSI has no registration on condition. So the host announces each one in the cluster state first,
and nobody trusts a lock-out until the host has said that the registration has ended. A host that has
a key announces further paths on the array instead, if it can; see :mod:`.new_paths`.
"""

from __future__ import annotations

import contextlib
import logging
import math
import random
from typing import Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.errors import NovaCronError
from novacron.orchestration.storage.lvm import fence_core as core
from novacron.orchestration.storage.lvm.fence_core import Standing
from novacron.orchestration.storage.lvm.fence_state import Array, GroupRecords, Seen, Surroundings
from novacron.orchestration.storage.lvm.new_paths import NewPaths
from novacron.pacing import stalls
from novacron.vm.errors import VmError
from novacron.vm.storage.lvm.service.reservation_messages import (
    HOST_SHIFT,
    ArrayView,
)
from novacron.vm.storage.pool import PoolUnavailableError

log = logging.getLogger("novacron.failover")

VERIFY_SECONDS: Final = 30.0
"""Between checks of each path's key while a guest's requests fail, and nothing seems to change."""
RETRY_SECONDS: Final = 0.5
REFUSED_SECONDS: Final = 15.0
"""After a failed registration. A host that dies during one cannot be locked out."""
WRITABLE_SECONDS: Final = 20.0
LEFT_SECONDS: Final = 15.0
"""If a pool's removal has failed, the host registers again that long after it has left."""


class Registration:
    def __init__(self, node: str, records: GroupRecords, array: Array, host: Surroundings) -> None:
        self.node, self.tag = node, core.tag_of(node)
        self.records, self.array, self.host = records, array, host
        self.view = ArrayView(())
        self.standing: Seen[Standing] | None = None
        self.has_turn = False
        """Whether this node has, or is about to have, a turn in which it changes the metadata."""
        self.arriving: set[str] = set()
        """The ids of the VMs that this node is about to register."""
        self.obstacle = "this node has not yet asked the array and the cluster state"
        """Why the host was not registered in the last pass."""
        self.refusal = ""
        """Why the array has refused the last registration."""
        self.registrations = 0
        self.lock = trio.Lock()
        self._verified_at = self._refused_at = self._left_at = -math.inf
        self._new_paths = NewPaths(self.tag, records, array)
        self._last_response = self.view
        """The last view with a working path. A host that loses its paths learns nothing by that."""
        self._reserve_refusal = ""
        self._state_wait = trio.CancelScope()

    @property
    def why_unprotected(self) -> str:
        """Why the array, as it last responded, would not lock a host out despite its proof."""
        refusal = self.refusal or self._reserve_refusal
        return core.why_unprotected(self._last_response, self.host.proved_wwid, refusal)

    @property
    def multipath(self) -> str:
        return self._last_response.multipath

    @property
    def no_lock_out(self) -> str:
        """Why a lock-out cannot be trusted now, if so."""
        return self.host.no_lock_out or self.why_unprotected

    def is_confirmed_off(self, standing: Standing | None) -> bool:
        """Return whether an operator's word has taken another host's *standing* from it.

        Release 290191266 does not record that, but without the proof nothing else marks a standing.
        With it, a mark may be all that a lock-out has achieved before the reservations were lost.
        """
        if standing is None or standing.phase == "in":
            return False
        return standing.is_off or bool(self.host.no_lock_out)

    @property
    def is_locked_out(self) -> bool:
        standing = self.standing.value if self.standing else None
        return standing is not None and standing.phase != "in"

    @property
    def why_not_writable(self) -> str:
        """Why this host could not write at the last look, if so.

        A host that still has its key needs no quorum: any takeover removes that key first.
        """
        view = self.view
        is_open = bool(view.no_reservations or (self.refusal and not view.reservation_type))
        if self.is_locked_out:
            return f"this host was locked out of the array; {self.obstacle or 'it is registering'}"
        if view.working_paths and (is_open or core.held_key(view)):
            return ""
        return f"this host is not registered with the array: {self.obstacle or 'its key is gone'}"

    async def require_writable(self) -> None:
        """Register now if necessary. Raises PoolUnavailableError."""
        with stalls.move_on_after(WRITABLE_SECONDS):
            while self.why_not_writable:
                try:
                    await self.reconcile()
                except VmError:
                    break
                except StateError:
                    pass  # It is in the obstacle, and an election may end it.
                if self.why_not_writable:
                    await trio.sleep(RETRY_SECONDS)
        if why := self.why_not_writable:
            raise self.not_writable_error(why)

    async def current_standing(self) -> Seen[Standing]:
        """Return a standing that lets this host write, as a condition. Raises NovaCronError."""
        await self.require_writable()
        if (seen := self.standing) is not None and seen.value and seen.value.phase == "in":
            return seen
        # The host has its key, but the cluster state has not said so in this run, or has lost it.
        with stalls.move_on_after(WRITABLE_SECONDS):
            while True:
                await self.reconcile()
                if (seen := self.standing) and seen.value and not self.why_not_writable:
                    return seen
                await trio.sleep(RETRY_SECONDS)
        raise self.not_writable_error(self.obstacle or "the cluster state does not respond")

    def not_writable_error(self, why: str) -> PoolUnavailableError:
        return PoolUnavailableError(
            f"cannot write to pool {self.host.pool_name}",
            why=why,
            remedy="the host registers by itself once that has ended; see `novacron doctor`",
        )

    async def read_standing(self) -> Seen[Standing]:
        self.standing = await self.records.standing(self.tag)
        return self.standing

    async def look(self, *, verify: bool) -> ArrayView:
        """Ask the array. The paths' keys are tried again if anything has changed.

        Arrays save each such try, so like multipathd this makes none while all stays the same.
        """
        before, now = self.view, trio.current_time()
        view = before if verify else await self.array.survey()
        if verify or self._outline(view) != self._outline(before):
            self.view, self._verified_at = await self.array.survey(self.tag), now
        else:
            self.view = view._replace(paths=before.paths)
        if self.view.working_paths:
            self._last_response = self.view
        return self.view

    @property
    def is_verification_due(self) -> bool:
        return trio.current_time() - self._verified_at >= VERIFY_SECONDS

    def note_changed_paths(self) -> None:
        """Have a pass look again at once, if it is waiting for the cluster state."""
        self._state_wait.cancel()

    async def observe(self) -> ArrayView:
        """Return the array as it is now; during a pass or a proof, as that has last seen it."""
        if not self.lock.locked():
            async with self.lock:
                await self.look(verify=False)
        return self.view

    def _outline(self, view: ArrayView) -> object:
        own = sorted(key for key in view.keys if key >> HOST_SHIFT == self.tag)
        return own, [path._replace(key=0) for path in view.paths]

    async def reconcile(self, *, verify: bool = False) -> None:
        """Take the next step towards being registered on each path. Raises NovaCronError."""
        async with self.lock:
            try:
                self.obstacle = await self._reconcile(verify)
            except NovaCronError as exc:
                self.obstacle = f"{exc.what}: {exc.why}" if exc.why else exc.what
                raise

    async def _reconcile(self, verify: bool) -> str:
        if trio.current_time() - self._left_at < LEFT_SECONDS:
            return "the pool is being removed"
        seen = None
        while seen is None:
            self._state_wait = trio.CancelScope()
            try:
                await self.look(verify=verify)
                await self._add_paths_without_state()
            except VmError:
                # The host must still be able to say that it is idle.
                self.view = ArrayView(())
                await self._confirm_if_due(await self.read_standing())
                raise
            with self._state_wait:
                await self._new_paths.learn_of_hosts(self.view)
                seen = await self.read_standing()
        if not (view := self.view).working_paths:
            await self._confirm_if_due(seen)
            return "no path to the array works"
        registers = self._is_registration_due() and not view.no_reservations
        match core.next_step(seen.value, view, seen.epoch, registers=registers):
            case "confirm":
                await self._confirm_if_due(seen)
            case "add paths":
                assert seen.value is not None
                await self._register(seen, seen.value, core.held_key(view))
            case "join":
                if why := await self._why_not_join(seen.value):
                    return why
                await self._join(seen, registers=registers)
        await self._serve_array()
        return self.refusal

    def _is_registration_due(self) -> bool:
        return trio.current_time() - self._refused_at >= REFUSED_SECONDS

    def _note_refusal(self, error: VmError) -> None:
        self.refusal, self._refused_at = f"{error.what}: {error.why}", trio.current_time()

    async def _add_paths_without_state(self) -> None:
        new = self._new_paths
        if new.has_notice(self.view):
            with contextlib.suppress(VmError):  # The next pass tries again.
                await new.end_notice(self.view, core.held_key(self.view) or self.new_key())
            await self.look(verify=True)
        if new.may_add(self.view) and self._is_registration_due() and not self.is_locked_out:
            try:
                if await new.add(self.view):
                    self.refusal = ""
                    self.registrations += 1
            except VmError as exc:
                self._note_refusal(exc)
            await self.look(verify=True)

    async def _is_idle(self) -> bool:
        return not self.has_turn and not any(await self.array.unfinished())

    async def _why_not_join(self, standing: Standing | None) -> str:
        if not await self._is_idle():
            return "it waits for the end of its own commands to the array"
        taken = standing.taken if standing else ()
        if self.arriving.intersection(taken):
            return "it waits for the end of a takeover that another node has overtaken"
        return await self.host.why_not_ended(taken)

    async def _join(self, seen: Seen[Standing], *, registers: bool) -> None:
        standing = Standing(node=self.node, epoch=seen.epoch, heeds_notices=True)
        if not registers:
            self.standing = await self.records.replace(seen, standing) or seen
            return
        # A preemption of the former key may still be on its way.
        was_locked_out = seen.value is not None and seen.value.phase != "in"
        known = [key for key in self.view.keys_of(self.tag) if core.is_lasting(key)]
        key = self.new_key() if was_locked_out or not known else known[0]
        if await self._register(seen, standing, key) and was_locked_out:
            log.warning("this host may write to pool %s again", self.host.pool_name)

    def new_key(self, *, is_probe: bool = False) -> int:
        while True:
            key = core.make_key(self.tag, random.choice(core.SERIALS), is_probe=is_probe)
            if key not in self.view.keys:
                return key

    async def announce(self, seen: Seen[Standing], standing: Standing) -> bool:
        """Return whether this host may register until :meth:`confirm`. The caller has the lock."""
        announced = standing.model_copy(update={"is_registering": True})
        if (written := await self.records.replace(seen, announced)) is not None:
            self.standing = written
        return written is not None

    async def _register(self, seen: Seen[Standing], standing: Standing, key: int) -> bool:
        if not await self.announce(seen, standing):
            return False
        try:
            await self.array.register(key, self._replaceable_keys())
            self.refusal = ""
        except VmError as exc:
            self._note_refusal(exc)
        self.registrations += 1
        await self.confirm()
        await self.look(verify=True)
        return not self.refusal

    def _replaceable_keys(self) -> list[int]:
        """Return this node's keys, and those of nodes that this host may have been before."""
        others = {core.tag_of(node) for node in self.host.other_nodes()}
        tags = [self.tag, *sorted(core.registered_tags(self.view) - others - {self.tag})]
        return [key for tag in tags for key in self.view.keys_of(tag)]

    async def confirm(self) -> None:
        """End an announcement, unless the registration hangs. The caller has the lock."""
        await self._confirm_if_due(await self.read_standing())

    async def _confirm_if_due(self, seen: Seen[Standing]) -> None:
        standing = seen.value
        if standing is None:
            return
        if standing.heeds_notices and not standing.is_registering and standing.epoch == seen.epoch:
            return
        has_turn, unfinished = self.has_turn, await self.array.unfinished()
        update: dict[str, object] = {"is_registering": unfinished.registering}
        update["heeds_notices"] = True
        if standing.phase == "in" and not (has_turn or unfinished.changing):
            update["epoch"] = seen.epoch
        if (confirmed := standing.model_copy(update=update)) != standing:
            self.standing = await self.records.replace(seen, confirmed) or seen

    async def _serve_array(self) -> None:
        """Keep the device reserved, and free of test keys.

        The keys of this host's former sessions stay. The kernel's target has one flag for all
        sessions of an initiator, so removing one would make it refuse the others' writes.
        """
        view, key = self.view, core.held_key(self.view)
        if not key or self.is_locked_out:
            return
        victims = {one for one in view.keys if core.is_probe(one)}
        if victims or not view.reservation_type:
            try:
                await self.array.preempt(key, sorted(victims))
            except VmError as exc:
                self._reserve_refusal = f"{exc.what}: {exc.why}"
                raise
            await self.look(verify=True)
        self._reserve_refusal = ""

    async def leave(self) -> None:
        """Unregister from a group that is no pool any more. Raises NovaCronError."""
        async with self.lock:
            self._left_at = trio.current_time()
            if keys := (await self.look(verify=True)).keys_of(self.tag):
                await self.array.register(0, keys)
                await self.look(verify=True)
            seen = await self.read_standing()
            if seen.value is not None and seen.value.phase == "in" and await self._is_idle():
                await self.records.replace(seen, None)
