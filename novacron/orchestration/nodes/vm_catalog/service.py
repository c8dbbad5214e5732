"""Keeps the records of this node's VMs current in the cluster state and in shared pools.

The node's own database is authoritative for its VMs, so they need no quorum. A record of a later
generation is never overwritten: the VM has since moved to another node.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.store import VM_OWNER_PREFIX
from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.orchestration.host.failover_checks import recovery_blocker
from novacron.orchestration.host.project_index import ProjectIndex
from novacron.orchestration.nodes.vm_catalog.pool_records import VmRecordsInPools
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.orchestration.nodes.vm_catalog.volume_sync import sync_with_volumes
from novacron.pacing import clock
from novacron.pacing.retry import RetryPolicy
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.volumes import owned_pools
from novacron.vm.versions import SPEC_VERSION

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService
    from novacron.tasks.record import Task

log = logging.getLogger("novacron.catalog")

RETRY_SECONDS: Final = 5.0
CONCURRENT_POOL_WRITES: Final = 4
POOL_WRITE_SECONDS: Final = 15.0
"""How long a task waits for the pool's record before it continues anyway."""
CONFIRM_SECONDS: Final = 5.0
"""How long the success of a command waits for a record that ``vm recover`` would read."""
POLL_SECONDS: Final = 0.02


