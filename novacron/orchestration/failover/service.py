"""Runs fail-over for this node's VMs once the cluster state can tolerate a node loss."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Final

import trio

from novacron.component import JsonObject
from novacron.environment.host_files import HostFiles as Host
from novacron.environment.probes.system import probe_virtualisation
from novacron.orchestration.catalog.service import VmCatalog
from novacron.orchestration.containment import keep_running
from novacron.orchestration.failover.engine import Failover
from novacron.orchestration.failover.fence import QUORUM_WAIT_SECONDS, ClusterFence
from novacron.orchestration.failover.forecast import FailoverForecast
from novacron.orchestration.failover.hosted import POWER_TASKS, HostedVms
from novacron.orchestration.failover.ownership import VmOwnership
from novacron.orchestration.failover.recovery import VmRecovery
from novacron.orchestration.failover.stranded import StrandedVms
from novacron.orchestration.hosts.neighbours import Neighbours
from novacron.orchestration.pools.proofs import PoolSharingProofs
from novacron.orchestration.replication.service import Replication
from novacron.orchestration.vms.failover_checks import fencing_gaps
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import check_not_handed_over
from novacron.tasks.events import Events
from novacron.tasks.queue import Task

if TYPE_CHECKING:
    from novacron.cluster.state.component import StateComponent
    from novacron.cluster.state.service import ClusterStateService

MIN_VOTERS: Final = 3


class FailoverService:
    """Runs fail-over, replication and recovery on this node."""

    def __init__(
        self,
        events: Events,
        inventory: Inventory,
        fence: ClusterFence,
        hosted: HostedVms,
        neighbours: Neighbours,
        replication: Replication,
        proofs: PoolSharingProofs,
        catalog: VmCatalog,
        ownership: VmOwnership,
        recovery: VmRecovery,
        forecast: FailoverForecast,
        stranded: StrandedVms,
        state: StateComponent | None,
        wait_for_peer: Callable[[], Awaitable[None]],
    ) -> None:
        self._events = events
        self._inventory = inventory
        self._fence = fence
        self._neighbours = neighbours
        self._state = state
        self._wait_for_peer = wait_for_peer
        self._hosted = hosted
        self._replication = replication
        self._proofs = proofs
        self._catalog = catalog
        self._ownership = ownership
        self.recovery = recovery
        self.forecast = forecast
        self.stranded = stranded
        self._hypervisor = "none"

    async def open(self) -> None:
        """Initialise fail-over. Call after the node's records have been loaded."""
        self._replication.open()
        await self._catalog.pool_records.open()
        self._ownership.start_grace_period()
        self._fence.ownership = self._ownership
        self.forecast.serve_obstacle_queries()
        self._hypervisor = (await trio.to_thread.run_sync(probe_virtualisation, Host()))["kind"]

    async def run(self) -> None:
        """Run replication, the VM catalog, ownership checks, recovery and the fail-over engine."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._replication.run)
            nursery.start_soon(keep_running, "publish VM records", self._catalog.run)
            nursery.start_soon(keep_running, "drop VMs that other nodes own", self._ownership.run)
            nursery.start_soon(keep_running, "recover VMs of removed nodes", self.recovery.run)
            await self._run_failover_engine()

    async def _run_failover_engine(self) -> None:
        if self._state is None:
            return
        if not self._hosted.marked_ids():
            await self._wait_for_peer()
        service = await self._state.service()
        if self._hosted.marked_ids():
            # An empty local state file would wrongly imply that no other node runs these VMs.
            await service.in_cluster.wait()
        node = self._neighbours.own.id
        engine = Failover(
            service.store,
            node,
            self._hosted,
            lambda: why_no_failover(service),
            removed=lambda: service.network.members.removed,
            vm_has_left=self._ownership.has_left,
        )
        self._fence.connect(engine)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(engine.run)
            nursery.start_soon(
                keep_running, "probe shared pools", lambda: self._proofs.run(engine.other_owners)
            )
            while True:
                position = self._events.number - 1
                await self._events.read(position, 60.0, "vm")
                engine.notify_changed(self._events.subjects_since(position, "vm"))

    async def leave(self) -> None:
        """Suspend fail-over of this node's VMs for a planned shutdown."""
        if self._fence.engine is not None:
            await self._fence.engine.leave()

    async def before_task(self, task: Task) -> None:
        """Pause a VM's replication and fail-over, so no node starts it half-changed by *task*."""
        for id in task.holds:
            if (vm := self._inventory.vms.get(id)) and task.kind != "vm.settle":
                # If the task was queued behind a migration, the destination may own the VM now.
                check_not_handed_over(vm)
            await self._replication.pause_for_task(id)
            if id in self._hosted.marked_ids():
                with trio.move_on_after(QUORUM_WAIT_SECONDS):
                    await self._fence.wait_settled(id)
                if task.kind not in POWER_TASKS:
                    self._fence.deadline(id, task.subject)
                    assert self._fence.engine is not None
                    await self._fence.engine.release_vm(id, task.subject)

    def fencing_limits(self) -> JsonObject:
        """Return the failures that fencing on this host misses, if any local VM relies on it."""
        if all(one.on_node_loss == "wait" for one in self._inventory.vms.values()):
            return {}
        return {"not_fenced_against": fencing_gaps(self._hypervisor)}

    def suspect_nodes(self) -> Collection[str]:
        """Return the ids of silent nodes that an operator must confirm off: too many are silent."""
        return () if self._fence.engine is None else self._fence.engine.detector.unconfirmed_nodes()

    async def declare_lost(self, node: str) -> None:
        """Fence a *node* declared lost so its VMs fail over; StateError without a quorum."""
        if self._fence.engine is not None and not self._fence.engine.why_unavailable():
            await self._fence.engine.detector.fence(node, confirmed=True)


def why_no_failover(service: ClusterStateService) -> str:
    """Return why the cluster state cannot tolerate a node loss, or an empty string if it can."""
    if service.external:
        return ""
    if service.mode.forced:
        return service.mode.gossip_reason
    voters = service.voter_list.current
    count = len(voters.nodes) if voters is not None else 0
    if voters is not None and voters.engine == "etcd" and count >= MIN_VOTERS:
        return ""
    return f"at least {MIN_VOTERS} voters are needed to tolerate a node loss, but the cluster has {count}"
