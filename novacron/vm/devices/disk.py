"""A disk that the guest writes to: a volume in a pool."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from novacron.vm.devices import pci
from novacron.vm.devices.boot_order import boot_arguments
from novacron.vm.devices.device import LaunchContext, Sandbox, with_failover_options
from novacron.vm.devices.drive import Drive, VirtioDrive
from novacron.vm.qemu.disk_io import DiskIo
from novacron.vm.spec import Disk, Hardware, Vm
from novacron.vm.storage import backup_chains
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.table_cache import MAX_CACHED_DISK_BYTES, table_cache_options
from novacron.vm.storage.volumes import new_name


class WritableDisk(Drive):
    writable = True

    def validate_spec(self) -> None:
        super().validate_spec()
        pci.check_slot(f"the disk {self.disk.name}", self.disk.slot, pci.DISK_SLOTS)

    def why_not_removable(self) -> str:
        return "the VM boots from this disk" if self.disk.slot == pci.BOOT_DISK_SLOT else ""

    def spec_for_vm_copy(self, vm_id: str, pool: str) -> Disk:
        """Return this disk's spec for a copy of the VM, with a new file in *pool*."""
        return self.disk.model_copy(update={"pool": pool, "file": new_name(vm_id, self.disk.name)})

    def occupied_pci_slots(self) -> Sequence[int]:
        return [self.disk.slot]

    def qemu_blockdev_arguments(self, vm: Vm, pools: Pools, io: DiskIo) -> dict[str, Any]:
        node = super().qemu_blockdev_arguments(vm, pools, io)
        assert node is not None
        if path := node["file"].get("filename"):
            node["file"] |= io.file_options(path)
            # Backing files inherit this mode, and that of a snapshot may become the active one.
            spares_image = io.caches_images and self.disk.image and not vm.snapshots
            if "cache" in node["file"] and not spares_image:
                node["cache"] = node["file"]["cache"]
        if vm.disk_cache == "direct":
            node["cache"] = {"direct": True}
        if node["driver"] == "qcow2":
            # An archive may bring smaller clusters, but hardly for a disk of that size.
            node |= table_cache_options(own_clusters=self.disk.size_bytes > MAX_CACHED_DISK_BYTES)
        if self.disk.restoring is not None:
            node["backing"] = backup_chains.backing_node(self.disk)
        if node.get("discard") == "ignore":  # Its pool cannot release the space.
            return with_failover_options(vm, node | {"detect-zeroes": "on"})
        # Blocks that the guest discards or zeroes take no space on the host.
        return with_failover_options(vm, node | {"discard": "unmap", "detect-zeroes": "unmap"})

    def sandbox_directories(self, vm: Vm, context: LaunchContext) -> Sandbox:
        """Return the directories of this disk. Its base image is known only from its files."""
        files = driver_for(context.pools, self.disk.pool).volume_file_paths(self.disk.file)
        # Whole directories: a snapshot adds files while QEMU runs.
        return Sandbox(read_write=tuple(Path(file).parent for file in files))


class VirtioDisk(WritableDisk, VirtioDrive):
    def qemu_device_arguments(self, hardware: Hardware) -> dict[str, Any]:
        return super().qemu_device_arguments(hardware) | boot_arguments(hardware, self.disk)
