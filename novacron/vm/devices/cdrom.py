"""An IDE CD-ROM drive. IDE has no unplug: ejected, it stays in the running VM and saved memory."""

from __future__ import annotations

from collections.abc import Collection, Container
from typing import Any

from novacron.vm.devices import pci
from novacron.vm.devices.drive import Drive
from novacron.vm.qemu.disk_io import DiskIo
from novacron.vm.spec import Disk, Image, Vm
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.pools import Pools

IDE_CHANNELS = range(2)


def cdrom_disk(iso: Image) -> Disk:
    """Return a new CD-ROM drive that holds *iso*."""
    drive = Disk(name="cdrom", kind="cdrom", file="", size_bytes=0, slot=IDE_CHANNELS[1])
    return with_iso(drive, iso)


def with_iso(drive: Disk, iso: Image) -> Disk:
    """Return the CD-ROM *drive* with *iso* inserted."""
    medium = {"pool": iso.pool, "file": image_file(iso), "size_bytes": iso.size_bytes}
    return drive.model_copy(update=medium | {"format": "raw", "image": iso.id, "ejected": False})


def without_iso(drive: Disk, vm_pool: str) -> Disk:
    """Return *drive* with its ISO ejected, and so independent of the ISO's pool."""
    return drive.model_copy(
        update={"pool": vm_pool, "file": "", "size_bytes": 0, "image": None, "ejected": True}
    )


class Cdrom(Drive):
    def validate_spec(self) -> None:
        super().validate_spec()
        pci.check_slot(f"the CD-ROM drive {self.disk.name}", self.disk.slot, IDE_CHANNELS)

    def spec_for_vm_copy(self, vm_id: str, pool: str) -> Disk | None:
        """Return this CD-ROM's spec for a copy of the VM, or None if the drive is empty."""
        # A copy boots, so it needs no empty drive. The ISO is shared with the original.
        return None if self.disk.ejected else self.disk

    def qemu_device_arguments(self, io: DiskIo) -> dict[str, Any]:
        medium = {} if self.disk.ejected else {"drive": self.node_name}
        bus = f"ide.{self.disk.slot}"
        return {"driver": "ide-cd", "id": self.device_id, "bus": bus, **medium, "bootindex": 2}

    def qemu_blockdev_arguments(self, vm: Vm, pools: Pools, io: DiskIo) -> dict[str, Any] | None:
        return None if self.disk.ejected else super().qemu_blockdev_arguments(vm, pools, io)

    def why_not_migratable(self, known_images: Container[str]) -> str:
        if self.disk.ejected or self.disk.image in known_images:
            return ""
        return "the ISO in the VM's CD-ROM drive is not an image on this node"

    def required_image_ids(self) -> Collection[str]:
        return [self.disk.image] if self.disk.image else []
