"""The settings of disks and NICs that a VM gets unasked, once all releases support them. Pure."""

from __future__ import annotations

from novacron.vm.errors import VmInvalidError
from novacron.vm.settings import NIC_RINGS, QEMU_NIC_RING
from novacron.vm.spec import Nic, Vm

NEW_NIC_RING = NIC_RINGS[-1]


def with_io_defaults(vm: Vm, *, chooses_cache: bool, is_supported: bool) -> Vm:
    """Return a new VM with its NICs' receive rings, and if *chooses_cache* with its cache mode."""
    nics = tuple(with_new_ring(nic, vm, is_supported=is_supported) for nic in vm.nics)
    cache = "auto" if chooses_cache and is_supported else vm.disk_cache
    return vm.model_copy(update={"nics": nics, "disk_cache": cache})


def with_new_ring(nic: Nic, vm: Vm, *, is_supported: bool) -> Nic:
    """Return a NIC that *vm* is to get."""
    return with_ring(nic, vm.nic_ring or (NEW_NIC_RING if is_supported else QEMU_NIC_RING))


def with_chosen_rings(vm: Vm) -> Vm:
    """Give all NICs the ring that the VM's setting names, if any. Raises VmInvalidError."""
    if not vm.nic_ring:
        return vm
    if vm.nic_ring not in NIC_RINGS:
        raise VmInvalidError(
            f"the NICs of {vm.name} cannot have a receive ring of {vm.nic_ring}",
            remedy=f"use {', '.join(map(str, NIC_RINGS))} or 0",
        )
    return vm.model_copy(update={"nics": tuple(with_ring(nic, vm.nic_ring) for nic in vm.nics)})


def with_ring(nic: Nic, entries: int) -> Nic:
    is_larger = nic.model == "virtio" and entries > QEMU_NIC_RING
    return nic.model_copy(update={"receive_ring": entries if is_larger else 0})
