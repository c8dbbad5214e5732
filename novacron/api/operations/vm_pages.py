"""Builds one page of VMs. Only their ids are gone through; the entries are those of the page."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from novacron.api.operations.remote_vms import list_remote_vms
from novacron.orchestration.nodes.vm_history.listings import Listings
from novacron.parsing.project_names import project_of
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.lists.page import WantedPage
    from novacron.orchestration.host.context import NodeContext
    from novacron.orchestration.host.inventory import Inventory
    from novacron.orchestration.nodes.neighbours import Neighbour
    from novacron.orchestration.vms.service import VmService

Projects = Collection[str] | None


def local_page(
    page: WantedPage, vms: VmService, inventory: Inventory, projects: Projects
) -> list[responses.VmSummary]:
    """Return enough of this node's VMs for *page*."""
    return page.enough_vms(
        _local_ids(inventory, projects), lambda ids: vms.summarize(inventory.vms[id] for id in ids)
    )


def _local_ids(inventory: Inventory, projects: Projects) -> set[VmId]:
    return {*inventory.vms} if projects is None else {vm.id for vm in inventory.vms_in(projects)}


class ClusterPage:
    def __init__(
        self,
        context: NodeContext,
        vms: VmService,
        inventory: Inventory,
        neighbours: Sequence[Neighbour],
    ) -> None:
        self._context = context
        self._vms = vms
        self._inventory = inventory
        self._neighbours = neighbours

    def select(
        self, page: WantedPage, stranded: Sequence[responses.VmSummary], projects: Projects
    ) -> tuple[list[responses.VmSummary], list[responses.VmSummary]]:
        """Return enough VMs of this node and of the others for *page*, as in the whole list."""
        local, here = self._inventory.vms, set[str]()

        def describe(ids: Collection[VmId]) -> list[responses.VmSummary]:
            own, neighbours, lost = Listings(
                self._vms.summarize(local[id] for id in ids if id in local),
                self._neighbours,
                [vm for vm in stranded if vm["id"] in ids],
            ).without_leftovers(self._context)
            here.update(vm["id"] for vm in own)
            return [*own, *list_remote_vms(neighbours, lost, ids)]

        ids = _local_ids(self._inventory, projects) | {vm["id"] for vm in stranded}
        for one in self._neighbours:
            if projects is None:
                ids.update(one.vms.ids())
            else:
                ids.update(vm["id"] for vm in one.vms if project_of(vm["name"]) in projects)
        found = page.enough_vms(ids, describe)
        return (
            [vm for vm in found if vm["id"] in here],
            [vm for vm in found if vm["id"] not in here],
        )
