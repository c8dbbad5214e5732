"""Has the protections that name a VM follow it through renames and restores.

Only the node of the VM writes, since any other may know an older name.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from novacron.cluster.state.errors import StateUnavailableError
from novacron.orchestration.frame.controller import WHOLE, Controller
from novacron.orchestration.frame.records.pairings import PAIRINGS
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.neighbours import Neighbour, Neighbours
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.census import ARRIVAL_SECONDS, take_census
from novacron.orchestration.sites.protection import selection
from novacron.orchestration.sites.protection.records import PROTECTIONS, Protection


class NamedVms:
    def __init__(self, host: Host, context: NodeContext, neighbours: Neighbours) -> None:
        self._neighbours = neighbours
        self._local, self._own, self._cluster = host.inventory.vms, context.own, context.cluster
        self.controller = Controller(
            "follow the VMs that protections name",
            self._reconcile,
            watches=[
                context.cluster.watch(collection, lambda key: [WHOLE])
                for collection in (PROTECTIONS, PAIRINGS, VMS)
            ],
            resync=ARRIVAL_SECONDS,
            after=context.cluster.wait_synchronized,
            expected=(StateUnavailableError,),
        )

    async def _reconcile(self, key: str) -> None:
        for protection in self._candidates():
            if self._followed((), protection) != protection:
                await self._cluster.refresh()  # The original may only seem to be gone.
                # The catalog may not yet have a VM that has just come back from another site.
                asked = await self._neighbours.query_all(vms_only=True)
                follow = partial(
                    self._followed, [node for node in asked if node.state == "answers"]
                )
                collections = await self._cluster.start()
                await collections.update(PROTECTIONS, protection.key, follow)

    def _candidates(self) -> list[Protection]:
        """Return those that may need a change. It spares most events a census of all VMs."""
        if not (naming := [one for one in self._cluster.view(PROTECTIONS).values() if one.vms]):
            return []
        local = take_census(self._cluster, self._own, self._local, records={})
        return [one for one in naming if local.follow(one.vms) != one.vms]

    def _followed(
        self, nodes: Sequence[Neighbour], protection: Protection | None
    ) -> Protection | None:
        census = take_census(self._cluster, self._own, self._local, nodes)
        existing = self._cluster.view(PROTECTIONS).values()
        return protection and selection.followed(protection, existing, census, self._own.id)
