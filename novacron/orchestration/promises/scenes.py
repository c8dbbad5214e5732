"""The VMs and the cluster's records with a change laid over them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from novacron.parsing.project_names import in_project, project_of
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron.cluster.collections.collection import Collection, T
    from novacron.orchestration.frame.cluster_records import ClusterRecords
    from novacron.orchestration.host.promises import Change, FailoverOutcome, PlacedVm
    from novacron.orchestration.promises.known_vms import KnownVms
    from novacron.vm.spec import Vm

MAX_PARSED_VMS: Final = 256
"""A plan may visit 10,000 VMs, whose specs would take 70 MB in each scene."""


class _ChangedView(Mapping[str, Any]):
    def __init__(self, records: Mapping[str, Any], changed: Mapping[str, Any]) -> None:
        self._records, self._changed = records, changed

    def __getitem__(self, key: str) -> Any:
        found = self._changed[key] if key in self._changed else self._records[key]
        if found is None:
            raise KeyError(key)
        return found

    def __iter__(self) -> Iterator[str]:
        yield from (key for key in self._records if key not in self._changed)
        yield from (key for key, record in self._changed.items() if record is not None)

    def __len__(self) -> int:
        return sum(1 for _ in self)


class ChangedScene:
    """Documented in :class:`novacron.orchestration.host.promises.Scene`. It lasts for one call."""

    def __init__(
        self,
        vms: KnownVms,
        cluster: ClusterRecords,
        change: Change,
        forecast: Mapping[VmId, FailoverOutcome],
    ) -> None:
        self.change, self.forecast = change, forecast
        self._vms = vms
        self._cluster = cluster
        self._present: dict[VmId, PlacedVm | None] = {}
        self._placed = [id for id, vm in change.vms.items() if vm]
        self._new_descendants: dict[str, list[VmId]] = {}
        for vm in filter(None, change.vms.values()):
            for ancestor in vm.spec.ancestors:
                self._new_descendants.setdefault(ancestor, []).append(vm.spec.id)
        self._records: dict[str, dict[str, Any]] = {}
        for collection, key, record in change.records:
            self._records.setdefault(collection, {})[key] = record

    def vm(self, id: VmId) -> PlacedVm | None:
        return self.change.vms[id] if id in self.change.vms else self.present(id)

    def present(self, id: VmId) -> PlacedVm | None:
        if id not in self._present:
            if len(self._present) >= MAX_PARSED_VMS:
                self._present.clear()
            self._present[id] = self._vms.get(id)
        return self._present[id]

    def related(self, vm: Vm, name: str) -> PlacedVm | None:
        """By the rule of :func:`novacron.orchestration.host.relations.with_current_names`."""
        project = project_of(vm.name)
        id = vm.related_ids.get(name)
        bound = self.vm(id) if id else None
        if bound and project_of(bound.spec.name) == project:
            return bound
        name = in_project(project, name).lower()
        found = filter(None, map(self.vm, [*self._vms.named(name), *self._placed]))
        return next((other for other in found if other.spec.name.lower() == name), None)

    def avoiding(self, vm: Vm) -> list[PlacedVm]:
        def avoids(other: PlacedVm) -> bool:
            meant = (self.related(other.spec, name) for name in other.spec.away_from)
            return any(one and one.spec.id == vm.id for one in meant)

        ids = dict.fromkeys([*self._vms.naming(vm), *self._placed])
        return [other for other in map(self.vm, ids) if other and avoids(other)]

    def descendants(self, id: VmId) -> list[PlacedVm]:
        ids = dict.fromkeys([*self._vms.descendants(id), *self._new_descendants.get(id, ())])
        return [*filter(None, map(self.vm, ids))]

    def view(self, records: Collection[T]) -> Mapping[str, T]:
        view, changed = self._cluster.view(records), self._records.get(records.name)
        return _ChangedView(view, changed) if changed else view
