"""A disk that the guest writes to: a volume in a pool."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from novacron.vm.devices import pci
from novacron.vm.devices.device import LaunchContext, Sandbox, with_failover_options
from novacron.vm.devices.drive import VirtioDrive
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import new_name


class VirtioDisk(VirtioDrive):
    writable = True

    def validate(self) -> None:
        super().validate()
        pci.check_slot(f"the disk {self.disk.name}", self.disk.slot, pci.DISK_SLOTS)

    def removal_blocker(self) -> str:
        return "the VM boots from this disk" if self.disk.slot == pci.BOOT_DISK_SLOT else ""

    def copied_to(self, vm_id: str, pool: str) -> Disk:
        return self.disk.model_copy(update={"pool": pool, "file": new_name(vm_id, self.disk.name)})

    def frontend(self) -> dict[str, Any]:
        # A full pool pauses the VM until there is space; other errors reach the guest.
        found = super().frontend() | {"werror": "enospc", "rerror": "report"}
        if self.disk.slot == pci.BOOT_DISK_SLOT:
            found["bootindex"] = 1
        return found

    def blockdev(self, vm: Vm, pools: Pools) -> dict[str, Any]:
        node = super().blockdev(vm, pools)
        assert node is not None
        # Blocks that the guest discards or zeroes take no space on the host.
        return with_failover_options(vm, node | {"discard": "unmap", "detect-zeroes": "unmap"})

    def sandbox(self, vm: Vm, context: LaunchContext) -> Sandbox:
        pool = context.pools.get(self.disk.pool)
        files = driver_for(context.pools, pool.name).host_files(self.disk.file)
        # Whole directories: a snapshot adds files while QEMU runs.
        return Sandbox(
            read_only=(pool.images,), read_write=tuple(Path(file).parent for file in files)
        )
