"""Constructs the fence, and runs its engine once the cluster state can tolerate a node loss."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import TYPE_CHECKING

import trio

from novacron.cluster.state.tolerance import why_no_failover
from novacron.component import JsonObject, NodeState
from novacron.environment.host_files import HostFiles
from novacron.environment.probes.system import probe_virtualisation
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.fence.cluster_fence import (
    QUORUM_WAIT_SECONDS,
    ClusterFence,
)
from novacron.orchestration.fence.engine import Failover
from novacron.orchestration.fence.former_hosts import FormerHostWrites
from novacron.orchestration.fence.guards import VmGuards
from novacron.orchestration.fence.hosted import HostedVms
from novacron.orchestration.fence.late_writes import LateWrites
from novacron.orchestration.fence.migrations import MigrationFence
from novacron.orchestration.fence.ownership import VmOwnership
from novacron.orchestration.fence.quorum_check import QuorumCheck
from novacron.orchestration.fence.start_order import StartOrder
from novacron.orchestration.frame.controller import BackgroundWork, Loop
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import keeps_failover
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.failover_checks import fencing_gaps
from novacron.orchestration.host.fence import Fence, shares_volumes
from novacron.orchestration.host.power import check_not_handed_over
from novacron.orchestration.nodes.neighbours import Neighbour
from novacron.orchestration.nodes.vm_catalog.service import VmCatalog
from novacron.orchestration.vms.wiring import VmServices
from novacron.tasks.queue import Task
from novacron.tasks.record import ENDED
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService


class FenceServices(FeatureServices):
    """Needs no degradable component, so none can keep the lease from being renewed."""

    def __init__(
        self,
        host: Host,
        context: NodeContext,
        vms: VmServices,
        query_neighbours: Callable[[], Awaitable[Sequence[Neighbour]]],
        wait_for_peer: Callable[[], Awaitable[None]],
        is_planned_absence: Callable[[str], bool],
    ) -> None:
        self._host = host
        self._context = context
        self._wait_for_peer = wait_for_peer
        status = vms.replica_status
        self.guards = VmGuards(host, context)
        self.fence = ClusterFence(host.records, host.inventory, host.pools, status, self.guards)
        self.catalog = VmCatalog(host, context.own, context.peers, status.holder, context.cluster)
        former_hosts = FormerHostWrites(host, context.peers, context.own.id)
        self.late_writes = LateWrites(
            host,
            Fence(context.hooks).confirm_lease,
            former_hosts,
            self.guards.fences,
        )
        self.ownership = VmOwnership(
            host,
            context.own,
            self.catalog,
            query_neighbours,
            lambda: self.fence.marked,
            lambda id: self.hosted.drop(id),
            self.late_writes.shut_out,
        )
        self.start_order = StartOrder(host, context, self.catalog, query_neighbours)
        self.hosted: HostedVms = HostedVms(
            host,
            context,
            vms,
            self.fence,
            self.catalog,
            self.ownership,
            self.late_writes,
            self.start_order,
        )
        self.hosted.is_planned_absence = is_planned_absence
        self.migrations = MigrationFence(self.fence, self.hosted, self.fence.release)
        self.quorum = QuorumCheck(context, self.fence, self.ownership)
        self.stalled_guests = vms.stalled_guests
        self._hypervisor = "none"

    async def open(self) -> None:
        await self.fence.open()
        await self.catalog.pool_records.open()
        self.ownership.start_grace_period()
        found = await trio.to_thread.run_sync(probe_virtualisation, HostFiles())
        self._hypervisor = found["kind"]

    @property
    def health_problem(self) -> str:
        return self.fence.health_problem

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            Loop("renew the lease", self._hold_lease),
            self.catalog.controller,
            self.catalog.pool_controller,
            self.ownership.controller,
            self.guards.controller,
            self.guards.barrier_controller,
        )

    async def _hold_lease(self) -> None:
        if self._context.state is None:
            return
        if not self.fence.marked:
            await self._wait_for_peer()
        await self._context.cluster.start()
        await self._context.cluster.run_with_service(self._run_engine)

    async def _run_engine(self, service: ClusterStateService) -> None:
        events = self._host.events
        if self.fence.marked:
            # An empty local state file would wrongly imply that no other node runs these VMs.
            await service.in_cluster.wait()
        engine = Failover(
            service.store,
            self._context.own.id,
            self.hosted,
            lambda: why_no_failover(service),
            removed=lambda: service.network.members.removed,
        )
        # Or VMs that an earlier engine has reported frozen would never be reported resumed.
        engine.is_frozen = self.fence.engine is not None and self.fence.engine.is_frozen
        service.server.on_commit = engine.detector.note_revision
        engine.publisher.on_published = self.hosted.note_published
        cut_off = sorted(self._host.power.owed_starts.ids) if self.fence.engine else []
        self.fence.connect(engine)
        if self._context.view.state is NodeState.STOPPING:
            await engine.leave()  # The drain found no engine to tell.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(engine.run)
            for id in cut_off:
                nursery.start_soon(self._resume_start, engine, id)
            while True:
                position = events.number - 1
                await events.read(position, 60.0, "vm")
                changed = events.subjects_since(position, "vm")
                engine.publisher.notify_changed(None if changed is None else [*map(VmId, changed)])

    async def _resume_start(self, engine: Failover, id: VmId) -> None:
        """Start a VM that an earlier engine has taken over, and whose start has ended with that."""
        await engine.wait_settled(id)
        if id in self.fence.marked and id in self._host.power.owed_starts.ids:
            engine.start_soon(id)

    async def leave(self) -> None:
        """Suspend fail-over of this node's VMs for a planned shutdown."""
        if self.fence.engine is not None:
            await self.fence.engine.leave()

    async def before_task(self, task: Task) -> None:
        """Pause a VM's replication, and its fail-over if a node could start it half-changed."""
        for id in map(VmId, task.holds):
            await self.hosted.wait_started(id)
            if (vm := self._host.inventory.vms.get(id)) and task.holding.effect != "settle":
                # If the task was queued behind a migration, the destination may own the VM now.
                check_not_handed_over(vm)
            if task.holding.failover != "stays" and not task.holding.leaves_vm_off:
                await self.late_writes.shut_out(id)
            await self._host.power.claims.grant(task, id)
            if task.holding.failover == "competes" and not self._runs_other_rollback(task, id):
                if task.holding.effect == "send" and task.state not in ENDED:
                    with trio.move_on_after(QUORUM_WAIT_SECONDS):
                        await self.fence.wait_settled(id)
                    self.fence.deadline(id, task.subject)
            elif id in self.fence.marked:
                with trio.move_on_after(QUORUM_WAIT_SECONDS):
                    await self.fence.wait_settled(id)
                if task.holding.failover == "stays":
                    continue
                self.fence.deadline(id, task.subject)
                # Without QEMU, qemu-img would change the volumes, and nothing fences that.
                is_unfenced = vm and shares_volumes(vm) and not self._host.power.state(id).has_qemu
                # Until its release, a takeover would use a spec to which no task publishes.
                is_switched_off = vm and vm.on_node_loss != "restart"
                if is_unfenced or is_switched_off or not keeps_failover(task.kind, vm):
                    await self.fence.withdraw(id, task.subject, task.id)

    def _runs_other_rollback(self, task: Task, id: VmId) -> bool:
        """Return whether a migration begins by undoing another task, which may change volumes."""
        pending = self._host.tasks.pending_rollback(id)
        is_other = pending is not None and pending.holding.failover != "competes"
        return is_other and task.holding.effect == "send"

    def fencing_limits(self) -> JsonObject:
        """Return the failures that fencing on this host misses, if any local VM relies on it."""
        vms = [one for one in self._host.inventory.vms.values() if one.on_node_loss != "wait"]
        if not vms:
            return {}
        fences = {one.kind for one in map(self.guards.fencing_of, vms) if one}
        return {"not_fenced_against": fencing_gaps(self._hypervisor, fences)}

    def suspect_nodes(self) -> Collection[str]:
        """Return the ids of silent nodes that an operator must confirm off: too many are silent."""
        return () if self.fence.engine is None else self.fence.engine.detector.unconfirmed_nodes()

    def other_owners(self) -> Collection[str]:
        """Return the ids of the other nodes that own a fail-over VM."""
        return () if self.fence.engine is None else self.fence.engine.other_owners()

    async def declare_lost(self, node: str) -> None:
        """Fence a *node* declared lost so its VMs fail over; StateError without a quorum."""
        if self.fence.engine is not None and not self.fence.engine.why_unavailable():
            await self.fence.engine.detector.fence(node, confirmed=True)
