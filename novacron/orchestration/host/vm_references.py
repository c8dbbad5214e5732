"""Matches a user's reference, which is a name, an id or an id prefix, against this node's VMs.

Only the ways into a node may import this; ``pyproject.toml`` lists them. All other code has ids.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.parsing.project_names import short_name
from novacron.tasks.references import as_name, find, is_within, matching_ids
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron.orchestration.host.inventory import Inventory
    from novacron.vm.spec import Vm


def matching_vms(inventory: Inventory, reference: str) -> list[Vm]:
    """Return the VMs that match *reference* by id, else by name, else by id prefix."""
    vms, text = inventory.vms, short_name(reference)
    if (whole := inventory.find(VmId(text))) and is_within(reference, whole.name):
        return [whole]
    if named := inventory.vms_named(as_name(reference)):
        return named
    return [vms[id] for id in matching_ids(text, vms) if is_within(reference, vms[id].name)]


def referenced_vm(inventory: Inventory, reference: str) -> Vm:
    """Return the one VM that matches *reference*.

    Raises VmNotFoundError with the closest name, or VmInvalidError if several match.
    """
    if len(found := matching_vms(inventory, reference)) == 1:
        return found[0]
    return find(reference, inventory.vms, lambda vm: vm.name, "VM", "novacron vm list")
