"""Has the machines of this node survive it, from when the cluster has a state that outlives a node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Final

import trio

from novacron.component import JsonObject
from novacron.environment.machine import Machine as Host
from novacron.environment.probes.system import virtualisation
from novacron.orchestration.catalog.service import Catalog
from novacron.orchestration.containment import keep_running
from novacron.orchestration.events import Events
from novacron.orchestration.failover.engine import Failover
from novacron.orchestration.failover.fence import QUORUM_WAIT_SECONDS, ClusterFence
from novacron.orchestration.failover.forecast import Forecast
from novacron.orchestration.failover.hosted import POWER, HostedMachines
from novacron.orchestration.failover.ownership import Ownership
from novacron.orchestration.failover.recovery import Recovery
from novacron.orchestration.failover.stranded import StrandedVms
from novacron.orchestration.hosts.neighbours import Neighbours
from novacron.orchestration.pools.proofs import SharingProofs
from novacron.orchestration.replication.service import Replication
from novacron.orchestration.tasks.queue import Task
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import check_here
from novacron.orchestration.vms.survival import unfenced

if TYPE_CHECKING:
    from novacron.cluster.state.component import State
    from novacron.cluster.state.service import Service

KEEPERS: Final = 3
"""Nodes that have to keep the shared state, so that one of them can be lost."""


class FailoverService:
    """
    Args:
      company: Returns once this node knows another.
    """

    def __init__(
        self,
        events: Events,
        inventory: Inventory,
        fence: ClusterFence,
        hosted: HostedMachines,
        neighbours: Neighbours,
        replication: Replication,
        proofs: SharingProofs,
        catalog: Catalog,
        ownership: Ownership,
        recovery: Recovery,
        forecast: Forecast,
        stranded: StrandedVms,
        state: State | None,
        company: Callable[[], Awaitable[None]],
    ) -> None:
        self._events = events
        self._inventory = inventory
        self._fence = fence
        self._neighbours = neighbours
        self._state = state
        self._company = company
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
        """Call once the node's records have been read."""
        self._replication.open()
        await self._catalog.pool_records.open()
        self._ownership.open()
        self._fence.ownership = self._ownership
        self.forecast.serve()
        self._hypervisor = (await trio.to_thread.run_sync(virtualisation, Host()))["kind"]

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._replication.run)
            nursery.start_soon(keep_running, "publish VM records", self._catalog.run)
            nursery.start_soon(keep_running, "give up VMs of other nodes", self._ownership.run)
            nursery.start_soon(keep_running, "recover VMs of removed nodes", self.recovery.run)
            await self._run_engine()

    async def _run_engine(self) -> None:
        if self._state is None:
            return
        if not self._hosted.marked():
            await self._company()
        service = await self._state.service()
        if self._hosted.marked():
            # An empty file of this node would say that no other node runs its fail-over VMs.
            await service.in_cluster.wait()
        node = self._neighbours.own.id
        engine = Failover(
            service.store,
            node,
            self._hosted,
            lambda: why_not(service),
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
                engine.changed(self._events.subjects_since(position, "vm"))

    async def leave(self) -> None:
        """This node stops, and is to be back."""
        if self._fence.engine is not None:
            await self._fence.engine.leave()

    # --- What others ask -----------------------------------------------------------------------------

    async def before_task(self, task: Task) -> None:
        """A task that changes a machine has exclusive use of it: another node would start it from half
        of the change."""
        for id in task.holds:
            if (vm := self._inventory.machines.get(id)) and task.kind != "vm.settle":
                # It was queued behind a migration, and the destination may have the VM.
                check_here(vm)
            await self._replication.give_way(id)
            if id in self._hosted.marked():
                with trio.move_on_after(QUORUM_WAIT_SECONDS):
                    await self._fence.wait_settled(id)
                if task.kind not in POWER:
                    self._fence.deadline(id, task.subject)
                    assert self._fence.engine is not None
                    await self._fence.engine.let_go(id, task.subject)

    def limits(self) -> JsonObject:
        """The limits of this host's fence, if any machine here depends on it."""
        if all(one.on_node_loss == "wait" for one in self._inventory.machines.values()):
            return {}
        return {"not_fenced_against": unfenced(self._hypervisor)}

    def doubtful(self) -> Collection[str]:
        """Ids of nodes that have fallen silent with too many others: a person has to say whether they are off."""
        return () if self._fence.engine is None else self._fence.engine.lookout.doubtful()

    async def give_up(self, node: str) -> None:
        """A person says that *node* is gone for good: its machines may start elsewhere.

        Raises StateError: nobody can be told.
        """
        if self._fence.engine is not None and not self._fence.engine.why_not():
            await self._fence.engine.lookout.fence(node, sure=True)


def why_not(service: Service) -> str:
    """Why the cluster's state would not outlive a node; empty: it would."""
    if service.outside:
        return ""
    if service.mode.chosen:
        return service.mode.why_gossip
    keepers = service.keepers.current
    count = len(keepers.nodes) if keepers is not None else 0
    if keepers is not None and keepers.engine == "etcd" and count >= KEEPERS:
        return ""
    return f"{KEEPERS} nodes have to keep the shared state, so that one can be lost: {count} do"
