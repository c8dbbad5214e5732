"""What an image takes from a VM, and what the operator must know of the rest. Pure."""

from __future__ import annotations

from novacron.orchestration.storage.capture import Capture
from novacron.parsing.project_names import short_name
from novacron.vm.devices.boot_order import boot_arguments
from novacron.vm.devices.registry import devices_of, writable_disks
from novacron.vm.errors import VmNotFoundError
from novacron.vm.image_defaults import DEFAULT_FIELDS, ImageDefaults
from novacron.vm.spec import Disk, Snapshot, Vm
from novacron.vm.storage.images.trailer import Trailer


def choose_disk(vm: Vm, name: str | None) -> Disk:
    """Return the disk *name*, or else the one that *vm* boots from. Raises VmNotFoundError."""
    disks = [*writable_disks(vm)]
    meant = [disk for disk in disks if name is None or disk.name.lower() == name.lower()]
    if not meant:
        raise VmNotFoundError(
            f"cannot create an image of {vm.name}",
            why=f"the VM has no disk {name or 'to copy'}",
            remedy=f"choose from {', '.join(disk.name for disk in disks)}"
            if disks
            else "choose a VM that has a disk",
            missing="disk",
        )
    return min(meant, key=lambda disk: boot_arguments(vm, disk).get("bootindex", float("inf")))


def trailer_of(vm: Vm, snapshot: Snapshot | None, disk: Disk) -> Trailer:
    first_nic = min(vm.nics, key=lambda nic: nic.number(), default=None)
    defaults = vm.model_dump(include=set(DEFAULT_FIELDS))
    defaults |= {"disk_bus": disk.bus, "nic_model": first_nic.model if first_nic else "virtio"}
    origin = [f"VM {short_name(vm.name)}"]
    origin += [f"snapshot {snapshot.name}"] if snapshot else []
    origin += [f"disk {disk.name}"] if len(writable_disks(vm)) > 1 else []
    return Trailer(
        source=", ".join(origin), defaults=ImageDefaults(**defaults), pci_layout=vm.pci_layout
    )


def notes_on_template(
    captured: Capture, disk: Disk, *, has_run: bool, has_variables: bool
) -> list[str]:
    """*has_run*: the guest was running when its disk was as the image has it."""
    vm, notes = captured.vm, [*captured.notes]
    if has_run and not captured.frozen:
        notes.append("the guest was running and not frozen, so its disk is as after a power cut")
    if others := [one.name for one in writable_disks(vm) if one.id != disk.id]:
        notes.append(f"the image has only the disk {disk.name}, and not {', '.join(others)}")
    if vm.kernel:
        notes.append("the VM boots a kernel directly, so give new VMs the same --kernel")
    if vm.firmware == "uefi" and not has_variables:
        notes.append(
            "the VM's UEFI variables are unreadable, so the image has no boot entries and keys"
        )
    if disk.serial:
        notes.append(f"new VMs do not get the disk's serial number {disk.serial}")
    notes += filter(None, (device.note_on_template for device in devices_of(vm)))
    if vm.os == "windows":
        notes.append(
            "unless Sysprep has generalized Windows, every new VM has the same SID and accounts"
        )
    elif vm.user_data:
        notes.append("the disk has a copy of the VM's user data, unless `cloud-init clean` has run")
    elif not vm.provisioning().has_seed:
        notes.append(
            "without cloud-init, every new VM has the same /etc/machine-id and SSH host keys, "
            "unless they were removed"
        )
    return notes
