"""Finds what became of some VMs, and who names them, without looking at unrelated VMs."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.relations import named_ids
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.census import take_census
from novacron.orchestration.nodes.vm_history.core import Census, ancestors_of
from novacron.units import VmId
from novacron.vm.spec import Vm


class _Index:
    """The ids of VMs by any number of keys each."""

    def __init__(self) -> None:
        self._keys: dict[VmId, frozenset[str]] = {}
        self.by_key: dict[str, set[VmId]] = {}

    def of(self, keys: Iterable[str]) -> set[VmId]:
        return {id for key in keys for id in self.by_key.get(key, ())}

    def update(self, id: VmId, keys: Collection[str]) -> None:
        for key in self._keys.pop(id, ()):
            self.by_key[key].remove(id)
            if not self.by_key[key]:
                del self.by_key[key]
        if keys:
            self._keys[id] = frozenset(keys)
        for key in keys:
            self.by_key.setdefault(key, set()).add(id)


class Kin:
    def __init__(self, cluster: ClusterRecords, inventory: Inventory, own: Node) -> None:
        self._cluster, self._inventory, self._own = cluster, inventory, own
        self._local, self._listed = _Index(), _Index()
        """By ancestor."""
        self._local_referrers, self._listed_firewalls = _Index(), _Index()
        """By the ids that they name, and by the names in their firewall rules."""
        for vm in inventory.vms.values():
            self._update_local(None, vm)
        inventory.observers.append(self._update_local)

    def census(self, ids: Collection[str]) -> Census:
        """Return a census of the VMs *ids* and those restored from them, which decide their fates."""
        self._follow_catalog()
        records, local = self._cluster.view(VMS), self._inventory.vms
        wanted: set[Any] = {*ids, *self._local.of(ids), *self._listed.of(ids)}
        return take_census(
            self._cluster,
            self._own,
            {id: local[id] for id in wanted if id in local},
            records={id: records[id] for id in wanted if id in records},
        )

    def ancestors(self) -> set[str]:
        """Return the ids of all VMs from which an existing one was restored."""
        self._follow_catalog()
        return {*self._local.by_key, *self._listed.by_key}

    def has_descendant(self, id: str) -> bool:
        self._follow_catalog()
        return id in self._local.by_key or id in self._listed.by_key

    def local_referrers(self, id: str) -> set[VmId]:
        """Return this node's VMs whose start order, affinities or firewall name the VM *id*."""
        return self._local_referrers.of([id])

    def firewall_peers(self, keys: Collection[str]) -> dict[VmId, dict[VmId, str]]:
        """Return the peers, names by id, of each VM with a rule for one of these ids or names."""
        self._follow_catalog()
        records, local = self._cluster.view(VMS), self._inventory.vms
        listed = (id for id in self._listed_firewalls.of(keys) if id in records)
        return {id: _listed_peers(records[id].spec) for id in listed} | {
            id: _peers(local[id]) for id in self._local_referrers.of(keys)
        }

    def _follow_catalog(self) -> None:
        if self._cluster.renew_subscription(VMS, self._update_listed):
            self._listed, self._listed_firewalls = _Index(), _Index()
            for id in self._cluster.view(VMS):
                self._update_listed(id)

    def _update_local(self, before: Vm | None, vm: Vm | None) -> None:
        if vm is not None:
            self._local.update(vm.id, ancestors_of(vm.id, vm.ancestors, vm.instance_id))
            names = map(str.lower, _peers(vm).values())
            self._local_referrers.update(vm.id, {*named_ids(vm), *names})
        elif before is not None:
            self._local.update(before.id, ())
            self._local_referrers.update(before.id, ())

    def _update_listed(self, id: VmId) -> None:
        record = self._cluster.view(VMS).get(id)
        spec = {} if record is None else record.spec
        ancestors = ancestors_of(id, spec.get("ancestors", {}), spec.get("instance_id"))
        self._listed.update(id, ancestors)
        peers = _listed_peers(spec)
        self._listed_firewalls.update(id, {*peers, *map(str.lower, peers.values())})


def _peers(vm: Vm) -> dict[VmId, str]:
    rules = vm.firewall.rules if vm.firewall else ()
    return {rule.peer_vm: rule.peer_vm_name for rule in rules if rule.peer_vm}


def _listed_peers(spec: Mapping[str, Any]) -> dict[VmId, str]:
    rules = (spec.get("firewall") or {}).get("rules", ())
    return {rule["peer_vm"]: rule.get("peer_vm_name", "") for rule in rules if rule.get("peer_vm")}
