"""Finds the VMs of other sites by the name that they would have here, without a scan."""

from __future__ import annotations

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import PAIRINGS
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.host.hooks import SiteVm
from novacron.orchestration.sites.copies.records import COPIES
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.record import Record
from novacron.units import VmId


class _Entry(Record):
    id: VmId
    name: str
    pairing: str


class SiteVmNames:
    """The VMs that have left for another site, and those of which this site holds a copy."""

    def __init__(self, cluster: ClusterRecords) -> None:
        self._cluster = cluster
        self._names: dict[str, str] = {}
        """By the key of a primary's or a copy's record."""
        self._by_name: dict[str, dict[str, _Entry]] = {}

    def named(self, name: str) -> list[SiteVm]:
        self._renew()
        entries = {entry.id: entry for entry in self._by_name.get(name.lower(), {}).values()}
        pairings = self._cluster.view(PAIRINGS).values()
        sites = {pairing.id: pairing for pairing in pairings if pairing.state != "revoked"}
        primaries = self._cluster.view(PRIMARIES)
        found = []
        for id, entry in entries.items():
            site, primary = sites.get(entry.pairing), primaries.get(id)
            if site is None or (primary and primary.is_here):
                continue
            # Otherwise the partner's project has only its name in common with the one here.
            has_left = primary is not None and primary.former and not primary.is_disowned
            if has_left or project_of(name) in (DEFAULT_PROJECT, *site.grants.projects):
                found.append(SiteVm(id, entry.name, site.name))
        return found

    def _renew(self) -> None:
        has_new_copies = self._cluster.renew_subscription(COPIES, self._index_copy)
        if self._cluster.renew_subscription(PRIMARIES, self._index_primary) or has_new_copies:
            self._names, self._by_name = {}, {}
            for key in self._cluster.view(COPIES):
                self._index_copy(key)
            for id in self._cluster.view(PRIMARIES):
                self._index_primary(id)

    def _index_copy(self, key: str) -> None:
        copy = self._cluster.view(COPIES).get(key)
        if copy is None or copy.discarded or copy.ended_at is not None:
            self._update(key, None)
        else:
            self._update(key, _Entry(copy.vm_id, copy.name, copy.pairing))

    def _index_primary(self, id: VmId) -> None:
        primary = self._cluster.view(PRIMARIES).get(id)
        if primary is None or primary.is_here or primary.is_disowned:
            self._update(id, None)
        else:
            name = (primary.former or {}).get("name", primary.name)
            self._update(id, _Entry(id, name, primary.pairing))

    def _update(self, key: str, entry: _Entry | None) -> None:
        if (old := self._names.pop(key, None)) is not None:
            del self._by_name[old][key]
            if not self._by_name[old]:
                del self._by_name[old]
        if entry is not None:
            self._names[key] = entry.name.lower()
            self._by_name.setdefault(entry.name.lower(), {})[key] = entry
