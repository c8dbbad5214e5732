"""The NICs and firewalls of the VMs on all nodes, as far as the filters on this node depend on them.

They come from the VM catalog, which every release with guest networks writes. A new field in a NIC's
reservation would not do: an older node that took the VM over would keep it, and keep it stale.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from pydantic import ValidationError

from novacron.files.stored import Stored
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.units import VmId
from novacron.vm.spec import Firewall, Nic


class VmFilter(Stored):
    """The part of a VM's spec that filters read."""

    nics: tuple[Nic, ...] = ()
    firewall: Firewall | None = None


class VmFilters:
    def __init__(self, topology: NetworkTopology, inventory: Inventory) -> None:
        self._topology = topology
        self._inventory = inventory
        self._parsed: dict[VmId, tuple[dict[str, Any], VmFilter | None]] = {}

    def all(self) -> dict[VmId, VmFilter]:
        """Return them by the VM's id. This node's own VMs are ahead of the catalog."""
        self._parsed = {id: self._parse(id) for id in self._topology.vms}
        listed = {id: parsed for id, (_, parsed) in self._parsed.items() if parsed is not None}
        return listed | {
            id: VmFilter.model_construct(nics=vm.nics, firewall=vm.firewall)
            for id, vm in self._inventory.vms.items()
        }

    def of(self, ids: Iterable[VmId]) -> dict[VmId, VmFilter]:
        """Return what :meth:`all` has of these VMs."""
        found = {}
        for id in ids:
            if (vm := self._inventory.vms.get(id)) is not None:
                found[id] = VmFilter.model_construct(nics=vm.nics, firewall=vm.firewall)
            elif (listed := self.listed(id)) is not None:
                found[id] = listed
        return found

    def listed(self, id: VmId) -> VmFilter | None:
        """Return what the other nodes know of a VM."""
        return self._parse(id)[1]

    def has_changed(self, id: VmId) -> bool:
        """Return whether the catalog's record of a VM differs from the one that :meth:`all` read."""
        return self._fields(id) != (self._parsed[id][0] if id in self._parsed else {})

    def _fields(self, id: VmId) -> dict[str, Any]:
        record = self._topology.vms.get(id)
        if record is None or all(nic.get("kind") == "user" for nic in record.spec.get("nics", ())):
            return {}
        return {name: record.spec.get(name) for name in VmFilter.model_fields}

    def _parse(self, id: VmId) -> tuple[dict[str, Any], VmFilter | None]:
        if id in self._parsed and not self.has_changed(id):
            return self._parsed[id]
        fields = self._fields(id)
        with suppress(ValidationError):  # of a later release
            return fields, VmFilter.model_validate(fields) if fields else None
        return fields, None
