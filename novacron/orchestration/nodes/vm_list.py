"""A node's VMs as its API lists them, indexed so that placement reads only the relevant ones."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, KeysView
from typing import TYPE_CHECKING, Final

from novacron.parsing.project_names import project_of
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses

RUNNING_STATES: Final = ("running", "paused")
"""States in which a VM uses vCPUs and memory."""


class VmList:
    """An immutable, indexed list of VMs, in no fixed order. Successive versions share their entries."""

    __slots__ = ("_by_id", "_index")

    def __init__(self, vms: Iterable[responses.VmSummary] = ()) -> None:
        self._by_id: dict[VmId, responses.VmSummary] = {}
        self._index: dict[tuple[str, str], frozenset[VmId]] = {}
        self._apply_changes(vms, ())

    def __iter__(self) -> Iterator[responses.VmSummary]:
        return iter(self._by_id.values())

    def __len__(self) -> int:
        return len(self._by_id)

    def get(self, id: VmId) -> responses.VmSummary | None:
        return self._by_id.get(id)

    def ids(self) -> KeysView[VmId]:
        return self._by_id.keys()

    def vms_named(self, name: str) -> list[responses.VmSummary]:
        return self._lookup_in_index("name", name.lower())

    def of_projects(self, projects: Collection[str]) -> VmList:
        return VmList(vm for one in projects for vm in self._lookup_in_index("project", one))

    def running(self) -> list[responses.VmSummary]:
        return self._lookup_in_index("running")

    def relevant_to(
        self, names: Iterable[str], related: Iterable[str]
    ) -> list[responses.VmSummary]:
        """Return the VMs that affect placing the VMs *names*, whose affinity rules name *related*."""
        found = [vm for name in names for vm in self._lookup_in_index("away_from", name.lower())]
        found += self._lookup_in_index("network")
        found += [vm for other in related for vm in self.vms_named(other)]
        return list({vm["id"]: vm for vm in found}.values())

    def with_changes(
        self, changed: Iterable[responses.VmSummary], removed: Iterable[VmId]
    ) -> VmList:
        new = VmList()
        new._by_id, new._index = self._by_id.copy(), self._index.copy()
        new._apply_changes(changed, removed)
        return new

    def _lookup_in_index(self, field: str, value: str = "") -> list[responses.VmSummary]:
        """Return the VMs whose indexed *field* has *value*, sorted by id."""
        ids = self._index.get((field, value))
        return [self._by_id[id] for id in sorted(ids)] if ids else []

    def _apply_changes(
        self, changed: Iterable[responses.VmSummary], removed: Iterable[VmId]
    ) -> None:
        new = {vm["id"]: vm for vm in changed}
        touched: dict[tuple[str, str], set[VmId]] = {}

        def vm_ids_for_index_key(key: tuple[str, str]) -> set[VmId]:
            if key not in touched:
                touched[key] = set(self._index.pop(key, ()))
            return touched[key]

        for id in (*removed, *new):
            if (old := self._by_id.pop(id, None)) is not None:
                for key in _index_keys_of_vm(old):
                    vm_ids_for_index_key(key).discard(id)
        for id, vm in new.items():
            self._by_id[id] = vm
            for key in _index_keys_of_vm(vm):
                vm_ids_for_index_key(key).add(id)
        self._index.update((key, frozenset(ids)) for key, ids in touched.items() if ids)


def _index_keys_of_vm(vm: responses.VmSummary) -> Iterator[tuple[str, str]]:
    """Yield the keys under which a VM list indexes this VM, such as its name."""
    yield "name", vm["name"].lower()
    yield "project", project_of(vm["name"])
    if isinstance(away_from := vm.get("away_from"), list | tuple):
        for name in away_from:
            yield "away_from", str(name).lower()
    if vm["state"] in RUNNING_STATES:
        yield "running", ""
        if vm.get("network_bps"):
            yield "network", ""
