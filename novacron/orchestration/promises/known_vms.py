"""Finds the VMs of all nodes by id, by name, and by the VMs that they name, without a scan."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from novacron.orchestration.host.promises import PlacedVm
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron.orchestration.frame.cluster_records import ClusterRecords
    from novacron.orchestration.frame.peers import Node
    from novacron.orchestration.host.inventory import Inventory
    from novacron.vm.spec import Vm

_REFERRING_FIELDS = {"name", "after", "near", "away_from", "related_ids", "firewall", "ancestors"}


class _Index:
    def __init__(self) -> None:
        self._ids: dict[str, set[VmId]] = {}
        self._keys: dict[VmId, frozenset[str]] = {}

    def update(self, id: VmId, keys: Iterable[str]) -> None:
        for key in self._keys.pop(id, ()):
            self._ids[key].remove(id)
            if not self._ids[key]:
                del self._ids[key]
        if keys := frozenset(keys):
            self._keys[id] = keys
        for key in keys:
            self._ids.setdefault(key, set()).add(id)

    def find(self, key: str) -> set[VmId]:
        return self._ids.get(key, set())


def _keys_of(spec: Mapping[str, Any]) -> Iterator[str]:
    yield f"is {spec['name'].lower()}"
    for setting in ("after", "near", "away_from"):
        yield from (f"names {name.lower()}" for name in spec.get(setting, ()))
    yield from (f"names id {id}" for id in spec.get("related_ids", {}).values())
    yield from (f"descends from {id}" for id in spec.get("ancestors", ()))
    rules = (spec.get("firewall") or {}).get("rules", ())
    yield from (f"names id {rule['peer_vm']}" for rule in rules if rule.get("peer_vm"))


class KnownVms:
    """This node's VMs by its inventory, and the others by their records, which may be stale."""

    def __init__(self, inventory: Inventory, cluster: ClusterRecords, own: Node) -> None:
        self._inventory = inventory
        self._cluster = cluster
        self._own = own
        self._local, self._recorded = _Index(), _Index()
        self._changed_here = set(inventory.vms)
        inventory.observers.append(self._note_local)

    def here(self, vm: Vm) -> PlacedVm:
        """Return *vm* as a VM of this node."""
        return PlacedVm(vm, self._own.id, self._own.name)

    def get(self, id: VmId) -> PlacedVm | None:
        """Raises VmUnavailableError if only a later release can read the VM's record."""
        if vm := self._inventory.find(id):
            return self.here(vm)
        record = self._record(id)
        return PlacedVm(record.vm(), record.node, record.node_name) if record else None

    def named(self, name: str) -> list[VmId]:
        return self._find(f"is {name.lower()}")

    def naming(self, vm: Vm) -> list[VmId]:
        """Return the VMs whose start order, affinity or firewall has *vm*'s id or name."""
        return sorted({*self._find(f"names id {vm.id}"), *self._find(f"names {vm.name.lower()}")})

    def descendants(self, id: str) -> list[VmId]:
        return self._find(f"descends from {id}")

    def _record(self, id: VmId) -> VmRecord | None:
        """The record of a VM that this node has deleted outlasts it for a moment."""
        record = None if id in self._inventory.vms else self._cluster.view(VMS).get(id)
        return record if record and (record.node != self._own.id or record.missing) else None

    def _find(self, key: str) -> list[VmId]:
        self._update_indexes()
        return sorted([*self._local.find(key), *filter(self._record, self._recorded.find(key))])

    def _note_local(self, before: Vm | None, after: Vm | None) -> None:
        self._changed_here.update(vm.id for vm in (before, after) if vm)
        if after is None:
            self._update_local_index()  # Or the ids of deleted VMs would pile up.

    def _update_local_index(self) -> None:
        for id in self._changed_here:
            vm = self._inventory.vms.get(id)
            self._local.update(id, _keys_of(vm.model_dump(include=_REFERRING_FIELDS)) if vm else ())
        self._changed_here.clear()

    def _index_record(self, id: VmId) -> None:
        record = self._cluster.view(VMS).get(id)
        self._recorded.update(id, _keys_of(record.spec | {"name": record.name}) if record else ())

    def _update_indexes(self) -> None:
        self._update_local_index()
        if self._cluster.renew_subscription(VMS, self._index_record):
            self._recorded = _Index()
            for id in self._cluster.view(VMS):
                self._index_record(id)
