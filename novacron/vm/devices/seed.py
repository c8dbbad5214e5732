"""The read-only drive on which cloud-init or Cloudbase-Init finds the VM's name, SSH keys and user data."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, ClassVar

from novacron.vm.cloud_init.seed import refresh_seed, write_seed
from novacron.vm.devices import pci
from novacron.vm.devices.drive import Drive, VirtioDrive
from novacron.vm.spec import Disk, Hardware, Vm
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import directory_of


def cloud_init_seed_disk(vm_id: str, pool: str, *, config_drive: bool = False) -> Disk:
    """Return the spec of the disk that holds a VM's cloud-init seed ISO."""
    return Disk(
        name="seed",
        pool=pool,
        file=f"{directory_of(vm_id)}/seed.iso",
        format="raw",
        size_bytes=0,
        kind="seed",
        slot=pci.SEED_SLOT,
        config_drive=config_drive,
    )


class _Seed(Drive):
    # A guest's write to it fails by design, and would pause the VM for ever.
    error_policy: ClassVar[Mapping[str, str]] = {"werror": "report", "rerror": "stop"}

    def validate_spec(self) -> None:
        super().validate_spec()
        allowed = range(pci.SEED_SLOT, pci.SEED_SLOT + 1)
        pci.check_slot("the cloud-init seed", self.disk.slot, allowed)

    def why_not_removable(self) -> str:
        return "cloud-init reads the guest's host name and SSH keys from this disk"

    def spec_for_vm_copy(self, vm_id: str, pool: str) -> Disk:
        """Return the spec of a new cloud-init seed disk for a copy of the VM."""
        return cloud_init_seed_disk(vm_id, pool, config_drive=self.disk.config_drive)

    async def create_files(self, vm: Vm, pools: Pools, skip_pools: Collection[str]) -> None:
        """Write the VM's cloud-init seed ISO, unless its pool is skipped."""
        if self.disk.pool not in skip_pools:
            await write_seed(pools.get(self.disk.pool), vm)

    async def prepare_boot(self, vm: Vm, pools: Pools) -> None:
        # Not when a NIC changes: a running guest would not read it, and restores change NICs too.
        await refresh_seed(pools.get(self.disk.pool), vm)


class CloudInitSeed(_Seed, VirtioDrive):
    """A virtio disk, for cloud-init's NoCloud."""


class ConfigDrive(_Seed):
    """A SATA CD-ROM, for which Windows has a driver.

    It has a controller of its own in the seed's PCI slot, because the four IDE units of i440fx
    belong to the VM's other CD-ROM drives. It has no boot index, and its ISO no boot record.
    """

    hot_pluggable = False

    @property
    def pci_device_id(self) -> str:
        return f"controller-{self.disk.name}"

    def occupied_pci_slots(self) -> Sequence[int]:
        return [self.disk.slot]

    def why_not_removable(self) -> str:
        return "Cloudbase-Init reads the guest's host name and SSH keys from this drive"

    def qemu_controller_arguments(self, hardware: Hardware) -> dict[str, Any]:
        address = pci.address_arguments(hardware, self.disk.slot)
        return {"driver": "ich9-ahci", "id": self.pci_device_id, **address}

    def qemu_device_arguments(self, hardware: Hardware) -> dict[str, Any]:
        bus = f"{self.pci_device_id}.0"
        return {"driver": "ide-cd", "id": self.device_id, "bus": bus, "drive": self.node_name}
