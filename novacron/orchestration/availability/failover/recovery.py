"""``vm recover``: runs a VM of a dead node on this one, from a shared pool or a replica.

Without fail-over a VM has no watchdog, so only an operator can confirm that its node is off. QEMU's
image locks are the second guard, and :mod:`.ownership` stops the returning node.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from functools import partial
from itertools import starmap
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.fence.heartbeat import FENCED, HEARTBEAT_PREFIX, FailureDetector
from novacron.cluster.fence.owners import UNOWNED
from novacron.cluster.members import MEMBERS
from novacron.cluster.state.store import Delete, Entry, Expect, Put, Revision
from novacron.errors import NovaCronError
from novacron.orchestration.availability.failover.lost_leases import (
    LeaseVerdict,
    judge_lease,
    wait_for_silence,
)
from novacron.orchestration.availability.failover.requests import RecoverVm
from novacron.orchestration.availability.failover.takeovers import Takeovers
from novacron.orchestration.availability.replication.replica_store import notes_on_lost_nics
from novacron.orchestration.fence.awaited import both
from novacron.orchestration.fence.core import RANK_DELAY_SECONDS, backoff_seconds
from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.fence.keys import OWNER_PREFIX, SPEC_PREFIX, TAKEN_PREFIX
from novacron.orchestration.fence.start_order import start_ranks
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.frame.controller import WHOLE, Controller
from novacron.orchestration.host import Host
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.locks import locked_volume
from novacron.orchestration.host.promises import Change, Loss
from novacron.orchestration.nodes.neighbours import Neighbour, Neighbours
from novacron.orchestration.nodes.vm_catalog.records import (
    TAKEOVERS,
    VMS,
    Takeover,
    VmRecord,
    takeover_key,
)
from novacron.orchestration.nodes.vm_catalog.volume_sync import sync_with_volumes
from novacron.orchestration.nodes.vm_history.census import away_vms
from novacron.orchestration.nodes.vm_history.restore_notes import notes_on_name
from novacron.orchestration.vms.nic_warnings import as_warning
from novacron.orchestration.vms.overlays import Overlays
from novacron.pacing import clock
from novacron.record import Record
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, check_done
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Taken, Vm, WriteFence, next_generation
from novacron.vm.storage.writers import FormerHosts, stay_of

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cluster.collections.service import Collections

DEBOUNCE_SECONDS: Final = 0.5
"""Time for this node to apply a membership change."""


class RecoverTask(TaskArguments):
    KIND = "vm.recover"
    TRAITS = Traits(
        title="Recovering {} from a lost host",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="the recovery of a VM",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=False,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    node_is_off: bool = False
    start: bool = True

    @classmethod
    def audit_facts(cls, task: Task) -> dict[str, str]:
        return {"id": task.holds[0]}


class ForgetTask(TaskArguments):
    KIND = "vm.forget"
    TRAITS = Traits(
        title="Forgetting {} on a lost host",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    id: VmId


class _RecoveryPlan(Record):
    record: VmRecord
    """The newer of the records in the cluster state and in the pool."""
    revision: Revision | None
    vm: Vm
    notes: Sequence[str]
    former_nodes: Sequence[str]
    owner: Entry | None
    """The VM's fail-over owner entry."""
    lease: LeaseVerdict
    awaited: WriteFence | None
    hosts: frozenset[str]
    """The ids of the other nodes that may have the VM."""


