"""Has the machines of this node survive it, from when the cluster has a state that outlives a node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Final

import trio

from novacron.component import JsonObject
from novacron.config.schema import OrchestrationSettings
from novacron.environment.machine import Machine as Host
from novacron.environment.probes.system import virtualisation
from novacron.orchestration.failover.engine import Failover
from novacron.orchestration.failover.hosted import POWER, HostedMachines
from novacron.orchestration.hosts.neighbours import Neighbours
from novacron.orchestration.hosts.own import OwnHost
from novacron.orchestration.parts import Parts
from novacron.orchestration.replication.service import Replication
from novacron.orchestration.tasks.queue import Task
from novacron.orchestration.vms.survival import unfenced
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron.cluster.state.component import State
    from novacron.cluster.state.service import Service

KEEPERS: Final = 3
"""Nodes that have to keep the shared state, so that one of them can be lost."""
PATIENCE: Final = 20.0
"""Seconds that a task waits until it is known whether its machine is this node's."""


class FailoverService:
    """
    Args:
      company: Returns once this node knows another.
    """

    def __init__(
        self,
        parts: Parts,
        own: OwnHost,
        neighbours: Neighbours,
        replication: Replication,
        settings: OrchestrationSettings,
        state: State | None,
        company: Callable[[], Awaitable[None]],
    ) -> None:
        self._parts = parts
        self._neighbours = neighbours
        self._state = state
        self._company = company
        self._hosted = HostedMachines(parts, own, neighbours, replication, settings)
        self._replication = replication
        self._engine: Failover | None = None
        self._hypervisor = "none"
        self._begun = trio.Event()

    async def open(self) -> None:
        """From here on no machine starts here that another node may have. Raises DatabaseError."""
        await self._hosted.open()
        await self._replication.open()
        self._hypervisor = (await trio.to_thread.run_sync(virtualisation, Host()))["kind"]
        self._parts.power.deadline = self._deadline
        self._parts.tasks.before = self._before
        self._parts.agent.settled = self._settled
        self._parts.machines.exposed = self.exposed
        self._parts.machines.shared = self._shared

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._replication.run)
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
        engine = Failover(service.store, node, self._hosted, lambda: why_not(service))
        self._engine = engine
        self._begun.set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(engine.run)
            position: int | None = None
            while True:
                found = await self._parts.events.read(position, 60.0, "vm")
                position = found["next"]
                engine.changed()

    async def leave(self) -> None:
        """This node stops, and is to be back."""
        if self._engine is not None:
            await self._engine.leave()

    # --- What others ask -----------------------------------------------------------------------------

    def _deadline(self, id: str, name: str) -> float | None:
        if self._engine is not None:
            return self._engine.deadline(id, name)
        if id in self._hosted.marked():
            raise VmUnavailableError(
                f"{name} may run on another node by now",
                why="this node has not reached the state that the cluster shares since it was started",
                remedy="`novacron cluster status` says who keeps it",
            )
        return None

    async def _settled(self, id: str) -> None:
        if id in self._hosted.marked():
            await self._begun.wait()
            assert self._engine is not None
            await self._engine.settled(id)

    async def _shared(self, machine: Vm) -> None:
        if machine.id in self._hosted.marked():
            with trio.move_on_after(PATIENCE):
                await self._begun.wait()
            if self._engine is None:
                self._deadline(machine.id, machine.name)
            else:
                await self._engine.shared(machine.id, machine.name)

    async def _before(self, task: Task) -> None:
        """A task that changes a machine has exclusive use of it: another node would start it from half
        of the change."""
        for id in task.holds:
            await self._replication.give_way(id)
            if id in self._hosted.marked():
                with trio.move_on_after(PATIENCE):
                    await self._settled(id)
                if task.kind not in POWER:
                    self._deadline(id, task.subject)
                    assert self._engine is not None
                    await self._engine.let_go(id, task.subject)

    def exposed(self, machine: Vm) -> str:
        """Why no other node would start *machine* now, although it is to; else empty."""
        if machine.on_node_loss != "restart":
            return ""
        if why := self._hosted.obstacle(machine):
            return why
        if machine.replicate_seconds and not self._replication.holder(machine.id):
            return "no other node has a replica of it yet"
        if self._engine is None:
            return "this node knows no other"
        return self._engine.why_not() or self._engine.exposed(machine.id)

    def limits(self) -> JsonObject:
        """The limits of this host's fence, if any machine here depends on it."""
        if all(one.on_node_loss == "wait" for one in self._parts.inventory.machines.values()):
            return {}
        return {"not_fenced_against": unfenced(self._hypervisor)}

    def doubtful(self) -> Collection[str]:
        """Ids of nodes that have fallen silent with too many others: a person has to say whether they are off."""
        return () if self._engine is None else self._engine.lookout.doubtful()

    async def give_up(self, node: str) -> None:
        """A person says that *node* is gone for good: its machines may start elsewhere.

        Raises StateError: nobody can be told.
        """
        if self._engine is not None and not self._engine.why_not():
            await self._engine.lookout.fence(node, sure=True)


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
