"""The VMs of each node. A lost node's last report still lists those that have left it since."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from novacron.cluster.state.errors import StateError
from novacron.orchestration.catalog.records import TAKEOVERS, VMS, takeover_key
from novacron.orchestration.fence.keys import TAKEN_PREFIX
from novacron.orchestration.nodes.vm_list import VmList

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.cluster_records import ClusterRecords
    from novacron.orchestration.identity.core import Census
    from novacron.orchestration.nodes.neighbours import Neighbour

READ_SECONDS: Final = 0.5


async def without_deleted(
    cluster: ClusterRecords, neighbours: Sequence[Neighbour]
) -> Sequence[Neighbour]:
    """Drop from the reports of lost nodes the VMs that were taken over, and then deleted.

    The catalog also lacks a VM that was created without a quorum, so only a notice is proof.
    """
    catalog = cluster.view(VMS)
    unrecorded = {
        one.node.id: [id for id in one.vms.ids() if id not in catalog]
        for one in neighbours
        if one.state == "silent"
    }
    if not any(unrecorded.values()) or (service := cluster.service) is None:
        return neighbours
    notices = {*cluster.view(TAKEOVERS)}
    with suppress(StateError):
        listing = await service.store.list(TAKEN_PREFIX, within=READ_SECONDS)
        notices.update(entry.key.removeprefix(TAKEN_PREFIX) for entry in listing.entries)

    def without_taken(one: Neighbour) -> Neighbour:
        node = one.node.id
        taken = [id for id in unrecorded.get(node, ()) if takeover_key(node, id) in notices]
        return one._replace(vms=one.vms.with_changes((), taken)) if taken else one

    return [*map(without_taken, neighbours)]


class NodeVms:
    """Takes each VM's node from the *census*, and its state from that node's list."""

    def __init__(
        self,
        census: Census,
        own_id: str,
        own: Iterable[responses.VmSummary],
        neighbours: Sequence[Neighbour],
    ) -> None:
        self._census = census
        self._lists = {own_id: VmList(own)} | {one.node.id: one.vms for one in neighbours}
        self._up = {own_id, *(one.node.id for one in neighbours if one.state == "answers")}
        self._ids: defaultdict[str, list[str]] = defaultdict(list)
        for vm in census.vms.values():
            self._ids[vm.node].append(vm.id)

    def count(self, node: str) -> responses.CountedVms:
        """Count the VMs of a node; those of a lost one by their last known states."""
        listed = map(self._lists[node].get, self._ids[node])
        running = sum(vm is not None and vm["state"] == "running" for vm in listed)
        return {"running": running, "all": len(self._ids[node])}

    def has_any(self, node: str) -> bool:
        return bool(self._ids[node])

    def taken_from(self, lost: Neighbour) -> dict[str, str]:
        """Return the present node of each VM that has failed over in this loss, by their names."""
        found = {}
        for vm in self._census.vms.values():
            if vm.taken_from != lost.node.name or vm.node not in self._up:
                continue
            listed = self._lists[vm.node].get(vm.id)
            if listed is None or listed["state"] == "unknown":
                continue
            # The last report needs no clock, but may be older than the VM.
            if lost.vms.get(vm.id) or (listed.get("taken_at") or 0) >= (lost.heard_at or 0):
                found[vm.name] = vm.node_name
        return found
