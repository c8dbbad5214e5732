"""Finds what became of a firewall's peers, without looking at the VMs that are unrelated to them."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.census import take_census
from novacron.orchestration.nodes.vm_history.core import Census, ancestors_of
from novacron.units import VmId
from novacron.vm.spec import Vm


class _Descendants:
    def __init__(self) -> None:
        self._ancestors: dict[VmId, tuple[str, ...]] = {}
        self._by_ancestor: dict[str, set[VmId]] = {}

    def of(self, ids: Iterable[str]) -> set[VmId]:
        return {one for id in ids for one in self._by_ancestor.get(id, ())}

    def update(self, id: VmId, ancestors: Collection[str]) -> None:
        for ancestor in self._ancestors.pop(id, ()):
            self._by_ancestor[ancestor].remove(id)
            if not self._by_ancestor[ancestor]:
                del self._by_ancestor[ancestor]
        if ancestors:
            self._ancestors[id] = tuple(ancestors)
        for ancestor in ancestors:
            self._by_ancestor.setdefault(ancestor, set()).add(id)


class PeerCensus:
    def __init__(self, cluster: ClusterRecords, inventory: Inventory) -> None:
        self._cluster, self._inventory = cluster, inventory
        self._local, self._listed = _Descendants(), _Descendants()
        for vm in inventory.vms.values():
            self._update_local(None, vm)
        inventory.observers.append(self._update_local)

    def take(self, own: Node, peers: set[VmId]) -> Census:
        """Return a census of *peers* and the VMs restored from them, which decide their fates."""
        records, local = self._cluster.view(VMS), self._inventory.vms
        if self._cluster.renew_subscription(VMS, self._update_listed):
            self._listed = _Descendants()
            for id in records:
                self._update_listed(id)
        ids = peers | self._local.of(peers) | self._listed.of(peers)
        return take_census(
            self._cluster,
            own,
            {id: local[id] for id in ids if id in local},
            records={id: records[id] for id in ids if id in records},
        )

    def _update_local(self, before: Vm | None, vm: Vm | None) -> None:
        if vm is not None:
            self._local.update(vm.id, ancestors_of(vm.id, vm.ancestors, vm.instance_id))
        elif before is not None:
            self._local.update(before.id, ())

    def _update_listed(self, id: VmId) -> None:
        record = self._cluster.view(VMS).get(id)
        spec = {} if record is None else record.spec
        ancestors = ancestors_of(id, spec.get("ancestors", {}), spec.get("instance_id"))
        self._listed.update(id, ancestors)
