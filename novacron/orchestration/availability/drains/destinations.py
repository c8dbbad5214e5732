"""Chooses the node to which a drain migrates each VM."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import Use
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.migration.source import MigrationSource
from novacron.orchestration.migration.timetable import slow_link_nodes
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.candidates import build_fleet as fleet_of
from novacron.orchestration.scheduler.candidates import host_of_neighbour, need_of
from novacron.orchestration.vms.lifetimes import LifetimePredictor
from novacron.record import Record
from novacron.vm.live.ejections import DAMAGE
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron.placement.core import Fleet
    from novacron.placement.hosts import Need


class Placement(Record):
    node: Node | None
    why: str
    """A drawback of the chosen node, or why there is none."""
    may_change: bool = False
    """Whether an unreachable node might accept the VM later."""
    need: Need | None = None
    """What is reserved on the node."""
    stored_bytes: int = 0
    """What the VM takes in the node's pools."""


class DrainDestinations:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        nodes: NodeServices,
        learner: LifetimePredictor,
        migration: MigrationSource,
    ) -> None:
        self._own = nodes.own
        self._learner = learner
        self._power = host.power
        self._hypervisor = host.hypervisor
        self._migration = migration
        self._neighbours = nodes.neighbours
        self._departures = nodes.departures
        self._peers = context.peers
        self._fill_to = context.settings.fill_to

    async def choose(self, vm: Vm, fleet: Fleet) -> Placement:
        """Choose a node that accepts the VM and reserve its capacity in *fleet*."""
        departed = self._departures.departed
        if vm.on_node_loss == "restart" and self._departures.has_quorum_gone():
            return Placement(None, "the quorum ends, because most voters are shutting down")
        own = await self._own.status()
        runs = self._power.state(vm.id).has_qemu
        running = await self._hypervisor.hardware(vm) if runs else None
        need = need_of(self._power.at_committed_size(vm), own, runs=runs, running=running)
        if runs:
            need = need._replace(life=self._learner.class_and_age(vm))
        # A host's reserve is used last, but must not prevent the drains of an upgrade.
        need = need._replace(uses_reserve=True, spares_reserve=True)
        decision = fleet.decide(need)
        beside = ""
        if not decision.candidates:
            # Ignore anti-affinity during the maintenance: `undrain` migrates the VM back.
            decision = fleet.decide(need._replace(apart=False))
            beside = "violates an anti-affinity rule because no other node fits"
        if offline := await self._migration.must_restart(vm.id):
            beside = "; ".join(filter(None, [beside, f"is restarted there: {DAMAGE}"]))
        others = self._neighbours.cached()
        refusals = [f"{one.node.name}: it shuts down" for one in others if one.node.id in departed]
        may_change = any(one.state == "silent" and one.node.id not in departed for one in others)
        ids = [one.host.id for one in decision.candidates]
        if slow := await slow_link_nodes(self._peers, ids, vm.memory_bytes):
            decision = fleet.decide(need._replace(apart=not beside, slow_links=slow))
        for candidate in decision.candidates:
            host = candidate.host
            try:
                size = await self._migration.plan(
                    MigrateVm(vm=vm.id, to=host.id, offline=offline), Use.DRAIN
                )
            except NovaCronError as exc:
                refusals.append(f"{host.name}: {exc}")
                may_change |= exc.retryable or isinstance(exc, NetworkError)
                continue
            fleet.add_vm(need, fleet.host_index(host.id))
            if candidate.costs.get("reserve"):
                beside = beside or "takes memory that the host keeps back for itself"
            return Placement(Node(host.id, host.name), beside, need=need, stored_bytes=size)
        names = {host.id: host.name for host in fleet.hosts}
        refusals += [f"{names[id]}: {why}" for id, why in decision.excluded.items()]
        return Placement(None, "; ".join(refusals) or "the cluster has no other node", may_change)

    async def build_fleet(self, to: str | None) -> Fleet:
        """Build the placement view of the nodes that a drain may migrate VMs to."""
        only = await self._peers.find_node(to) if to else None
        neighbours = await self._neighbours.query_all()
        hosts = [
            host_of_neighbour(one, needs_forwarding=False)
            for one in neighbours
            if only is None or one.node.id == only.id
            if one.node.id not in self._departures.departed
        ]
        fleet = await fleet_of(hosts, self._fill_to)
        await self._learner.predict(fleet, {one.node.id: one.vms for one in neighbours})
        return fleet
