"""The base of a VM's drives: a QEMU block node, and a frontend device that the guest sees."""

from __future__ import annotations

import re
from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar

from novacron.vm.devices import pci
from novacron.vm.devices.device import Device, LaunchContext, Sandbox, check_pattern
from novacron.vm.errors import VmInvalidError
from novacron.vm.qemu import io_threads
from novacron.vm.qemu.command_line import Option, encode_compact_json, encode_qemu_key_values
from novacron.vm.qemu.disk_io import DiskIo
from novacron.vm.spec import Disk, Hardware, Vm
from novacron.vm.storage.backup_chains import backing_blockdevs
from novacron.vm.storage.block_nodes import UNLOCKED_LAYER_PREFIX
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools

MAX_SERIAL_CHARACTERS = 20
MAX_SCSI_SERIAL_CHARACTERS = 36
SERIAL_PATTERN = rf"[A-Za-z0-9_.+:@#= -]{{1,{MAX_SCSI_SERIAL_CHARACTERS}}}"
BACKUP_SERIAL = "novacron_backup"
"""Of a backup's disk while it is attached. No disk can have it, as a name or otherwise."""


def serial_of(disk: Disk) -> str:
    """Return the serial number that the guest sees."""
    if disk.serial and disk.bus == "scsi":
        return disk.serial
    return (disk.serial or disk.name)[:MAX_SERIAL_CHARACTERS]


def keepable_serial(serial: str, others: Iterable[Disk] = ()) -> str:
    """Return ``Disk.serial`` for a disk that had *serial*; empty if it cannot have that beside *others*."""
    serial = serial[:MAX_SCSI_SERIAL_CHARACTERS]
    taken = {BACKUP_SERIAL, *(serial_of(disk)[:MAX_SERIAL_CHARACTERS] for disk in others)}
    is_valid = re.fullmatch(SERIAL_PATTERN, serial) and serial.strip()
    return serial if is_valid and serial[:MAX_SERIAL_CHARACTERS] not in taken else ""


def check_serials(disks: Sequence[Disk]) -> None:
    """Raise VmInvalidError if a kept serial number would not lead to its disk alone."""
    for disk in disks:
        others = [one for one in disks if one is not disk and one.kind != "cdrom"]
        if disk.serial and not keepable_serial(disk.serial, others):
            raise VmInvalidError(
                f"two disks cannot have the serial number {disk.serial}",
                why=f"the disk {disk.name} has kept it from its import, and a new disk has its name as serial number",
                remedy="give the new disk another name",
            )


class Drive(Device):
    writable: ClassVar[bool] = False
    """Whether the guest writes to it, so that snapshots and copies must hold its content."""
    hot_pluggable: ClassVar[bool] = True
    error_policy: ClassVar[Mapping[str, str]] = {"werror": "stop", "rerror": "stop"}
    """A failed request pauses the VM, and is repeated when that resumes. The guest sees neither."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        self.node_name = f"disk-{disk.name}"
        self.device_id = f"device-{disk.name}"

    @property
    def pci_device_id(self) -> str:
        """The device that the guest releases in a hot unplug."""
        return self.device_id

    def qemu_controller_arguments(self, hardware: Hardware) -> dict[str, Any] | None:
        """Return the arguments of a device that must be added before the drive, if any."""
        return None

    def validate_spec(self) -> None:
        check_pattern("disk name", self.disk.name, r"[A-Za-z0-9][A-Za-z0-9-]{0,30}")
        if self.disk.serial:
            check_pattern("serial number", self.disk.serial, SERIAL_PATTERN)

    def why_not_removable(self) -> str:
        """Return why the drive cannot be removed from the VM, or an empty string."""
        return ""

    @abstractmethod
    def spec_for_vm_copy(self, vm_id: str, pool: str) -> Disk | None:
        """Return this drive's spec for a copy of the VM in *pool*; None if copies omit it."""

    @abstractmethod
    def qemu_device_arguments(self, hardware: Hardware) -> dict[str, Any]:
        """Return the arguments of ``-device`` and ``device_add``."""

    def qemu_frontend_arguments(self, hardware: Hardware) -> dict[str, Any]:
        """Return :meth:`qemu_device_arguments`, with the error policy."""
        return {**self.qemu_device_arguments(hardware), **self.error_policy}

    def qemu_blockdev_arguments(self, vm: Vm, pools: Pools, io: DiskIo) -> dict[str, Any] | None:
        """Return the arguments of ``-blockdev`` and ``blockdev-add``; None for an empty drive."""
        volume = driver_for(pools, self.disk.pool).vm_blockdev(self.disk.file, self.disk.format)
        own = {"node-name": self.node_name, "read-only": not self.writable}
        return {"driver": volume["driver"]} | own | volume

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        # QEMU 6.2 never finishes unplugging a device that its command line gave as JSON.
        encode = encode_compact_json if context.qemu_version >= (7, 0) else encode_qemu_key_values
        device = self.qemu_frontend_arguments(vm)
        frontend = []
        if io_threads.has_one(vm, self.disk, context.pools, context.qemu_version):
            device["iothread"] = io_threads.object_id(self.disk)
            frontend.append(("object", f"iothread,id={device['iothread']}"))
        devices = self.qemu_controller_arguments(vm), device
        frontend += [("device", encode(one)) for one in devices if one]
        node = self.qemu_blockdev_arguments(vm, context.pools, context.disk_io)
        if node is not None:
            self._open_without_locks(node, context.held_layers.get(self.disk.name, ()))
        nodes = [] if node is None else [*backing_blockdevs(self.disk), node]
        return [*(("blockdev", encode_compact_json(one)) for one in nodes), *frontend]

    def _open_without_locks(self, node: dict[str, Any], layers: Sequence[str]) -> None:
        """Spell out the backing files *layers* of *node*, which do not inherit ``locking``."""
        for depth, path in enumerate(layers):
            node["backing"] = {
                "driver": "qcow2",
                "node-name": f"{UNLOCKED_LAYER_PREFIX}{self.disk.slot}-{depth}",
                "read-only": True,
                "file": {"driver": "file", "filename": path, "locking": "off"},
            }
            node = node["backing"]

    def sandbox_directories(self, vm: Vm, context: LaunchContext) -> Sandbox:
        """Return the drive's file, if it has one. A later ISO is passed as a descriptor."""
        driver = driver_for(context.pools, self.disk.pool)
        files = driver.volume_file_paths(self.disk.file) if self.disk.file else []
        return Sandbox(read_only=tuple(map(Path, files)))


class VirtioDrive(Drive):
    """A drive in a PCI slot of its own."""

    def occupied_pci_slots(self) -> Sequence[int]:
        return [self.disk.slot]

    def qemu_device_arguments(self, hardware: Hardware) -> dict[str, Any]:
        return {
            "driver": "virtio-blk-pci",
            "id": self.device_id,
            **pci.address_arguments(hardware, self.disk.slot),
            "drive": self.node_name,
            "serial": serial_of(self.disk),
        }
