"""Changes and checks the buses of a VM's disks and the models of its NICs. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from novacron.orchestration.frame.hardware_requests import EVERY_DEVICE
from novacron.vm.devices.boot_order import boot_name, checked_boot_order
from novacron.vm.devices.pci import BOOT_DISK_SLOT
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.spec import Disk, Nic, Vm

if TYPE_CHECKING:
    from novacron.orchestration.frame.hardware_requests import ChangedHardware


def with_device_models(vm: Vm, request: ChangedHardware) -> Vm:
    """Return *vm* with the requested buses and models. Raises VmNotFoundError."""
    buses = _by_device_id(vm, "disk", writable_disks(vm), request.disk_buses or {})
    models = _by_device_id(vm, "NIC", vm.nics, request.nic_models or {})
    disks = [one.model_copy(update={"bus": buses.get(one.id, one.bus)}) for one in vm.disks]
    nics = [
        one
        if models.get(one.id, one.model) == one.model
        else one.model_copy(update={"model": models[one.id], "queues": 1, "receive_ring": 0})
        for one in vm.nics
    ]
    return vm.model_copy(update={"disks": tuple(disks), "nics": tuple(nics)})


def _by_device_id(
    vm: Vm, kind: str, devices: Sequence[Disk | Nic], wanted: Mapping[str, str]
) -> dict[str, str]:
    ids = {boot_name(device).lower(): device.id for device in devices}
    found = dict.fromkeys(ids.values(), wanted[EVERY_DEVICE]) if EVERY_DEVICE in wanted else {}
    for name in sorted(wanted.keys() - {EVERY_DEVICE}):
        if name.lower() not in ids:
            raise VmNotFoundError(
                f"{vm.name} has no {kind} {name[:60]}",
                remedy=f"choose from {', '.join(ids)}" if ids else "",
                missing="disk" if kind == "disk" else "nic",
            )
        found[ids[name.lower()]] = wanted[name]
    return found


def check_same_models(before: Vm, after: Vm) -> None:
    """Raise VmConflictError if an edit would replace a device of a running VM."""
    old, new = (
        ([disk.bus for disk in writable_disks(vm)], [nic.model for nic in vm.nics])
        for vm in (before, after)
    )
    if old != new:
        raise VmConflictError(
            f"cannot change a disk bus or NIC model of {before.name}",
            why="the VM is running",
            remedy=f"novacron vm stop {before.name}",
        )


def with_checked_boot_order(vm: Vm) -> Vm:
    return vm.model_copy(update={"boot_order": checked_boot_order(vm, vm.boot_order)})


def check_boot_disk(vm: Vm) -> None:
    """Raise VmInvalidError if the firmware has no driver for a disk that it is to boot."""
    for disk in writable_disks(vm) if vm.firmware == "uefi" and not vm.kernel else ():
        boots = disk.name in vm.boot_order if vm.boot_order else disk.slot == BOOT_DISK_SLOT
        if boots and disk.bus == "scsi":
            raise VmInvalidError(
                f"{vm.name} cannot boot from the SCSI disk {disk.name}",
                why="the UEFI firmware has no driver for the SCSI controller",
                remedy="use the bus sata or virtio for this disk",
            )