class VmRecovery:
    def __init__(
        self,
        host: Host,
        fencing: FenceServices,
        takeovers: Takeovers,
        layers: Overlays,
        neighbours: Neighbours,
        reservations: Reservations,
    ) -> None:
        self._reservations = reservations
        self._catalog = fencing.catalog
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._power = host.power
        self._layers = layers
        self._fence = fencing.fence
        self._takeovers = takeovers
        self._ownership = fencing.ownership
        self._late_writes = fencing.late_writes
        self._start_order = fencing.start_order
        self._neighbours = neighbours
        self._replica_store = takeovers.replica_store
        self._own = neighbours.own
        self.refusals: dict[str, str] = {}
        """By VM id: why this node has not recovered a fail-over VM of a removed node."""
        self._off_hosts: dict[VmId, frozenset[str]] = {}
        """By VM id: the nodes whose hosts an operator has said to be off. Not stored, because they
        may be on again by the time that this node has restarted."""
        self._rounds = 0
        """The attempts to recover those VMs since the last change."""
        cluster = fencing.catalog.cluster
        self.controller = Controller(
            "recover VMs of removed nodes",
            self._recover_due_vms,
            watches=[
                cluster.watch(VMS, self._on_record_change),
                cluster.watch(MEMBERS, self._start_over),
            ],
            after=cluster.wait_started,
        )
        host.tasks.register(RecoverTask, self._run_recover_task)
        host.tasks.register(ForgetTask, self._delete_vm_from_catalog)

    async def submit(self, id: VmId, request: RecoverVm, caller: str) -> Task:
        """Validate a recovery request and queue its task. A refusal changes nothing."""
        vm = self._inventory.vms.get(id)
        if vm is not None and not await self._ownership.new_owner_name(id):
            self._late_writes.confirm_off(id, await self._host_said_off(vm, request))
            # Without the assertion, which would apply to the VM's next host if the task resumed.
            return await self._tasks.enqueue(
                RecoverTask(id=id), vm.name, caller=caller, holds=[id], resumes=True
            )
        if request.forget:
            record = await self._check_forget(id, request)
            return await self._tasks.enqueue(ForgetTask(id=id), record.name, caller=caller)
        arguments = _recover_arguments(id, request)
        plan = await self._plan_recovery(arguments)
        if request.node_is_off:
            self._off_hosts[id] = plan.hosts
        if vm is not None:
            await self._ownership.drop_vm(id)
        return await self._tasks.enqueue(
            arguments, plan.record.name, caller=caller, holds=[id], resumes=True
        )

    def describe(self, id: VmId, request: RecoverVm) -> Change:
        """Return what :meth:`submit` would change, by this node's copy of the VM's record."""
        record, check = self._catalog.view().get(id), partial(self._check, id, request)
        if record is None or id in self._inventory.vms:
            return Change(check=check)
        if request.forget:
            loss = Loss(record.name, id, "vm", "", "its record, though not its files,")
            return Change(vms={id: None}, removal="keeps", losses=[loss], check=check)
        after, losses = record.vm(), []
        if record.replicated:
            with contextlib.suppress(VmError):  # The check says why.
                after = self._replica_store.preview_replica(after)
            title = "what it wrote after its replica's last round"
            losses.append(Loss(record.name, id, "disk_content", "", title, to_trash=True))
        if not request.start:
            after = after.model_copy(update={"wanted": "stopped"})
        # If its former node returns, that moves its disks and snapshots to the trash.
        return Change(edited=[after], removal="trashes", losses=losses, check=check)

    async def _check(self, id: VmId, request: RecoverVm) -> None:
        vm = self._inventory.vms.get(id)
        if vm is not None and not await self._ownership.new_owner_name(id):
            await self._host_said_off(vm, request)
        elif request.forget:
            await self._check_forget(id, request)
        else:
            await self._plan_recovery(_recover_arguments(id, request), is_dry_run=True)

    async def _check_forget(self, id: VmId, request: RecoverVm) -> VmRecord:
        record, _ = await self._read_catalog_record(id)
        await self._check_nodes_down(id, record, confirmed=request.node_is_off)
        return record

    async def _cluster_collections(self) -> Collections:
        """Return the record collections of the cluster state, such as the VM catalog."""
        return (await self._catalog.service()).collections

    async def _read_failover_owner(self, id: str) -> Entry | None:
        return await (await self._catalog.service()).store.get(OWNER_PREFIX + id)

    async def _read_catalog_record(self, id: str) -> tuple[VmRecord, Revision | None]:
        record, revision = await (await self._cluster_collections()).read(VMS, id)
        if record is None:
            raise VmNotFoundError(
                f"the cluster has no record of VM {id[:8]}",
                why="the VM was deleted, or its node runs a release that publishes no VM records",
                remedy="list the VMs with `novacron vm list`",
                missing="vm",
            )
        return record, revision

    async def _plan_recovery(
        self, arguments: RecoverTask, *, is_dry_run: bool = False
    ) -> _RecoveryPlan:
        id = arguments.id
        # Before the wait: the operator has said nothing of a host that takes the VM meanwhile.
        shared, revision = await self._read_catalog_record(id)
        record = await self._newest_record(id, shared)
        record = record.model_copy(
            update={"missing": shared.missing and shared.node == record.node}
        )
        if arguments.node_is_off:
            await self._check_not_taken_over(id)
            await self._wait_for_silence(id)
        owner = await self._read_failover_owner(id)
        lease = self._judge_lease(record, owner, is_off=arguments.node_is_off)
        former_nodes = await self._check_nodes_down(
            id, record, confirmed=arguments.node_is_off or lease.has_frozen
        )
        if record.obstacle or record.abridged:
            raise VmUnavailableError(
                f"{record.name} cannot run without {record.node_name}",
                why=record.obstacle
                or "the VM's record is too large for the cluster state, and no shared pool has a copy",
                remedy=f"bring {record.node_name} back, or import a backup of the VM",
            )
        if record.replicated:
            vm, notes = await self._spec_from_replica(id, record)
        else:
            vm, notes = await sync_with_volumes(self._pools, record.vm())
            await self._takeovers.check_storage(
                failover_spec(record, vm), is_off=arguments.node_is_off
            )
            if not lease.has_frozen:
                await self._check_disks_unlocked(vm, record)
        if not arguments.start:
            vm = vm.model_copy(update={"wanted": "stopped"})
        if record.replicated and is_dry_run:
            fitted = self._replica_store.preview_replica(vm)
            await self._replica_store.check_files(fitted)
            await self._takeovers.check_admission(fitted, runs=vm.wanted == "running")
        elif record.replicated:
            async with self._replica_store.open_replica(vm) as (fitted, _):
                await self._takeovers.check_admission(fitted, runs=vm.wanted == "running")
        else:
            await self._takeovers.check_admission(vm, runs=vm.wanted == "running")
        awaited = await self._awaited(vm, is_off=arguments.node_is_off)
        self._takeovers.check_sees_locks(vm, awaited)
        holder = owner.value.decode() if owner else UNOWNED
        hosts = frozenset({*former_nodes, holder} - {UNOWNED, self._own.id})
        return _RecoveryPlan(
            record, revision, vm, notes, former_nodes, owner, lease, awaited, hosts
        )

    def _check_said_off(self, plan: _RecoveryPlan) -> None:
        """The VM may have changed hosts while its task has waited. Raises VmConflictError."""
        if not plan.hosts <= self._off_hosts.get(plan.vm.id, frozenset()):
            raise VmConflictError(
                f"{plan.vm.name} may be running on {plan.record.node_name}",
                why=f"since --node-is-off was given, {self._own.name} has restarted or the VM has changed its node",
                remedy="find the VM with `novacron vm list`; if that host is off, repeat the command",
            )

    async def _awaited(self, vm: Vm, *, is_off: bool) -> WriteFence | None:
        """Return what ends the writes of the VM's former hosts, as in a fail-over."""
        awaited = self._takeovers.awaited_for(Description(machine=vm))
        if published := await (await self._catalog.service()).store.get(SPEC_PREFIX + vm.id):
            described = Description.decode(published.value)
            if is_off and described.fence is not None and described.surrender is None:
                # That host needs no reset. Its locks still keep a QEMU from starting.
                fence = described.fence.model_copy(update={"reset_seconds": 0.0})
                described = described.model_copy(update={"fence": fence})
            awaited = both(awaited, self._takeovers.awaited_for(described))
        return awaited

    async def _newest_record(self, id: str, shared: VmRecord) -> VmRecord:
        """Return the pool's VM record if it is newer: the VM may have changed without a quorum."""
        pool = shared.spec["pool"]
        if not self._catalog.pool_records.is_pool_shared(pool):
            return shared
        in_pool = await self._catalog.pool_records.read(id, pool)
        if in_pool and (in_pool[-1].order >= shared.order or shared.abridged):
            return in_pool[-1]
        return shared

    def _detector(self) -> FailureDetector | None:
        engine = self._fence.engine
        return None if engine is None or engine.why_unavailable() else engine.detector

    async def _wait_for_silence(self, id: VmId) -> None:
        if (detector := self._detector()) and (owner := await self._read_failover_owner(id)):
            store = (await self._catalog.service()).store
            await wait_for_silence(store, detector, owner.value.decode())

    def _judge_lease(self, record: VmRecord, owner: Entry | None, *, is_off: bool) -> LeaseVerdict:
        """Raises VmConflictError while a node holds the VM's lease."""
        if owner is None or (detector := self._detector()) is None:
            return LeaseVerdict()
        return judge_lease(
            detector,
            record.name,
            owner.value.decode(),
            off_node=record.node if is_off else "",
            confirmed=is_off or self._catalog.is_removed(record.node),
        )

    async def _check_not_taken_over(self, id: VmId) -> None:
        """Name the node that has the VM, since only that one can end its wait for a watchdog."""
        for one in await self._neighbours.query_all():
            if one.state != "answers" or not (vm := one.vms.get(id)):
                continue
            if (wait := vm.get("failover_wait")) and wait["kind"] == "watchdog":
                raise VmConflictError(
                    f"cannot recover {vm['name']} on {self._own.name}",
                    why=f"{one.node.name} has taken the VM over, and waits for its former host's watchdog",
                    remedy=f"to end that wait: novacron vm recover {vm['name']} --on {one.node.name} --node-is-off",
                )
            raise _node_is_up_error(vm["name"], one.node.name, "that node is up")

    async def _host_said_off(self, vm: Vm, request: RecoverVm) -> str:
        """Return the node whose watchdog the local *vm* waits for, unless that shows life."""
        is_to_start = request.node_is_off and request.start and not request.forget
        wait = self._power.state(vm.id).failover_wait
        if not (is_to_start and wait and wait.kind == "watchdog"):
            raise _node_is_up_error(vm.name, self._own.name, "that node is up")
        node = self._late_writes.awaited_host(vm.id)  # The wait may end during the query.
        up = [one for one in await self._neighbours.query_all() if one.state != "silent"]
        detector = self._detector()
        is_up = any(one.node.id == node for one in up) or _peers_that_reach(node, up)
        if not node or is_up or detector is None or node not in detector.failed_nodes():
            raise VmConflictError(
                f"cannot end the wait of {vm.name} for a watchdog",
                why="its former node still responds or renews its lease, so that host may be running"
                if node
                else "a host that has given the VM up, or one that had it earlier, may still write to its disks",
                remedy="wait until the time that `novacron cluster status` shows",
            )
        return node

    async def _check_nodes_down(self, id: VmId, record: VmRecord, *, confirmed: bool) -> list[str]:
        """Return the ids of the VM's former nodes. Raises VmConflictError if one may be up."""
        others = await self._neighbours.query_all()
        up = {one.node.id: one for one in others if one.state != "silent"}
        for one in up.values():
            if one.state == "answers" and one.vms.get(id):
                raise _node_is_up_error(record.name, one.node.name, "that node is up")
        nodes = {record.node: record.node_name}
        if record.destination and record.destination[0] not in up:
            nodes[record.destination[0]] = record.destination[1]
        nodes.pop(self._own.id, None)
        for node, name in nodes.items():
            if node in up and not record.missing:
                raise _node_is_up_error(record.name, name, "that node is up")
            if node not in up and (witnesses := _peers_that_reach(node, list(up.values()))):
                raise _node_is_up_error(record.name, name, f"{witnesses} can still reach that node")
            if not (confirmed or node in up or self._catalog.is_removed(node)):
                raise VmConflictError(
                    f"{record.name} may still be running on {name}",
                    why=f"{name} is unreachable, but VMs without fail-over are not fenced",
                    remedy=f"make sure that the host is off and add --node-is-off, or, if it is permanently lost, run: novacron node remove {name}",
                )
        return list(nodes)

    async def _check_disks_unlocked(self, vm: Vm, record: VmRecord) -> None:
        if volume := await locked_volume(self._pools, vm):
            raise VmConflictError(
                f"{vm.name} may still be running on {record.node_name}",
                why=f"a QEMU process holds the lock, or its host an NFS delegation, on {volume.name} in pool {volume.pool}",
                remedy="power that host off, then wait until the file server's lease on its locks expires, or clear them there",
            )

    async def _spec_from_replica(self, id: str, record: VmRecord) -> tuple[Vm, list[str]]:
        round = next((one for one in self._replica_store.rounds() if one.machine.id == id), None)
        # The holder may have changed without a quorum; otherwise this replica is stale.
        current = round and round.node_name == record.node_name and round.at > record.changed_at
        if round is None or not (current or record.holder == self._own.id):
            holder = record.holder != self._own.id and self._catalog.name_of(record.holder)
            remedy = (
                f"novacron vm recover {record.name} --on {holder}"
                if holder
                else f"bring {record.node_name} back, or import a backup of the VM"
            )
            if round is not None:
                remedy += "; `novacron replica clone` creates a new VM from the older replica"
            raise VmUnavailableError(
                f"{record.name} cannot run on {self._own.name}",
                why="that node has no current replica of the VM",
                remedy=remedy,
            )
        # A replication round also carries spec changes made without a quorum.
        vm = round.machine if round.at > record.changed_at else record.vm()
        copied = {disk.id for disk in round.machine.disks}
        notes = [f"the replica lacks disk {one.name}" for one in vm.disks if one.id not in copied]
        if record.vm().has_lasting_snapshots():
            notes.append("replicas have no snapshots; the VM's former node keeps them in its trash")
        return vm, notes

    async def _run_recover_task(self, context: TaskContext, arguments: RecoverTask) -> None:
        notes: list[str] = []
        if arguments.id not in self._inventory.vms:
            context.progress("checking that no other node runs the VM")
            plan = await self._plan_recovery(arguments)
            if arguments.node_is_off:
                self._check_said_off(plan)
            node, generation = plan.record.node, plan.record.generation
            others = [one for one in plan.former_nodes if one != node]
            former = FormerHosts(
                node, stay_of(node, generation), others=others, is_off=arguments.node_is_off
            )
            await self._takeovers.note_takeover(plan.vm, former)
            # From the claim on, a cancellation would leave the VM on no node.
            with trio.CancelScope(shield=True):
                vm, claimed = await self._claim_vm(plan)
                confirm = partial(self._check_not_overtaken, claimed, vm.id)
                async with self._takeovers.as_only_writer(vm, former, confirm):
                    if not claimed.replicated:
                        await self._catalog.pool_records.write(vm.id, vm.pool, claimed)
                    await self._register_vm(plan.record, vm)
            self._off_hosts.pop(arguments.id, None)
            notes += [*plan.notes, *notes_on_lost_nics(plan.vm, self._inventory.get(vm.id))]
        if (vm := self._inventory.get(arguments.id)).has_late_writes:
            context.progress("waiting until the former host can no longer write to the disks")
            await self._shut_out_late_writes(vm)
        vm = self._inventory.get(arguments.id)
        notes += notes_on_name(away_vms(self._catalog.cluster), vm.name, vm.id)
        if not vm.replicate_seconds:
            await self._layers.merge_if_needed(vm)
        is_overruled = partial(self._has_queued_power_command, vm.id)
        if missed := await self._start_order.wait(vm.id, context.progress, is_overruled):
            notes.append(f"{vm.name} has started before {', '.join(missed)}, which is not ready")
        stays_off = any(task.holding.leaves_vm_off for task in self._tasks.active(vm.id))
        if vm.wanted == "running" and not stays_off and not self._power.state(vm.id).has_qemu:
            context.progress("starting the VM")
            try:
                await self._power.start(vm)
            except VmError as exc:
                await self._inventory.update(vm.id, wanted="stopped")
                raise type(exc)(
                    f"{vm.name} was recovered on {self._own.name} but failed to start",
                    why=f"{exc.what}: {exc.why}" if exc.why else exc.what,
                    remedy=exc.remedy,
                ) from exc
        result: responses.RecoveryResult = {
            "id": vm.id,
            "name": vm.name,
            "node": self._own.name,
            "running": self._power.state(vm.id).has_qemu,
            "copied_at": vm.taken.replica_at if vm.taken else None,
        }
        await context.commit(result={**result, **as_warning(notes)})

    def _has_queued_power_command(self, id: VmId) -> bool:
        queued = (task.holding for task in self._tasks.active(id))
        return any(one.changes_only_power or one.leaves_vm_off for one in queued)

    async def _shut_out_late_writes(self, vm: Vm) -> None:
        try:
            await self._late_writes.shut_out(vm.id)
        except VmError as exc:
            if vm.id not in self._inventory.vms:
                raise
            await self._inventory.update(vm.id, wanted="stopped")
            again = f"`novacron vm start {vm.name}` tries again"
            raise type(exc)(
                f"{vm.name} was recovered on {self._own.name}, but its former host may still write to its disks",
                why=f"{exc.what}: {exc.why}" if exc.why else exc.what,
                remedy=f"{exc.remedy}; {again}" if exc.remedy else again,
            ) from exc

    def _check_not_overtaken(self, claimed: VmRecord, id: VmId) -> None:
        """A node that has stalled since its claim must not lock the VM's next node out."""
        if (now := self._catalog.view().get(id)) and now.generation > claimed.generation:
            raise _concurrent_takeover_error(claimed.name)

    async def _claim_vm(self, plan: _RecoveryPlan) -> tuple[Vm, VmRecord]:
        """Record this node as the VM's owner in the cluster state; return the new spec and record."""
        id, record = plan.vm.id, plan.record
        update: dict[str, object] = {"generation": next_generation(record.generation), "move": None}
        if record.node != self._own.id or plan.awaited:
            update["taken"] = Taken(
                node=record.node,
                node_name=record.node_name,
                at=clock.wall(),
                locks=not plan.lease.has_frozen,
                late_writes=plan.awaited is not None,
                awaited=plan.awaited,
            )
        vm = plan.vm.model_copy(update=update)
        claimed = record.model_copy(
            update={
                "node": self._own.id,
                "node_name": self._own.name,
                "generation": vm.current_generation(),
                "changed_at": clock.wall(),
                "spec": vm.model_dump(mode="json"),
                "missing": False,
            }
        )
        takeover = Takeover(generation=claimed.generation, node_name=self._own.name)
        expected, changes = await self._revoke_lease_changes(id, plan.owner, plan.lease)
        expected.append(VMS.expect(id, plan.revision))
        changes.append(VMS.put(id, claimed.for_shared_state()))
        changes += [TAKEOVERS.put(takeover_key(node, id), takeover) for node in plan.former_nodes]
        if await (await self._cluster_collections()).commit(expected, changes) is None:
            raise _concurrent_takeover_error(vm.name)
        return vm, claimed

    async def _revoke_lease_changes(
        self, id: str, owner: Entry | None, lease: LeaseVerdict
    ) -> tuple[list[Expect], list[Put | Delete]]:
        """Return the conditions and changes that withdraw a VM from the fail-over engine."""
        expected = [Expect(OWNER_PREFIX + id, owner.revision if owner else None)]
        if owner is None:
            return expected, []
        changes: list[Put | Delete] = [Delete(OWNER_PREFIX + id), Delete(SPEC_PREFIX + id)]
        node = owner.value.decode()
        if node not in (UNOWNED, self._own.id):
            changes.append(Put(f"{TAKEN_PREFIX}{node}/{id}", self._own.id.encode()))
            if lease.silence is not None:
                # A fence would start the node's other VMs too, as if its launcher had frozen them.
                expected.append(lease.silence)
            elif lease.has_frozen and self._fence.engine is not None:
                fence = await self._fence.engine.detector.fence(node, confirmed=True)
                expected.append(Expect(HEARTBEAT_PREFIX + node, fence))
            else:
                changes.append(Put(HEARTBEAT_PREFIX + node, FENCED))
        return expected, changes

    async def _register_vm(self, record: VmRecord, vm: Vm) -> None:
        if not record.replicated:
            await self._takeovers.register(failover_spec(record, vm), marked=False)
            return
        async with self._replica_store.promote_replica(vm) as (vm, round):
            taken = vm.taken and vm.taken.model_copy(update={"replica_at": round.at})
            vm = vm.model_copy(update={"taken": taken})
            await self._takeovers.register(Description(machine=vm), marked=False)

    async def _delete_vm_from_catalog(self, context: TaskContext, arguments: ForgetTask) -> None:
        id = arguments.id
        record, revision = await self._read_catalog_record(id)
        await self._wait_for_silence(id)
        owner = await self._read_failover_owner(id)
        lease = self._judge_lease(record, owner, is_off=True)
        await self._check_nodes_down(id, record, confirmed=True)
        # The VM's node is not notified: if it returns, the VM reappears.
        expected = [
            VMS.expect(id, revision),
            Expect(OWNER_PREFIX + id, owner.revision if owner else None),
            *([lease.silence] if lease.silence else []),
        ]
        changes = [VMS.delete(id), Delete(OWNER_PREFIX + id), Delete(SPEC_PREFIX + id)]
        if await (await self._cluster_collections()).commit(expected, changes) is None:
            raise _concurrent_takeover_error(record.name)
        await self._reservations.release_forgotten(id)
        await context.commit(result={"id": id, "name": record.name})

    def node_removed(self, node: str) -> list[responses.VmFate]:
        """Return the outcome for each VM of a removed *node*.

        Records of VMs with disks on that host are deleted; the node republishes them if it rejoins.
        """
        records = {id: one for id, one in self._catalog.view().items() if one.node == node}
        for id, record in records.items():
            if record.leaves_with_node:
                self._catalog.cluster.publish(
                    VMS, id, lambda now: None if now and now.node == node else now
                )
        self.controller.enqueue(*self._start_over(node))
        return sorted(
            starmap(_vm_fate_after_node_removal, records.items()), key=lambda vm: vm["name"].lower()
        )

    async def _recover_due_vms(self, key: str) -> float | None:
        """Recover removed nodes' VMs that fail-over skips: busy, or stopped with a replica."""
        await trio.sleep(DEBOUNCE_SECONDS)
        due = [id for id, record in self._catalog.view().items() if self._needs_recovery(record)]
        self.refusals = {id: why for id, why in self.refusals.items() if id in due}
        self._rounds = self._rounds + 1 if due else 0
        await self._recover_vms_by_rank(due)
        return backoff_seconds(self._rounds) or None

    def _start_over(self, changed: str) -> list[str]:
        """End the back-off, since a change may have lifted a refusal; return the key to enqueue."""
        self._rounds = 0
        return [WHOLE]

    def _needs_recovery(self, record: VmRecord) -> bool:
        return record.fails_over and not record.obstacle and self._catalog.is_removed(record.node)

    def _on_record_change(self, id: VmId) -> list[str]:
        record = self._catalog.view().get(id)
        return self._start_over(id) if record and self._needs_recovery(record) else []

    async def _recover_vms_by_rank(self, ids: Sequence[VmId]) -> None:
        """Recover removed nodes' VMs, each after a delay set by this node's placement rank."""
        ranks: dict[VmId, int | str] = {}
        described, planned = {}, []
        for id in ids:
            try:
                record, _ = await self._read_catalog_record(id)
                stopped_replica = record.replicated and record.spec["wanted"] != "running"
                if not self._needs_recovery(record) or id in self._inventory.vms:
                    continue
                if not stopped_replica and await self._read_failover_owner(id):
                    continue
                plan = await self._plan_recovery(RecoverTask(id=id))
            except NovaCronError as exc:
                ranks[id] = str(exc)
                continue
            planned.append(plan.vm)
            if record.replicated:
                ranks[id] = 0
            else:
                described[id] = failover_spec(plan.record, plan.vm).encode()
        if described:
            ranks |= await self._takeovers.rank_vms(described, (), {})
        began = trio.current_time()
        self.refusals |= {id: why for id, why in ranks.items() if isinstance(why, str)}
        turns = start_ranks(planned)  # One at a time, so none may wait for a later one.
        due = sorted((turns[id], rank, id) for id, rank in ranks.items() if isinstance(rank, int))
        for _, rank, id in due:
            await trio.sleep_until(began + rank * RANK_DELAY_SECONDS)
            if (known := self._catalog.view().get(id)) is None or not self._needs_recovery(known):
                continue
            try:
                task = await self._tasks.enqueue(
                    RecoverTask(id=id), known.name, holds=[id], resumes=True
                )
                check_done(await self._tasks.wait_ended(task.id))
            except NovaCronError as exc:
                self.refusals[id] = str(exc)


