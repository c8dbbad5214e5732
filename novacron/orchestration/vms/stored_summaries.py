"""Keeps the part of each VM's list entry that follows from its record, until the record changes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.orchestration.vms.views import stored_summary
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.host.inventory import Inventory
    from novacron.vm.spec import Vm


class StoredSummaries:
    def __init__(self, inventory: Inventory) -> None:
        self._inventory = inventory
        self._known: dict[VmId, tuple[Vm, responses.VmSummary]] = {}
        inventory.observers.append(self._forget)

    def of(self, vm: Vm) -> responses.VmSummary:
        """The result and its lists are shared, so nobody may change them."""
        if (known := self._known.get(vm.id)) and known[0] is vm:
            return known[1]
        found = stored_summary(vm)
        if self._inventory.vms.get(vm.id) is vm:  # No observer would hear of another's end.
            self._known[vm.id] = vm, found
        return found

    def _forget(self, before: Vm | None, after: Vm | None) -> None:
        if before is not None:
            self._known.pop(before.id, None)
