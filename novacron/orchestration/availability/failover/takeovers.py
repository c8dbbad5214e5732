"""Decides whether this node can run another node's VM, and registers it here."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from novacron.cluster.fence.owners import Owner
from novacron.database.host_records import Change
from novacron.errors import NovaCronError
from novacron.orchestration.availability.replication.replica_store import ReplicaStore
from novacron.orchestration.fence.cluster_fence import failover_mark_record
from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.fence.lost_vms import EXPECT_SECONDS
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import shared_directories
from novacron.orchestration.nodes.neighbours import Neighbour
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.nodes.vm_catalog.volume_sync import sync_with_volumes
from novacron.orchestration.nodes.vm_list import RUNNING_STATES
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.candidates import (
    build_fleet,
    host_of,
    host_of_neighbour,
    need_to_recover,
)
from novacron.orchestration.storage.pool_proofs import PoolSharingProofs
from novacron.orchestration.vms.shared_volumes import with_leftovers
from novacron.orchestration.vms.trash.entries import without_snapshot
from novacron.pacing import clock, stalls
from novacron.placement.hosts import disk
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.devices.state_files import working_copies
from novacron.vm.errors import VmUnavailableError
from novacron.vm.pool_access import fence_other_nodes
from novacron.vm.spec import Image, Taken, Vm, WriteFence, next_generation
from novacron.vm.storage import transfer
from novacron.vm.storage.drivers import pool_driver
from novacron.vm.storage.pool import pool_timeout_error
from novacron.vm.storage.pool_threads import TIMEOUT_SECONDS
from novacron.vm.storage.volumes import volumes_of
from novacron.vm.storage.writers import FormerHosts, Writers, stay_of

if TYPE_CHECKING:
    from novacron.placement.core import Fleet

log = logging.getLogger("novacron.failover")

RANKED_LAST_SECONDS: Final = 600.0
STOPPED_REPLICA: Final = "the VM is stopped, and its replica lacks its snapshots and latest writes"


class _Storage(Record):
    """All that the checks of a VM's pools read from its spec."""

    pools: frozenset[str]
    node: str
    ids: frozenset[tuple[str, str]]
    stamps: frozenset[tuple[str, str]]


