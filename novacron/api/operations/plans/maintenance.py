"""What a cordon, a drain or a rebalance would change."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from novacron.api.operations.operation import Group
from novacron.orchestration.availability.drains.component import Drains
from novacron.orchestration.availability.failover.component import VmFailover
from novacron.orchestration.host.promises import Change
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.promises.component import Promises

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.availability.drains.requests import DrainNode, Rebalance
    from novacron.orchestration.frame.peers import Node
    from novacron.orchestration.frame.requests import Cordon
    from novacron.units import VmId

MAX_CHECKED_VMS: Final = 500
"""A cordon concerns the fail-over of every other node's VMs. Only its dry run waits for thousands."""


class Changes(Group):
    async def node_cordon(self, caller: Caller, request: Cordon) -> Change:
        return self._bounded(self._of_cordon())

    async def node_drain(self, caller: Caller, request: DrainNode) -> Change:
        drainer = (await self._use(Drains)).drainer

        async def describe() -> Change:
            return await self.of_drain(request, await drainer.destinations(request))

        if request.for_shutdown:
            # The host has no time to spare, and its VMs return with it.
            return Change(refine=describe)
        return self._bounded(await describe())._replace(check=drainer.check_idle)

    async def cluster_rebalance(self, caller: Caller, request: Rebalance) -> Change:
        rebalancer = (await self._use(Drains)).rebalancer

        async def without_refused() -> Change:
            _, destinations = await rebalancer.plan(request, caller.principal)
            return await self.of_migrations(destinations)

        # Asking the nodes takes a second for each VM, for which only a dry run has the time.
        change = await self.of_migrations(await rebalancer.unchecked_destinations(request))
        return change._replace(check=rebalancer.check_idle, refine=without_refused)

    async def of_drain(self, request: DrainNode, destinations: Mapping[VmId, Node]) -> Change:
        migrations = await self.of_migrations(destinations)
        if request.for_shutdown and not destinations:
            return migrations
        if not destinations:
            return self._of_cordon()
        return self._of_cordon()._replace(
            vms=migrations.vms, unknown=migrations.unknown, components=()
        )

    async def of_migrations(self, destinations: Mapping[VmId, Node]) -> Change:
        """All at once, so that two VMs which follow each other to one node lose nothing."""
        known = (await self._use(Promises)).vms
        vms = {
            id: vm._replace(node=node.id, node_name=node.name)
            for id, node in destinations.items()
            if (vm := known.get(id))
        }
        unknown = [
            f"what a VM loses on {node.name} is not known, as this node has no record of {id}"
            for id, node in destinations.items()
            if id not in vms
        ]
        return Change(vms=vms, unknown=unknown)

    def _of_cordon(self) -> Change:
        context = self._orchestration.context
        # A VM with a replica fails over to that node even if it is cordoned.
        concerns = [
            id
            for id, record in context.cluster.view(VMS).items()
            if record.node != context.own.id
            if record.spec.get("on_node_loss") == "restart"
            if not record.spec.get("replicate_seconds")
        ]
        return Change(
            cordoned_nodes=[context.own.id], concerns=concerns, components=[VmFailover.name]
        )

    def _bounded(self, change: Change) -> Change:
        """Leave it to the dry run to check more VMs than the operation itself can wait for."""
        if len(change.concerns) <= MAX_CHECKED_VMS:
            return change

        async def complete() -> Change:
            return change

        note = (
            f"the {len(change.concerns)} VMs with fail-over on other nodes are checked only by a dry run; "
            f"`novacron vm check` names those that could only go to {self._orchestration.context.own.name}"
        )
        return change._replace(concerns=(), notes=[note], refine=complete)