class VmCatalog:
    """Publishes this node's VM records. *holder* returns the id of a VM's replica node."""

    def __init__(
        self,
        host: Host,
        own: Node,
        peers: Peers,
        holder: Callable[[str], str],
        cluster: ClusterRecords,
    ) -> None:
        self._own = own
        self._records = host.records
        self._events = host.events
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._peers = peers
        self._holder = holder
        self.cluster = cluster
        self.pool_records = VmRecordsInPools(own.id, host.records, host.pools)
        self._latest: dict[str, VmRecord] = {}
        """The last record built for each VM, until its departure has been handled."""
        self._in_pool: dict[str, VmRecord] = {}
        self._by_project = ProjectIndex()
        self._pool_locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        self.controller = Controller(
            "publish VM records",
            self._update_vm_record,
            keys=self._all_ids,
            watches=[watch_events(host.events, "vm"), self.cluster.watch(VMS, self._id_if_own_vm)],
        )
        # Apart from the first, which enqueues its keys: a pool must not delay the cluster state.
        self.pool_controller = Controller(
            "update a VM's record in its pool",
            self._update_pool_record,
            keys=tuple,
            workers=CONCURRENT_POOL_WRITES,
            retry=RetryPolicy(delay=RETRY_SECONDS, factor=1),
        )
        host.inventory.subscribe_volumes(self._on_volumes_changed)
        host.inventory.recovery_waits.append(self._wait_recoverable)
        host.tasks.before_success.append(self._wait_for_vms_of)

    def view(self) -> Mapping[VmId, VmRecord]:
        """Return the catalog records of all VMs by id: a live view that may be stale."""
        return self.cluster.view(VMS)

    def records_in(self, projects: Collection[str]) -> dict[VmId, VmRecord]:
        """Return the records of the VMs of *projects*. Only the first call looks at all others."""
        if self.cluster.renew_subscription(VMS, self._index):
            self._by_project = ProjectIndex()
            for id in self.view():
                self._index(id)
        records = self.view()
        return {id: records[id] for id in self._by_project.ids_in(projects)}

    def _index(self, id: VmId) -> None:
        record = self.view().get(id)
        self._by_project.update(id, record.name if record else None)

    async def service(self) -> ClusterStateService:
        """Return the cluster state service. Raises VmUnavailableError on a standalone node."""
        await self.cluster.load(RETRY_SECONDS)
        if (service := self.cluster.service) is None:
            raise VmUnavailableError(
                "this node has no records of other nodes' VMs",
                why="this node is not in a cluster",
                remedy="check `novacron cluster status`",
            )
        return service

    def is_removed(self, node: str) -> bool:
        """Return whether an operator removed *node*. Reuse of its name does not prove it is off."""
        service = self.cluster.service
        return service is not None and node in service.network.members.removed_by_operator

    def name_of(self, node: str) -> str:
        """Return the name of the node with this id, even if it was removed."""
        if node == self._own.id:
            return self._own.name
        if known := next((one.name for one in self._peers.all_nodes() if one.id == node), ""):
            return known
        service = self.cluster.service
        return service.network.members.name_of(node) if service else node[:8]

    def build_record(self, vm: Vm) -> VmRecord:
        """Build the full catalog record of a local VM."""
        images, holder = self._inventory.images, self._holder(vm.id)
        why = recovery_blocker(vm, images, self._pools.all())
        if vm.replicate_seconds and not holder:
            why = "no other node has a replica of the VM"
        shared = [one for one in self._pools.all() if one.shared and one.name in owned_pools(vm)]
        boot_images = [images[id] for id in (vm.kernel, vm.initrd) if id and id in images]
        return VmRecord(
            name=vm.name,
            node=self._own.id,
            node_name=self._own.name,
            generation=vm.current_generation(),
            # Even if the clock was set back: `vm recover` prefers the later record.
            changed_at=max(clock.wall(), self.pool_records.written_at(vm.id) + 0.001),
            spec=vm.model_dump(mode="json"),
            images=[image.model_dump(mode="json") for image in boot_images],
            obstacle=why,
            holder=holder,
            pool_ids={pool.name: self._pools.status(pool).id for pool in shared},
            pool_stamps={pool.name: self._pools.stamp(pool) for pool in shared},
        )

    def mark_missing(self, id: VmId) -> None:
        """List a VM that has left as stranded, without the pool that would tell where it is."""

        def mark(old: VmRecord | None) -> VmRecord | None:
            if old is None or old.node != self._own.id or id in self._inventory.vms:
                return old
            return old.model_copy(update={"missing": True})

        self._publish_record_change(id, mark)

    def _all_ids(self) -> set[str]:
        own = {id for id, record in self.view().items() if record.node == self._own.id}
        return {*own, *self._inventory.vms, *self._latest, *self.pool_records.written_ids()}

    def _id_if_own_vm(self, id: VmId) -> list[str]:
        """Return *id* if that VM is local, or the catalog lists it here."""
        record = self.view().get(id)
        is_listed_here = record is not None and record.node == self._own.id
        return [id] if is_listed_here or id in self._inventory.vms else []

    async def _update_vm_record(self, id: VmId) -> None:
        vm = self._inventory.vms.get(id)
        if vm is not None:
            if not _is_publishable(vm):
                return
            if self.cluster.started is not None:
                self._latest[id] = self.build_record(vm)
                self._publish_record_change(id, partial(self._choose_record_to_publish, id))
            if not self.pool_records.is_pool_shared(vm.pool):
                return
        self.pool_controller.enqueue(id)

    def _publish_record_change(
        self, id: VmId, change: Callable[[VmRecord | None], VmRecord | None]
    ) -> None:
        """Publish a change to a VM's record in the cluster state, unless it changes nothing."""
        known = self.view().get(id)
        if change(known) is not known:
            self.cluster.publish(VMS, id, change)

    def _choose_record_to_publish(self, id: str, old: VmRecord | None) -> VmRecord | None:
        """Return the local VM's latest catalog record, unless the published *old* wins."""
        latest = self._latest.get(id)
        if latest is None or id not in self._inventory.vms:
            return old
        if old is not None and old.node != self._own.id:
            undecided = old.generation == latest.generation and not old.missing
            if undecided or old.generation > latest.generation:
                return old
        new = latest.for_shared_state()
        return old if new.equals_ignoring_time(old) else new

    async def _update_pool_record(self, id: VmId) -> float | None:
        """Reconcile a VM's pool record with the inventory; return a delay while a task has the VM."""
        if id in self._inventory.vms:
            await self.save_in_pool(id)
        elif self._tasks.busy(id):
            # It is being recovered here, or its departure is not complete.
            with trio.move_on_after(RETRY_SECONDS / 5):
                for task in self._tasks.active(id)[:1]:
                    await self._tasks.wait_ended(task.id)
                    return 0.0
            return RETRY_SECONDS
        else:
            await self._release(id)
        return None

    async def _on_volumes_changed(self, id: VmId) -> bool:
        """Update the pool's record, so that it names a new volume before the guest writes to it.

        Return whether ``vm recover`` would find the change, there or in the cluster state.
        """
        with trio.move_on_after(POOL_WRITE_SECONDS, shield=True):
            try:
                await self.save_in_pool(id)
                return True
            except (NovaCronError, OSError):
                # The controller tries again, and reports a failure that lasts.
                self.pool_controller.enqueue(id)
            with trio.move_on_after(RETRY_SECONDS):
                while self._is_catalog_behind(id):  # noqa: ASYNC110 - only after a pool's failure
                    await trio.sleep(POLL_SECONDS)
        return not self._is_catalog_behind(id)

    def _is_catalog_behind(self, id: VmId) -> bool:
        """Return whether the cluster state lacks a change of a local VM's disks or snapshots."""
        if (vm := self._inventory.vms.get(id)) is None or not self.cluster.is_in_cluster:
            return False
        if (known := self.view().get(id)) is None or known.abridged:
            return True
        spec = self.build_record(vm).for_shared_state().spec
        return any(known.spec.get(part) != spec.get(part) for part in ("disks", "snapshots"))

    async def _wait_for_vms_of(self, task: Task) -> None:
        for id in map(VmId, task.holds):
            await self._wait_recoverable(id)

    async def _wait_recoverable(self, id: VmId) -> None:
        """Wait for the controllers, so that giving up abandons no write that could land late."""
        earlier = self.pool_records.written_at(id)
        with trio.move_on_after(CONFIRM_SECONDS):
            while self._would_recovery_lag(id, earlier):  # noqa: ASYNC110 - two sources, briefly
                await trio.sleep(POLL_SECONDS)

    def _would_recovery_lag(self, id: VmId, earlier: float) -> bool:
        """Return whether ``vm recover`` might miss a change of a local VM in a shared pool.

        The pool may have an outdated record of the time *earlier*.
        """
        vm = self._inventory.vms.get(id)
        if vm is None or not self.pool_records.is_pool_shared(vm.pool):
            return False
        if vm.move is not None or not _is_publishable(vm) or not self.cluster.is_in_cluster:
            return False
        # A recovery finds the VM, and then its pool, in the cluster state.
        if (known := self.view().get(id)) is None:
            return True
        if known.generation > vm.current_generation():
            return False  # It has been taken over.
        if (known.name, known.spec["pool"]) != (vm.name, vm.pool):
            return True
        record, in_pool = self.build_record(vm), self._in_pool.get(id)
        is_listed = not known.abridged and known.spec == record.for_shared_state().spec
        if in_pool is not None and in_pool.spec == record.spec:
            return not (is_listed or known.abridged or in_pool.order >= known.order)
        return not (is_listed and known.changed_at > earlier)

    async def save_in_pool(self, id: VmId) -> None:
        """Update the VM's record in its shared pool, if it has one. Raises VmError."""
        vm = self._inventory.vms.get(id)
        if vm is None or not _is_publishable(vm) or not self.pool_records.is_pool_shared(vm.pool):
            return
        if absent := self._pools.absence_error([vm.pool]):
            raise absent.with_traceback(None)
        async with self._pool_locks[id]:
            if id not in self._in_pool and not await self._compare_with_pool(vm):
                return
            if (vm := self._inventory.vms.get(id)) is None:
                return
            record = self._latest[id] = self.build_record(vm)
            known, in_pool = self.view().get(id), self._in_pool.get(id)
            if not record.equals_ignoring_time(in_pool) or _is_hidden(in_pool, known):
                self._in_pool.pop(id, None)
                if known and known.changed_at > record.changed_at:
                    # The clock was set back, and `vm recover` would prefer the older record.
                    record = record.model_copy(update={"changed_at": known.changed_at})
                await self.pool_records.write(id, vm.pool, record)
                self._in_pool[id] = record

    async def refresh_from_pool(self, id: VmId) -> None:
        """Adopt the pool's record of a VM if it is newer, as after a restored data directory."""
        vm = self._inventory.vms.get(id)
        if vm is not None and id not in self._in_pool:
            async with self._pool_locks[id]:
                await self._compare_with_pool(vm)

    async def _compare_with_pool(self, vm: Vm) -> bool:
        """Adopt a newer pool record of *vm*; return False if the VM has moved to another node."""
        found = await self.pool_records.read(vm.id, vm.pool)
        vm = self._inventory.vms.get(vm.id, vm)
        if vm.id in self._in_pool:
            return True
        if not found or found[-1].generation < vm.current_generation():
            return True
        newest = found[-1]
        if newest.node != self._own.id:
            return newest.generation == vm.current_generation()
        if self.pool_records.has_written(vm.id, newest):
            self._in_pool[vm.id] = newest
            return True
        # Starting from the older record would write into the backing file of a later snapshot.
        later, _ = await sync_with_volumes(
            self._pools, newest.vm().model_copy(update={"name": vm.name})
        )
        if self._inventory.vms.get(vm.id) is vm:
            with trio.CancelScope(shield=True):
                await self._records.apply(self._inventory.to_record(later))
                self._inventory.cache(later)
                await self.pool_records.write(vm.id, vm.pool, self.build_record(later))
            log.warning("VM restored from a newer record in its pool", extra={"vm": vm.name})
        return True

    async def _release(self, id: VmId) -> None:
        """Update the records of a departed VM; delete them only if its disks were deleted."""
        if any(record.id == id for record in self._inventory.unreadable):
            return
        known = self.view().get(id)
        departed = self._latest.get(id)
        record = departed or (known if known and known.node == self._own.id else None)
        pool = record.spec["pool"] if record else self.pool_records.pool_of_vm(id)
        handed_over = record is not None and record.destination is not None
        has_disks, newer = (
            await self._inspect_pool(id, pool, handed_over=handed_over) if pool else (False, None)
        )
        # The node that has taken it may be lost before it publishes a record of its own.
        is_taken = (
            record is not None and not handed_over and await self._is_replica_taken(id, record)
        )
        if id in self._inventory.vms:
            return
        self._latest.pop(id, None)
        self._in_pool.pop(id, None)
        self._pool_locks.pop(id, None)
        if record is None:
            return
        successor: VmRecord | None = None
        if newer is not None and newer.generation > record.generation:
            successor = newer.for_shared_state()
        elif record.destination and record.destination[0] != self._own.id:
            # Stands in until the destination publishes, which an older release never does. That
            # release also drops the generation, so this record must not outrank the next node's.
            node, name = record.destination
            moved = {"node": node, "node_name": name, "spec": record.spec | {"move": None}}
            successor = record.model_copy(update=moved | {"generation": 0}).for_shared_state()
        elif has_disks or is_taken or (departed is None and record.holder):
            successor = record.model_copy(update={"missing": True}).for_shared_state()

        def replace_departed_vm_record(old: VmRecord | None) -> VmRecord | None:
            """Return what replaces this node's catalog record of a VM that has left it."""
            if old is None or old.node != self._own.id or id in self._inventory.vms:
                return old
            if old.generation > record.generation:
                return old  # A recovery has brought it back.
            return old if successor and successor.equals_ignoring_time(old) else successor

        # Even if the view lacks the record: its publication may be in flight.
        if departed is not None:
            self.cluster.publish(VMS, id, replace_departed_vm_record)
        else:
            self._publish_record_change(id, replace_departed_vm_record)

    async def _is_replica_taken(self, id: VmId, record: VmRecord) -> bool:
        """Return whether a departed VM lives on from its replica. Raises StateError."""
        if not (record.replicated and record.fails_over) or self.cluster.service is None:
            return False
        return await self.cluster.service.store.get(VM_OWNER_PREFIX + id) is not None

    async def _inspect_pool(
        self, id: str, pool: str, *, handed_over: bool
    ) -> tuple[bool, VmRecord | None]:
        """Remove obsolete record files; return whether the disks exist, and a peer's newest record."""
        if pool in self._pools.given_up:
            if id not in self._inventory.vms:
                await self.pool_records.remove(id, pool, of_all_nodes=False)
            return False, None
        if all(one.name != pool for one in self._pools.all()):
            return True, None
        await self._pools.require_present([pool])
        has_disks = await driver_for(self._pools, pool).has_vm_directory(id)
        await self._pools.require_present([pool])
        if not self.pool_records.is_pool_shared(pool):
            return has_disks, None
        async with self._pool_locks[id]:
            found = await self.pool_records.read(id, pool) if has_disks else []
            newer = found[-1] if found and found[-1].node != self._own.id else None
            if id not in self._inventory.vms and (newer or handed_over or not has_disks):
                await self.pool_records.remove(id, pool, of_all_nodes=not has_disks)
        return has_disks, newer


def _is_hidden(in_pool: VmRecord | None, known: VmRecord | None) -> bool:
    """Return whether ``vm recover`` would prefer a state that the pool's record has skipped."""
    if in_pool is None or known is None or known.abridged or known.generation != in_pool.generation:
        return False
    return known.changed_at > in_pool.changed_at and known.spec != in_pool.for_shared_state().spec


def _is_publishable(vm: Vm) -> bool:
    """Return whether *vm* may be published: not while arriving, nor with a newer spec version."""
    return not vm.is_arriving and vm.spec_version <= SPEC_VERSION
