"""The VMs of each node. A lost node's last report still lists those that have left it since."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.orchestration.fence.keys import TAKEN_PREFIX
from novacron.orchestration.nodes.vm_catalog.records import TAKEOVERS, VMS, takeover_key
from novacron.orchestration.nodes.vm_list import VmList
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.frame.cluster_records import ClusterRecords
    from novacron.orchestration.frame.peers import Node
    from novacron.orchestration.nodes.neighbours import Neighbour
    from novacron.orchestration.nodes.vm_history.core import Census, KnownVm

READ_SECONDS: Final = 0.5
RETRY_SECONDS: Final = 30.0
"""Without a quorum, only one list in this time waits for the notices."""


class DeletedVms:
    """The VMs in the reports of lost nodes that were taken over, and then deleted.

    The catalog also lacks a VM that was created without a quorum, so only a notice is proof.
    """

    def __init__(self) -> None:
        self._notices: set[str] = set()
        self._retry_at = -math.inf

    async def drop_from(
        self, neighbours: Sequence[Neighbour], cluster: ClusterRecords
    ) -> Sequence[Neighbour]:
        catalog = cluster.view(VMS)
        unrecorded = {
            one.node.id: [id for id in one.vms.ids() if id not in catalog]
            for one in neighbours
            if one.state == "silent"
        }
        self._notices = {key for key in self._notices if key.partition("/")[0] in unrecorded}
        keys = {takeover_key(node, id) for node, ids in unrecorded.items() for id in ids}
        self._notices |= keys & cluster.view(TAKEOVERS).keys()
        if keys - self._notices:
            found = await self._read_notices(cluster)
            self._notices |= keys & found

        def without_taken(one: Neighbour) -> Neighbour:
            node = one.node.id
            ids = [id for id in unrecorded.get(node, ()) if takeover_key(node, id) in self._notices]
            return one._replace(vms=one.vms.with_changes((), ids)) if ids else one

        return [*map(without_taken, neighbours)]

    async def _read_notices(self, cluster: ClusterRecords) -> set[str]:
        if (service := cluster.service) is None or trio.current_time() < self._retry_at:
            return set()
        try:
            listing = await service.store.list(TAKEN_PREFIX, within=READ_SECONDS)
        except StateError:
            self._retry_at = trio.current_time() + RETRY_SECONDS
            return set()
        return {entry.key.removeprefix(TAKEN_PREFIX) for entry in listing.entries}


class NodeVms:
    """Takes each VM's node from the census, and its state from that node's list without leftovers."""

    def __init__(
        self,
        take_census: Callable[[], Census],
        own_node: Node,
        own: Iterable[responses.VmSummary],
        neighbours: Sequence[Neighbour],
    ) -> None:
        own_id = own_node.id
        responding = (own_node, *(one.node for one in neighbours if one.state == "answers"))
        self._names = {node.id: node.name for node in responding}
        local = {vm["id"]: vm for vm in own}
        self._lists: dict[str, VmList | dict[VmId, responses.VmSummary]] = {own_id: local}
        self._lists.update((one.node.id, one.vms) for one in neighbours)
        self._up = set(self._names)
        self._ids = {own_id: [*local]} | {one.node.id: [*one.vms.ids()] for one in neighbours}
        self._located: Iterable[KnownVm] = ()
        # A census visits every record, and adds nothing if all nodes respond.
        if self._up != self._ids.keys():
            self._located = take_census().vms.values()
            self._ids = defaultdict(list)
            for vm in self._located:
                self._ids[vm.node].append(vm.id)

    def count(self, node: str) -> responses.CountedVms:
        """Count the VMs of a node; those of a lost one by their last known states."""
        listed = map(self._lists[node].get, self._ids[node])
        running = sum(vm is not None and vm["state"] == "running" for vm in listed)
        return {"running": running, "all": len(self._ids[node])}

    def has_any(self, node: str) -> bool:
        return bool(self._ids[node])

    def ids_on(self, node: str) -> Sequence[VmId]:
        return self._ids[node]

    def failed_over(self) -> dict[str, list[tuple[str, responses.VmSummary]]]:
        """Return the VMs that have failed over with their present nodes' names, by former node."""
        found = defaultdict(list)
        for node, name in self._names.items():
            listed = self._lists[node]
            for vm in listed.values() if isinstance(listed, dict) else listed:
                if (former := vm.get("taken_from")) and vm["state"] != "unknown":
                    found[former].append((name, vm))
        return found

    def taken_from(self, lost: Neighbour) -> dict[str, str]:
        """Return the present node of each VM that has failed over in this loss, by their names."""
        found = {}
        for vm in self._located:
            if vm.taken_from != lost.node.name or vm.node not in self._up:
                continue
            listed = self._lists[vm.node].get(vm.id)
            if listed is None or listed["state"] == "unknown":
                continue
            # The last report needs no clock, but may be older than the VM.
            if lost.vms.get(vm.id) or (listed.get("taken_at") or 0) >= (lost.heard_at or 0):
                found[vm.name] = vm.node_name
        return found
