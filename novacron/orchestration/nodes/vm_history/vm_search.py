"""Finds what a reference means among the VMs of all nodes, also of those that are down."""

from __future__ import annotations

from typing import Final

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes import vm_lookup
from novacron.orchestration.nodes.name_records import VM_NAMES
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.core import KnownVm, locate
from novacron.orchestration.nodes.vm_lookup import Search
from novacron.parsing.project_names import short_name
from novacron.record import Record
from novacron.tasks.references import as_name, best_matches, is_name, matching_ids
from novacron.units import VmId
from novacron.vm.errors import VmUnresponsiveError

LOAD_SECONDS: Final = 3.0


class FoundVm(Record):
    id: str
    name: str
    node: Node
    is_confirmed: bool
    """Whether its node has just reported it. Otherwise it is only on record."""


class VmSearch:
    def __init__(
        self, inventory: Inventory, neighbours: Neighbours, cluster: ClusterRecords
    ) -> None:
        self._inventory = inventory
        self._neighbours = neighbours
        self._cluster = cluster

    def is_known_prefix(self, reference: str) -> bool:
        """Return whether the id of a VM begins with *reference*, without asking any node."""
        reported = (one.vms.ids() for one in self._neighbours.cached())
        known = (self._inventory.vms, self._cluster.view(VMS), *reported)
        return any(matching_ids(short_name(reference), ids) for ids in known)

    async def matching(self, reference: str) -> list[FoundVm]:
        """Return the VMs with this name or, if no node has one, those with this id prefix.

        Raises VmUnresponsiveError if neither the nodes nor the records can rule the name out.
        """
        await self._cluster.load(LOAD_SECONDS)
        await self._cluster.refresh()
        search = await vm_lookup.search_vms(self._neighbours, reference)
        own = self._neighbours.own
        confirmed = [
            _on_node(id, vm.name, own.id, own.name) for id, vm in self._inventory.vms.items()
        ]
        remembered: list[KnownVm] = []
        for id, (one, name) in search.found.items():
            claims = confirmed if one.state == "answers" else remembered
            claims.append(_on_node(id, name, one.node.id, one.node.name))
        vms = locate(confirmed, self._on_record(reference, search), remembered)
        confirmed_ids = {vm.id for vm in confirmed}
        found = [
            FoundVm(id, vms[id].name, Node(vms[id].node, vms[id].node_name), id in confirmed_ids)
            for id in best_matches(reference, {id: vm.name for id, vm in vms.items()})
        ]
        if not self._cluster.is_complete and not any(is_name(reference, vm.name) for vm in found):
            self._check_all_answered(reference, search)
        return found

    def _on_record(self, reference: str, search: Search) -> dict[VmId, KnownVm]:
        """Return the VMs that no node has spoken for: theirs is silent, or has lost them."""
        name, answered = as_name(reference), {self._neighbours.own.id, *search.answered}
        records = self._cluster.view(VMS)
        # A name is reserved before the catalog has its VM.
        entry = self._cluster.view(VM_NAMES).get(name.lower())
        return {
            id: _on_node(id, name, holder.node, holder.node_name)
            for id, holder in (entry.vms.items() if entry else ())
            if holder.node not in answered and id not in records
        } | {
            id: _on_node(id, record.name, record.node, record.node_name)
            for id, record in records.items()
            if record.missing or record.node not in answered
        }

    def _check_all_answered(self, reference: str, search: Search) -> None:
        nodes = [one.node for one in self._neighbours.cached()]
        if silent := [node.name for node in nodes if node.id not in search.answered]:
            raise VmUnresponsiveError(
                f"cannot tell yet whether {as_name(reference)} is a VM's name or an id prefix",
                why=f"this node's records of the cluster may be outdated, and it cannot reach {', '.join(silent)}",
                remedy="give the VM's name or its whole id, or try again once the cluster has a quorum",
            )


def _on_node(id: VmId, name: str, node: str, node_name: str) -> KnownVm:
    return KnownVm(id, name, (), node, node_name, {})
