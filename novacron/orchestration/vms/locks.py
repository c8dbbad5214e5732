"""QEMU's locks on a VM's volumes, which refuse a second writer."""

from __future__ import annotations

from novacron.vm.devices.registry import state_files
from novacron.vm.spec import Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.transfer import owned_pools
from novacron.vm.storage.volumes import Volume


async def locked_volume(pools: Pools, vm: Vm) -> Volume | None:
    """A volume of *vm* that a QEMU process on any host has locked. Raises VmError."""
    for pool in sorted(owned_pools(vm)):
        driver = driver_for(pools, pool)
        names = [*await driver.list_volumes(vm.id)]
        names += [file.file for file in state_files(vm) if file.pool == pool]
        for name in names:
            if await driver.is_locked(name):
                return Volume(pool, name)
    return None