def failover_spec(record: VmRecord, vm: Vm) -> Description:
    return Description(
        machine=vm,
        images=record.boot_images(),
        pool_ids=record.pool_ids,
        pool_stamps=record.pool_stamps,
        node=record.node,
    )


def _vm_fate_after_node_removal(id: str, record: VmRecord) -> responses.VmFate:
    return {
        "id": id,
        "name": record.name,
        "fate": "lost" if record.obstacle else "restarts" if record.fails_over else "recoverable",
        "why": record.obstacle,
    }


def _peers_that_reach(node: str, up: Sequence[Neighbour]) -> str:
    """Return the names of the peers that can still reach *node*, comma-separated."""
    return ", ".join(one.node.name for one in up if one.host is not None and node in one.host.sees)


def _recover_arguments(id: VmId, request: RecoverVm) -> RecoverTask:
    return RecoverTask(id=id, node_is_off=request.node_is_off, start=request.start)


def _node_is_up_error(name: str, node_name: str, why: str) -> VmConflictError:
    return VmConflictError(
        f"cannot recover {name} from {node_name}",
        why=why,
        remedy=f"migrate the VM instead: novacron vm migrate {name} --to NODE",
    )


def _concurrent_takeover_error(name: str) -> VmConflictError:
    return VmConflictError(
        f"cannot recover {name}",
        why="another node has taken over or changed the VM in the meantime",
        remedy="find the VM with `novacron vm list`",
    )