class Takeovers:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        fencing: FenceServices,
        nodes: NodeServices,
        proofs: PoolSharingProofs,
        replica_store: ReplicaStore,
    ) -> None:
        self._records = host.records
        self._inventory = host.inventory
        self._pools = host.pools
        self._admission = host.admission
        self._owed_starts = host.power.owed_starts
        self._fill_to = context.settings.fill_to
        self._catalog = fencing.catalog
        self._fence = fencing.fence
        self._hosted = fencing.hosted
        self._late_writes = fencing.late_writes
        self._own = nodes.own
        self._vms = nodes.local_vms
        self._neighbours = nodes.neighbours
        self._proofs = proofs
        self._outages = context.hooks.outages
        self.replica_store = replica_store
        self._refused_at: dict[str, float] = {}
        """When VMs last failed their check. They are ranked last, to keep no other from its room."""

    async def adopt(
        self, id: str, description: bytes, lost: str, confirm: Callable[[], None] = lambda: None
    ) -> None:
        """Register a VM taken over from a lost node, promoting its replica if this node has it."""
        described = Description.decode(description)
        if described.surrender is not None:
            lost = described.node
        if described.holder != self._neighbours.own.id:
            described = _without_temporary_snapshots(await self._with_current_volumes(described))
            if lost:
                # A mount may have changed since this node was ranked.
                await self.check_storage(described)
            await self._register_takeover(described, lost, None, confirm)
            return
        self._hosted.promoting.add(id)
        try:
            async with self.replica_store.promote_replica(described.machine) as (
                machine,
                last,
            ):
                await self._register_takeover(Description(machine=machine), lost, last.at, confirm)
        finally:
            self._hosted.promoting.discard(id)

    async def _with_current_volumes(self, described: Description) -> Description:
        """Read what a round's task of release 290191266 has left. Raises VmError."""
        if not described.in_round:
            return described
        vm = described.machine
        await self._pools.require_present([vm.pool])
        # Unlike the spec, the pool's record names a volume before the guest writes to it.
        for record in await self._catalog.pool_records.read(vm.id, vm.pool):
            if (record.node, record.generation) == (described.node, vm.current_generation()):
                saved = record.vm()
                newer = ("disks", "snapshots", "generation_id")
                vm = vm.model_copy(update={name: getattr(saved, name) for name in newer})
        vm, _ = await sync_with_volumes(self._pools, vm)
        return described.model_copy(update={"machine": vm})

    async def _register_takeover(
        self,
        described: Description,
        lost: str,
        replica_at: float | None,
        confirm: Callable[[], None],
    ) -> None:
        vm = described.machine
        await self._catalog.cluster.refresh()
        # A node whose clock is ahead may have taken the VM over since, and failed to start it.
        record = self._catalog.view().get(vm.id)
        generation = max(vm.current_generation(), record.generation if record else 0)
        update: dict[str, object] = {"generation": next_generation(generation)}
        awaited = self.awaited_for(described)
        # A node that is back has deleted the record that names it, but its writes may be under way.
        if former := lost or (described.node if awaited and not vm.has_late_writes else ""):
            vm = vm.model_copy(update={"taken": self._taken_from(former, described, replica_at)})
        if awaited is not None and vm.taken is not None:
            pending = {"late_writes": True, "awaited": awaited, "locks": False}
            update["taken"] = vm.taken.model_copy(update=pending)
        vm = vm.model_copy(update=update)
        async with self.as_only_writer(vm, _former_hosts(described, lost), confirm):
            await self.register(
                described.model_copy(update={"machine": vm}), marked=True, confirm=confirm
            )
        if lost == described.node and not (described.surrender or described.has_late_writes):
            self._late_writes.note_only_former_host(vm.id, lost)
        if described.surrender is not None:
            log.warning("taking over VM because %s", described.surrender.why, extra={"vm": vm.name})
        elif lost:
            name = self._catalog.name_of(lost)
            log.warning("taking over VM from lost node %s", name, extra={"vm": vm.name})

    def _taken_from(self, node: str, described: Description, replica_at: float | None) -> Taken:
        return Taken(
            node=node,
            node_name=self._catalog.name_of(node),
            at=clock.wall(),
            replica_at=replica_at,
            why=described.surrender.why if described.surrender else "",
        )

    def awaited_for(self, described: Description) -> WriteFence | None:
        """Return what this node must wait for before it uses the VM's shared directories."""
        names = [pool.name for pool in shared_directories(self._pools, described.machine)]
        return described.awaited(names) if names else None

    def check_sees_locks(self, vm: Vm, awaited: WriteFence | None) -> None:
        """Raise VmUnavailableError if this host could take a held lock for a free one."""
        for name in awaited.locks if awaited else ():
            if why := self._fence.guards.fences.why_no_own_locks(name):
                raise VmUnavailableError(
                    f"{vm.name} cannot run on this node",
                    why=f"the locks in pool {name} are its fence, and on this host {why}",
                    remedy="mount the pool as docs/guide/shared-storage.md shows",
                )

    def _writers(self, vm: Vm) -> list[Writers]:
        names = transfer.owned_pools(vm)
        pools = [one for one in self._pools.all() if one.capabilities.fences_writers]
        return [pool_driver(self._pools, one).writers(vm.id) for one in pools if one.name in names]

    async def note_takeover(self, vm: Vm, former: FormerHosts) -> None:
        for writers in self._writers(vm):
            await writers.note_takeover(former)

    @contextlib.asynccontextmanager
    async def as_only_writer(
        self, vm: Vm, former: FormerHosts, confirm: Callable[[], None] = lambda: None
    ) -> AsyncIterator[None]:
        """Enclose :meth:`register`. Raises NovaCronError if a pool cannot lock *former* out."""
        async with contextlib.AsyncExitStack() as stack:
            for writers in self._writers(vm):
                await stack.enter_async_context(writers.as_only_writer(vm, former, confirm))
            yield

    async def register(
        self, described: Description, *, marked: bool, confirm: Callable[[], None] = lambda: None
    ) -> None:
        """Register another node's VM on this node; *marked* leaves it open to takeover."""
        vm, id = described.machine, described.machine.id
        changes: list[Change] = [failover_mark_record(id)] if marked else []
        # A recovery is not marked: its task starts the VM.
        if owes_start := marked and vm.wanted == "running":
            changes.append(self._owed_starts.to_record(id))
        update: dict[str, object] = {"move": None, "restart_needed": False}
        for part in ("kernel", "initrd"):
            image = next((one for one in described.images if one.id == getattr(vm, part)), None)
            if image is not None:
                image, image_changes = self._register_image(image)
                update[part] = image.id
                changes += image_changes
        vm = vm.model_copy(update=update)
        if not self._hosted.is_running(id):
            await self._pools.working_copies.discard(*working_copies(vm))
        # The generation is fixed by now, so a node that takes the VM after this has a later one.
        confirm()
        if working_copies(vm):
            await self._discard_unfinished_saves(vm)
        # Also for a VM that stays stopped. A start insists on it.
        with contained("blocklist the former Ceph clients of a VM", vm.name):
            await fence_other_nodes(self._pools, vm)
        await self._records.apply(*changes, self._inventory.to_record(vm))
        if marked:
            self._fence.marked.add(id)
        if owes_start:
            self._owed_starts.ids.add(id)
        self._inventory.cache(vm)

    async def _discard_unfinished_saves(self, vm: Vm) -> None:
        """Keep a save of its TPM that the former node has queued from taking effect."""
        for pool in shared_directories(self._pools, vm):
            with stalls.move_on_after(TIMEOUT_SECONDS) as limit:
                await pool_driver(self._pools, pool).host_fence().remove_unfinished(vm.id)
            if limit.cancelled_caught:
                raise pool_timeout_error(pool)

    def _register_image(self, image: Image) -> tuple[Image, list[Change]]:
        """Return the local record of an image, and the changes that save it."""
        images = self._inventory.images
        # Match by id, not content: a copy in a local pool would disable the VM's fail-over.
        if image.id in images:
            # An interrupted registration leaves it cached, but not saved.
            return images[image.id], [self._inventory.image_to_record(images[image.id])]
        if any(one.name.lower() == image.name.lower() for one in images.values()):
            image = image.model_copy(update={"name": f"{image.name[:54]}-{image.id[:8]}"})
        self._inventory.cache_image(image)
        return image, [self._inventory.image_to_record(image)]

    def recorded_specs(self, ids: Collection[VmId]) -> Mapping[VmId, bytes]:
        """Return the catalog's specs, so that not every node reads every spec from the voters.

        It omits the VMs with a replica here: if an outdated record named another holder, or said
        that the VM is stopped, the only node that can run it would not try.
        """
        found, records = {}, self._catalog.view()
        for id in set(ids) - {one.machine.id for one in self.replica_store.rounds()}:
            if record := records.get(id):
                with contextlib.suppress(VmUnavailableError):
                    found[id] = Description(machine=record.vm(), holder=record.holder).encode()
        return found

    async def rank_vms(
        self, described: Mapping[VmId, bytes], lost: Collection[str], owners: Mapping[VmId, Owner]
    ) -> Mapping[VmId, int | str]:
        """Return this node's placement rank for each VM of a lost node, or why it has none.

        All nodes place the VMs in the same order, and so agree as far as their reports do. A rank
        only says when to try: :meth:`check_vms` decides.
        """
        neighbours = await self._neighbours.survivors(lost)
        own = await self._own.status()
        # The VMs to place have the loads that their hosts last reported.
        last = (one.host for one in self._neighbours.cached() if one.node.id in lost)
        own = own._replace(
            vm_loads={id: load for host in last if host for id, load in host.vm_loads.items()}
        )
        # They keep their place in the order, so that a node that is late makes the same plan.
        arriving = {vm.id: (vm, own.id) for vm in self._awaiting_start()}
        arriving |= self._arriving_elsewhere(neighbours, owners)
        specs, unreadable = _decode_specs(described)
        found: dict[VmId, int | str] = {**unreadable}
        placed = [*(one.machine for one in specs.values()), *(vm for vm, _ in arriving.values())]
        fleet = await self._build_fleet_for(placed, own, neighbours)
        since = clock.monotonic() - RANKED_LAST_SECONDS
        refused = self._refused_at = {id: at for id, at in self._refused_at.items() if at > since}
        for id in sorted(
            {*described, *arriving} - found.keys(), key=lambda id: (refused.get(id, since), id)
        ):
            if id not in described:
                vm, node = arriving[id]
                fleet.add_vm(need_to_recover(vm, own, runs=True), fleet.host_index(node))
                continue
            try:
                found[id] = self._rank(specs[id], fleet, own)
            except VmUnavailableError as exc:
                found[id] = str(exc)
        return found

    async def _build_fleet_for(
        self, vms: Sequence[Vm], own: HostStatus, neighbours: Sequence[Neighbour]
    ) -> Fleet:
        """Leave out the VMs that do not affect *vms*: a voter serves no lease while it lists them."""
        names = [vm.name for vm in vms]
        related = {name for vm in vms for name in (*vm.near, *vm.away_from)}
        others = [
            host_of_neighbour(one, vms=one.vms.relevant_to(names, related)) for one in neighbours
        ]
        return await build_fleet([host_of(own, self._vms.list()), *others], self._fill_to)

    def _rank(self, described: Description, fleet: Fleet, own: HostStatus) -> int | str:
        vm = described.machine
        if vm.replicate_seconds:
            # Only the replica's holder runs it, even cordoned.
            if vm.wanted != "running":
                return STOPPED_REPLICA
            if described.holder != own.id:
                return "the replica is on another node" if described.holder else "no replica exists"
            return 0
        need = need_to_recover(vm, own, runs=vm.wanted == "running")
        mounted = {disk(pool): 0.0 for pool in _pool_names_of_vm(vm)}
        with_pools = need._replace(amounts={**need.amounts, **mounted})
        order, here = fleet.rank(with_pools), fleet.host_index(own.id)
        rank = order.index(here) if here in order else fleet.exclusion_reason(here, with_pools)
        if order:
            # Reserve the capacity, or all VMs would go to one node whether they fit or not.
            fleet.add_vm(need, order[0])
        return rank

    def _awaiting_start(self) -> list[Vm]:
        """Return the VMs that this node has taken over, and whose resources are not committed yet."""
        waiting = (self._inventory.vms.get(id) for id in self._hosted.awaiting_start)
        return [
            vm
            for vm in waiting
            if vm and vm.wanted == "running" and not self._hosted.is_running(vm.id)
        ]

    def _arriving_elsewhere(
        self, neighbours: Sequence[Neighbour], owners: Mapping[VmId, Owner]
    ) -> dict[VmId, tuple[Vm, str]]:
        """Return the VMs that should run but are not in their owner's report yet, with that node."""
        reported = {one.node.id: one.vms for one in neighbours if one.state == "answers"}
        found, records = {}, self._catalog.view()
        for id, owner in owners.items():
            if (vms := reported.get(owner.node)) is None:
                continue
            if (listed := vms.get(id)) and listed["state"] in RUNNING_STATES:
                continue
            if (record := records.get(id)) and record.spec.get("wanted") == "running":
                with contextlib.suppress(VmUnavailableError):
                    found[id] = record.vm(), owner.node
        return found

    async def check_vms(self, described: Mapping[VmId, bytes]) -> Mapping[VmId, str]:
        """Return why this node cannot run some of these VMs; it can run the others together.

        Pools are checked for the first VM that uses them. Each registration checks them again.
        """
        own, waiting = await self._own.status(), self._awaiting_start()
        fleet = await build_fleet([host_of(own, self._vms.list())], self._fill_to)
        for vm in waiting:
            fleet.add_vm(need_to_recover(vm, own, runs=True), 0)
        specs, refusals = _decode_specs(described)
        passed = set[_Storage]()
        refusals |= await self._refuse_surrendered(specs)
        # Replicated VMs get their room first: no other node can run them.
        for id in sorted(specs, key=lambda id: not specs[id].machine.replicate_seconds):
            if id in refusals:
                continue
            try:
                if why := await self._reserve(specs[id], fleet, own, passed):
                    refusals[id] = why
            except NovaCronError as exc:
                refusals[id] = str(exc)
        self._refused_at |= dict.fromkeys(refusals, clock.monotonic())
        return refusals

    async def _reserve(
        self, described: Description, fleet: Fleet, own: HostStatus, passed: set[_Storage]
    ) -> str:
        """Add a VM to a *fleet* of only this host, or return why not. Raises NovaCronError."""
        vm = described.machine
        runs = vm.wanted == "running"
        if isinstance(rank := self._rank(described, fleet, own), str):
            return rank
        if vm.replicate_seconds:
            async with self.replica_store.open_replica(vm) as (fitted, _):
                await self.check_admission(fitted, runs=True)
            fleet.add_vm(need_to_recover(vm, own, runs=True), 0)
            return ""
        try:
            described = await self._with_current_volumes(described)
            if (storage := _storage_of(described)) in passed:
                await self._admission.admit(
                    vm, Purpose.FAIL_OVER, runs=runs, usable_pools=storage.pools
                )
                await self._check_volumes(described.machine)
                self.check_sees_locks(vm, self.awaited_for(described))
            else:
                await self.check_admission(vm, runs=runs)
                await self.check_storage(described)
                passed.add(storage)
        except NovaCronError:
            fleet.remove_vm(need_to_recover(vm, own, runs=runs), 0)
            raise
        return ""

    async def _refuse_surrendered(self, specs: Mapping[VmId, Description]) -> dict[VmId, str]:
        """Return why this node leaves some surrendered VMs to others. Each fault is checked once."""
        refusals, verdicts = {}, dict[object, str]()
        for id, described in specs.items():
            if (surrender := described.surrender) is None:
                continue
            # Clocks that differ only cost that node its head start.
            is_promised = abs(clock.wall() - surrender.at) < EXPECT_SECONDS
            if is_promised and surrender.to != self._neighbours.own.id:
                refusals[id] = f"the VM is promised to {self._catalog.name_of(surrender.to)}"
                continue
            if (lacking := surrender.lacking) not in verdicts:
                try:
                    verdicts[lacking] = await (await self._outages.use()).why_lacking(lacking)
                except NovaCronError as exc:
                    verdicts[lacking] = str(exc)
            if verdicts[lacking]:
                refusals[id] = verdicts[lacking]
        return refusals

    async def check_admission(self, vm: Vm, *, runs: bool) -> None:
        """Raise NovaCronError if this node cannot host the VM."""
        await self._admission.admit(vm, Purpose.FAIL_OVER, runs=runs)

    async def check_storage(self, described: Description, *, is_off: bool = False) -> None:
        """Raise VmUnavailableError if a pool is missing here or differs from the VM's node's.

        It also does if a pool could not lock that node out, unless an operator says that it *is_off*.
        """
        vm = described.machine
        names = transfer.owned_pools(vm)
        await self._pools.require_present(names)
        for name, id in described.pool_ids.items():
            if id and name in names and self._pools.status(self._pools.get(name)).id != id:
                raise _other_storage_error(
                    vm, f"pool {name} has a different identity here than on the VM's node"
                )
        await self._check_volumes(vm)
        self.check_sees_locks(vm, self.awaited_for(described))
        for writers in self._writers(vm):
            writers.check_takeover(is_off=is_off)
        for name, stamp in described.pool_stamps.items():
            if not stamp or name not in names:
                continue
            if doubt := await self._proofs.mismatch_reason(
                self._pools.get(name), described.node, stamp
            ):
                raise VmUnavailableError(
                    f"{vm.name} cannot run on this node",
                    why=f"pool {name} appears to be a copy of the pool on the VM's node: {doubt}",
                    remedy=f"mount the same storage; to use it as it is: novacron pool accept {name}",
                )

    async def _check_volumes(self, vm: Vm) -> None:
        if missing := await transfer.missing_volume(self._pools, vm, transfer.owned_pools(vm)):
            raise _other_storage_error(vm, f"the pool {missing.pool} lacks {missing.name}")


