"""Makes the nodes' lists of VMs agree with the history, so that only one of them has each VM."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING

from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.core import KnownVm, locate
from novacron.record import Record
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.frame.peers import Node
    from novacron.orchestration.host.context import NodeContext
    from novacron.orchestration.nodes.neighbours import Neighbour


class Listings(Record):
    """The sources of a list of the cluster's VMs."""

    own: Sequence[responses.VmSummary]
    neighbours: Sequence[Neighbour]
    stranded: Sequence[responses.VmSummary] = ()
    """The catalog's entries for the VMs whose node is unreachable, or has lost them."""

    def without_leftovers(self, context: NodeContext) -> Listings:
        """Return the sources with each VM only on the node where :func:`locate` finds it.

        A stranded VM also stays in the last report of its own node. The lists of VMs and of nodes
        both begin with this, and so agree on whichever node is asked.
        """
        local = {vm["id"]: vm for vm in self.own}
        stranded = {vm["id"] for vm in self.stranded}
        # Nearly every VM has one source, so a list of thousands builds records for only a few.
        disputed = _in_several([local, stranded, *(one.vms.ids() for one in self.neighbours)])
        if not disputed:
            return self
        own_node, catalog = context.own, context.cluster.view(VMS)
        confirmed = [_claim(own_node, local[id]) for id in disputed.intersection(local)]
        remembered: list[KnownVm] = []
        for one in reversed(self.neighbours):
            entries = filter(None, map(one.vms.get, one.vms.ids() & disputed))
            claims = confirmed if one.state == "answers" else remembered
            claims += (_claim(one.node, vm) for vm in entries)
        # Every node must break a tie in the same way.
        confirmed.sort(key=lambda vm: vm.node, reverse=True)
        claimed = {(vm.id, vm.node) for vm in (*confirmed, *remembered)}
        recorded = {
            id: KnownVm(id, record.name, (), record.node, record.node_name, {})
            for id in disputed
            # Otherwise the list would have no entry to show for the catalog's choice.
            if (record := catalog.get(id)) and (id in stranded or (id, record.node) in claimed)
        }
        located = locate(confirmed, recorded, remembered)
        leftovers: dict[str, set[VmId]] = defaultdict(set)
        for id, node in claimed:
            if located[id].node != node:
                leftovers[node].add(id)
        alive = {vm.id for vm in confirmed}
        return Listings(
            [vm for vm in self.own if vm["id"] not in leftovers[own_node.id]],
            [_without(one, leftovers[one.node.id]) for one in self.neighbours],
            [vm for vm in self.stranded if vm["id"] not in alive],
        )


def _in_several(sources: Iterable[Collection[VmId]]) -> set[VmId]:
    seen: set[VmId] = set()
    repeated: set[VmId] = set()
    for ids in sources:
        repeated |= seen.intersection(ids)
        seen.update(ids)
    return repeated


def _claim(node: Node, vm: responses.VmSummary) -> KnownVm:
    taken_from = vm.get("taken_from")
    return KnownVm(
        vm["id"], vm["name"], (), node.id, node.name, {}, taken_from=taken_from, state=vm["state"]
    )


def _without(neighbour: Neighbour, ids: Collection[VmId]) -> Neighbour:
    return neighbour._replace(vms=neighbour.vms.with_changes((), ids)) if ids else neighbour
