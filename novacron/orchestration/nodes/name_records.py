"""The shared records that reserve the names of VMs across the cluster."""

from __future__ import annotations

from typing import Final

from novacron.cluster.collections.collection import BOOKKEEPING, Collection, SharedRecord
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
