"""Creates the empty disks of a VM that is imported from a source."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmInvalidError
from novacron.vm.sources.model import SourceDisk
from novacron.vm.spec import SourceExport, Vm, VmImport
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.uncopied import mark_uncopied

_ACTION: Final = "create the overlay of an imported disk"


def takes_overlays(pool: Pool) -> bool:
    """Return whether a disk in *pool* can read the blocks that it lacks from a source."""
    return pool.capabilities.qcow2_volumes


def check_pools(pools: Pools, vm: Vm) -> None:
    """Raise VmInvalidError if a disk of the planned *vm* cannot be filled while the VM runs."""
    for disk in writable_disks(vm):
        if not takes_overlays(pool := pools.get(disk.pool)):
            raise VmInvalidError(
                f"cannot import {vm.name} from a source through pool {pool.name}",
                why=f"a disk in {pool.product} cannot be an overlay of a disk at a source",
                remedy="choose a directory or LVM pool with --staging-pool",
            )


async def create_overlays(
    pools: Pools, vm: Vm, origin: VmImport, sources: Sequence[SourceDisk]
) -> Vm:
    """Create a file for each writable disk of *vm*, and return the VM that depends on *sources*.

    The caller has recorded how to remove the VM's files. Raises VmError.
    """
    check_pools(pools, vm)
    changed = {}
    for disk, source in zip(writable_disks(vm), sources, strict=True):
        driver = driver_for(pools, disk.pool)
        await driver.create_vm(vm.id)
        size_bytes = await driver.create(disk.file, max(disk.size_bytes, source.size_bytes))
        await mark_uncopied(driver, disk.file, what=_ACTION)
        export = SourceExport(
            label=source.label,
            locator=source.locator,
            size_bytes=source.size_bytes,
            data_bytes=source.allocated_bytes,
        )
        changed[disk.id] = disk.model_copy(update={"size_bytes": size_bytes, "restoring": export})
    disks = tuple(changed.get(disk.id, disk) for disk in vm.disks)
    return vm.model_copy(update={"disks": disks, "importing": origin})
