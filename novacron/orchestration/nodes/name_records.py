"""The shared records that reserve the names of VMs across the cluster, and remember past ones."""

from __future__ import annotations

from typing import Final

from novacron.cluster.collections.collection import (
    BOOKKEEPING,
    TRANSIENT,
    Collection,
    SharedRecord,
)
from novacron.units import VmId


class Holder(SharedRecord):
    node: str
    """Id of the node that has the VM, or is creating it."""
    node_name: str = ""


class VmName(SharedRecord):
    vms: dict[VmId, Holder]
    """By VM id. Several entries are duplicates from an earlier release or a loss of quorum."""


VM_NAMES: Final = Collection("vm-names", VmName, BOOKKEEPING)
"""By the name in lower case."""


class UsedNames(SharedRecord):
    """A shard of the names that VMs have or had, of those that look like an id prefix."""

    bits: str
    """Hexadecimal. They are only ever added to."""


class DeletedIds(SharedRecord):
    projects: dict[str, str]
    """By the id of a VM that has left the catalog, oldest first."""


USED_NAMES: Final = Collection("vm-used-names", UsedNames, BOOKKEEPING)
"""By the shard that :func:`novacron.tasks.references.name_bits` returns."""
DELETED_IDS: Final = Collection("vm-deleted-ids", DeletedIds, TRANSIENT)
"""By the first two digits of the ids."""
