"""Gives each LVM pool its turns and its fencing, and resumes its guests once it works again."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Collection, Sequence
from typing import Final

import trio

from novacron.cluster.state.errors import StateError, StateUnavailableError
from novacron.cluster.state.store import StateStore
from novacron.errors import NovaCronError
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.frame.controller import UNLIMITED, Controller, report_error
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.storage.lvm import path_watch, proof
from novacron.orchestration.storage.lvm.facts import SanFacts, facts_of
from novacron.orchestration.storage.lvm.fence_state import GroupRecords
from novacron.orchestration.storage.lvm.records import LVM_POOLS, LvmPool
from novacron.orchestration.storage.lvm.registration import Registration
from novacron.orchestration.storage.lvm.shared_group import SharedGroup
from novacron.orchestration.storage.lvm.surroundings import PoolSurroundings
from novacron.orchestration.vms.stalled_guests import PoolGuests
from novacron.pacing import stalls
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError
from novacron.vm.spec import Vm
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.lvm.saved_pools import SavedLvmPools
from novacron.vm.storage.lvm.service.reservation_messages import ArrayClient, ArrayView
from novacron.vm.storage.volumes import owned_pools
from novacron.vm.storage.writers import FormerHosts, Writers

log = logging.getLogger("novacron.failover")

POLL_SECONDS: Final = 5.0
BUSY_POLL_SECONDS: Final = 1.0
"""While this host cannot write, a guest is paused, or other hosts may be waiting for it."""
STATE_SECONDS: Final = 15.0
RELEASE_SECONDS: Final = 20.0


class _HostWriters(Writers):
    def __init__(self, shared: SharedGroup, vm_id: VmId) -> None:
        self._own, self._former, self._vm_id = shared.own, shared.former_writers, vm_id

    async def fence_other_nodes(self, vm: Vm) -> None:
        """Its takeover has locked them out, so a start only needs this host's registration."""
        await self._own.require_writable()

    async def note_foreign_clients(self) -> None:
        await self._own.require_writable()

    def check_takeover(self, *, is_off: bool) -> None:
        self._former.check(is_off=is_off)

    async def note_takeover(self, former: FormerHosts) -> None:
        await self._former.note(self._vm_id, former)

    def as_only_writer(
        self, vm: Vm, former: FormerHosts, confirm: Callable[[], None]
    ) -> contextlib.AbstractAsyncContextManager[None]:
        return self._former.as_only_writer(vm.id, vm.current_generation(), former, confirm)


class _Pool:
    def __init__(self, group: Group, guests: PoolGuests) -> None:
        self.group, self.guests = group, guests
        self.array = ArrayClient(group.client, group.uuid)
        self.shared: SharedGroup | None = None
        self.paths = path_watch.PathWatch()
        self.most_paths = 0
        self.registrations = 0


