"""SATA and SCSI disks, for guests without virtio. Each has its own controller in its PCI slot."""

from __future__ import annotations

import hashlib
from typing import Any, ClassVar

from novacron.vm.devices import pci
from novacron.vm.devices.boot_order import boot_arguments
from novacron.vm.devices.disk import WritableDisk
from novacron.vm.devices.drive import serial_of
from novacron.vm.spec import Hardware


class EmulatedDisk(WritableDisk):
    controller: ClassVar[str]
    frontend: ClassVar[str]

    @property
    def pci_device_id(self) -> str:
        return f"controller-{self.disk.name}"

    def qemu_controller_arguments(self, hardware: Hardware) -> dict[str, Any]:
        address = pci.address_arguments(hardware, self.disk.slot)
        return {"driver": self.controller, "id": self.pci_device_id, **address}

    def qemu_device_arguments(self, hardware: Hardware) -> dict[str, Any]:
        return {
            "driver": self.frontend,
            "id": self.device_id,
            "bus": f"{self.pci_device_id}.0",
            "drive": self.node_name,
            "serial": serial_of(self.disk),
            **boot_arguments(hardware, self.disk),
        }


class SataDisk(EmulatedDisk):
    controller = "ich9-ahci"
    frontend = "ide-hd"
    hot_pluggable = False


class ScsiDisk(EmulatedDisk):
    """On VMware's "LSI Logic SAS", which also migrates the requests that a full pool has held up."""

    controller = "mptsas1068"
    frontend = "scsi-hd"

    def qemu_device_arguments(self, hardware: Hardware) -> dict[str, Any]:
        # Drivers skip a disk without a SAS address. 3 marks a locally assigned one.
        wwn = int("3" + hashlib.sha256(self.disk.name.encode()).hexdigest()[:15], 16)
        return super().qemu_device_arguments(hardware) | {"wwn": wwn}
