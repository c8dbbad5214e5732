"""QEMU's image locks on a VM's volumes, which keep out a second writer."""

from __future__ import annotations

from novacron.vm.devices.registry import drive_of, state_files, writable_disks
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import Volume, owned_pools


async def locked_volume(pools: Pools, vm: Vm) -> Volume | None:
    """Return a volume of *vm* that a QEMU on any host has locked, if any. Raises VmError."""
    for pool in sorted(owned_pools(vm)):
        driver = driver_for(pools, pool)
        names = [*await driver.list_vm_volumes(vm.id)]
        names += [file.file for file in state_files(vm) if file.pool == pool]
        for name in names:
            if await driver.is_volume_locked(name):
                return Volume(pool, name)
    return None


async def acquire_locks(pools: Pools, vm: Vm, guest: Guest) -> bool:
    """Lock the images of a VM started without locks; False if one is held. Raises VmError."""
    nodes = [(disk.pool, drive_of(disk).node_name) for disk in writable_disks(vm)]
    nodes += [(file.pool, file.node) for file in state_files(vm)]
    for pool in sorted({pool for pool, _ in nodes}):
        own = [node for its_pool, node in nodes if its_pool == pool]
        if not await driver_for(pools, pool).acquire_qemu_image_locks(guest, own):
            return False
    return True