class SanFencing:
    def __init__(
        self, host: Host, context: NodeContext, saved: SavedLvmPools, fence: FenceServices
    ) -> None:
        self._host, self._context, self._saved, self._fence = host, context, saved, fence
        self._pools: dict[str, _Pool] = {}
        self.controller = Controller(
            "keep this host registered with the arrays of LVM pools",
            self._reconcile,
            keys=lambda: saved.groups,
            workers=UNLIMITED,
        )
        self.path_watch = Controller(
            "watch for new paths to the arrays of LVM pools",
            self._watch_paths,
            keys=lambda: saved.groups,
        )
        for name, group in saved.groups.items():
            self._add(name, group)
        saved.on_added.append(self._add)
        host.inventory.observers.append(self._note_departure)

    def _add(self, name: str, group: Group) -> None:
        pool = self._pools[name] = _Pool(group, self._fence.stalled_guests.of_pool(name))
        if group.shared:
            around = PoolSurroundings(self._host, self._context, self._fence, group, name)
            records = GroupRecords(self._store, group.uuid)
            shared = pool.shared = SharedGroup(group.node, records, pool.array, around)

            async def why_locked_out() -> str:
                return shared.own.why_not_writable

            group.turn = shared.turns.turn
            group.writers = lambda vm_id: _HostWriters(shared, VmId(vm_id))
            group.has_left = lambda node: (
                node in shared.left
                and (node in self._removed_nodes() or node in self._former_nodes(name))
            )
            group.why_locked_out = why_locked_out
            group.why_unprotected = lambda: shared.own.why_unprotected
            self.path_watch.enqueue(name)
        self.controller.enqueue(name)

    async def _store(self) -> StateStore:
        with trio.move_on_after(STATE_SECONDS):
            await self._context.cluster.start()
            service = self._context.cluster.service
            assert service is not None
            if self._context.peers.all_nodes():
                # A file of this node's own would grant turns that the other nodes never see.
                await service.in_cluster.wait()
            return service.store
        raise StateUnavailableError(
            "cannot reach the cluster state",
            why="this node has not found its voters yet",
            remedy="check the voters with `novacron cluster status`",
        )

    def _note_departure(self, before: Vm | None, after: Vm | None) -> None:
        if before is None or after is not None:
            return
        for name, pool in self._pools.items():
            if pool.shared is not None and name in owned_pools(before):
                pool.shared.former_writers.departed.add(before.id)
                self.controller.enqueue(name)

    def _removed_nodes(self) -> Collection[str]:
        service = self._context.cluster.service
        return service.network.members.removed_by_operator if service else ()

    def _former_nodes(self, name: str) -> Collection[str]:
        """Those of the pool's former cluster, unless they have joined this one."""
        settings = self._saved.settings.get(name)
        if settings is None or not settings.former_nodes:
            return ()
        return {*settings.former_nodes} - {node.id for node in self._context.peers.all_nodes()}

    async def _reconcile(self, name: str) -> float | None:
        pool = self._pools.get(name)
        if pool is None or self._saved.groups.get(name) is not pool.group:
            self._pools.pop(name, None)
            return None
        is_stalled, shared = bool(pool.guests.find()), pool.shared
        try:
            if shared is not None:
                verify = is_stalled and shared.own.is_verification_due
                await shared.reconcile(
                    self._removed_nodes(), self._former_nodes(name), verify=verify
                )
                self._tie_proof_to_lun(name)
            elif is_stalled and (await pool.array.survey()).working_paths:
                await pool.guests.resume()
        except (VmError, StateError) as exc:
            # No back-off: guests wait for the end of the cause.
            report_error(exc, name)
        if shared is None:
            return BUSY_POLL_SECONDS
        if shared.own.registrations != pool.registrations:
            pool.registrations = shared.own.registrations
            pool.guests.forget_attempts()
        if not shared.own.why_not_writable:
            await pool.guests.resume()
        is_awaited = shared.turns.needs_release or shared.former_writers.departed
        is_busy = is_stalled or is_awaited or shared.own.why_not_writable
        return BUSY_POLL_SECONDS if is_busy else POLL_SECONDS

    async def _watch_paths(self, name: str) -> float | None:
        if (pool := self._pools.get(name)) is None or pool.shared is None:
            return None
        if not (multipath := pool.shared.own.multipath):
            return POLL_SECONDS
        if pool.paths.has_changed(multipath):
            pool.shared.own.note_changed_paths()
            self.controller.enqueue(name)
        return path_watch.POLL_SECONDS

    def wwid_of(self, name: str) -> str:
        """Return the LUN to which all paths of a shared pool led at the last look, if any."""
        wwids = self._shared(name).own.view.wwids
        return wwids.pop() if len(wwids) == 1 else ""

    def _tie_proof_to_lun(self, name: str) -> None:
        """Release 290191266 did not record which LUN it proved, so take the first that is seen."""
        own = self._saved.settings.get(name)
        if own is None or own.no_failover or own.proved_wwid or not (wwid := self.wwid_of(name)):
            return
        tied = own.model_copy(update={"proved_wwid": wwid})

        def tie(old: LvmPool | None) -> LvmPool | None:
            return old.model_copy(update={"settings": tied}) if old and old.settings == own else old

        self._context.cluster.publish(LVM_POOLS, name, tie)

    def _get(self, name: str) -> _Pool:
        if name not in self._saved.groups:
            raise VmNotFoundError(
                f"this node has no LVM pool {name}", remedy="see `novacron pool`", missing="pool"
            )
        return self._pools[name]

    def _shared(self, name: str) -> SharedGroup:
        if (shared := self._get(name).shared) is None:
            raise VmConflictError(f"pool {name} is not shared", why="only this node uses it")
        return shared

    def own(self, name: str) -> Registration:
        """Return this host's registration with a shared pool. Raises VmError."""
        return self._shared(name).own

    async def prove(self, name: str, nodes: Sequence[Node] = ()) -> str:
        """Return why the pool must refuse fail-over, if so. NovaCronError: it could not try."""
        shared = self._shared(name)
        try:
            return await proof.prove(shared.own, shared.turns)
        finally:
            self.controller.enqueue(name)

    async def release(self, name: str) -> None:
        """Unregister from a pool that is being removed, as far as that is possible now."""
        if (pool := self._pools.get(name)) is not None and pool.shared is not None:
            with stalls.move_on_after(RELEASE_SECONDS), contextlib.suppress(NovaCronError):
                await pool.shared.own.leave()

    async def facts(self, name: str) -> SanFacts:
        """Ask the array about this host's paths. Raises VmError."""
        pool = self._get(name)
        view: ArrayView = await (pool.shared.own.observe() if pool.shared else pool.array.survey())
        pool.most_paths = max(pool.most_paths, len(view.paths))
        return facts_of(name, view, pool.most_paths, pool.shared)

    async def lock_out(self, name: str, nodes: Collection[str]) -> bool:
        """Lock hosts out of a shared pool; False if its array cannot. Raises NovaCronError."""
        shared = self._shared(name)
        if shared.own.no_lock_out:
            return False
        for node in nodes:
            await shared.lock_outs.lock_out(node)
        return True

    async def confirm_off(self, name: str, node: str) -> None:
        """Take an operator's word that a node's host is off. Raises NovaCronError."""
        shared = self._shared(name)
        if node == self._context.own.id or node in self._context.peers.round_trips():
            raise VmConflictError(
                f"cannot unlock pool {name}",
                why=f"{shared.own.host.name_of(node)} is up",
                remedy="it passes its turn on by itself; if it does not, switch its host off first",
            )
        await shared.turns.confirm_off(node)
        log.warning("an operator has confirmed that %s is off", shared.own.host.name_of(node))
        self.controller.enqueue(name)
