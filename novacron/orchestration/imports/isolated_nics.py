"""Gives a VM the NICs that it would get in their networks, but connected to nothing. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from novacron.orchestration.frame.requests import NewNic
from novacron.orchestration.vms.blueprint import new_mac
from novacron.vm.devices.pci import free_nic_slot
from novacron.vm.spec import Nic, Vm


def with_isolated_nics(vm: Vm, wanted: Iterable[NewNic]) -> Vm:
    """Their MACs are not reserved, as no other NIC can meet them. Raises VmConflictError."""
    for one in wanted:
        nic = Nic(
            mac=one.mac or new_mac(),
            slot=free_nic_slot(vm, f"cannot give {vm.name} its NICs"),
            model=one.model or "virtio",
            isolated=True,
            host_loopback=False,
        )
        vm = vm.model_copy(update={"nics": (*vm.nics, nic)})
    return vm