def _without_temporary_snapshots(described: Description) -> Description:
    """Their readers were on the former node, and fail when they next check that it has the VM."""
    vm = described.machine
    for snapshot in vm.snapshots:
        if snapshot.temporary:
            remaining = without_snapshot(vm, snapshot.id)
            vm = with_leftovers(remaining, volumes_of(vm) - volumes_of(remaining))
    return described.model_copy(update={"machine": vm})


def _former_hosts(described: Description, lost: str) -> FormerHosts:
    stay = stay_of(described.node, described.machine.current_generation())
    if (surrender := described.surrender) is None:
        return FormerHosts(described.node, stay, owner=lost)
    return FormerHosts(described.node, f"{stay}/{surrender.at}", not surrender.late_writes)


def _other_storage_error(vm: Vm, why: str) -> VmUnavailableError:
    return VmUnavailableError(
        f"{vm.name} cannot run on this node",
        why=why,
        remedy="mount the same storage on all nodes; `novacron pool` shows each identity",
    )


def _storage_of(described: Description) -> _Storage:
    return _Storage(
        frozenset(transfer.owned_pools(described.machine)),
        described.node,
        frozenset(described.pool_ids.items()),
        frozenset(described.pool_stamps.items()),
    )


def _decode_specs(
    described: Mapping[VmId, bytes],
) -> tuple[dict[VmId, Description], dict[VmId, str]]:
    """Return the specs that this release can read, and why it cannot read the others."""
    specs, unreadable = {}, {}
    for id, body in described.items():
        try:
            specs[id] = Description.decode(body)
        except NovaCronError as exc:
            unreadable[id] = str(exc)
    return specs, unreadable


def _pool_names_of_vm(vm: Vm) -> Sequence[str]:
    return sorted({disk.pool for disk in vm.disks} | {vm.pool})
