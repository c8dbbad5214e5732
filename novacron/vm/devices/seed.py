"""The read-only disk on which cloud-init finds the VM's name, SSH keys and user data."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import ClassVar

from novacron.vm.cloud_init.seed import refresh_seed, write_seed
from novacron.vm.devices import pci
from novacron.vm.devices.drive import VirtioDrive
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import directory_of


def cloud_init_seed_disk(vm_id: str, pool: str) -> Disk:
    """Return the spec of the disk that holds a VM's cloud-init seed ISO."""
    return Disk(
        name="seed",
        pool=pool,
        file=f"{directory_of(vm_id)}/seed.iso",
        format="raw",
        size_bytes=0,
        kind="seed",
        slot=pci.SEED_SLOT,
    )


class CloudInitSeed(VirtioDrive):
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
        return cloud_init_seed_disk(vm_id, pool)

    async def create_files(self, vm: Vm, pools: Pools, skip_pools: Collection[str]) -> None:
        """Write the VM's cloud-init seed ISO, unless its pool is skipped."""
        if self.disk.pool not in skip_pools:
            await write_seed(pools.get(self.disk.pool), vm)

    async def prepare_boot(self, vm: Vm, pools: Pools) -> None:
        # Not when a NIC changes: a running guest would not read it, and restores change NICs too.
        await refresh_seed(pools.get(self.disk.pool), vm)
