"""Opens a VM's volumes in pools with ``block_devices`` for a QEMU that is about to start."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterable

from novacron.vm.devices import registry
from novacron.vm.devices.device import LaunchContext, StateFile
from novacron.vm.qemu.command_line import FIRST_DEVICE_DESCRIPTOR, DeviceOptions
from novacron.vm.qemu.passed_devices import InheritedDevices
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.drivers import pool_driver
from novacron.vm.storage.pools import Pools


async def device_options(
    vm: Vm, context: LaunchContext, tap_count: int, volumes: InheritedDevices
) -> DeviceOptions:
    """Return the options of all devices, and open their *volumes*, for the caller to close."""
    companion_count = 0 if context.disks_only else len(registry.companion_devices(vm))
    first_number = FIRST_DEVICE_DESCRIPTOR + tap_count + companion_count
    drives = [disk for disk in vm.disks if disk.file and disk.kind != "seed"]
    async with mapped(context.pools, [*drives, *registry.state_files(vm)]):
        devices = registry.device_options(vm, context)
        options = await volumes.open(devices.options, first_number)
    for disk in vm.disks:
        if disk.config_drive and context.secret_seed:
            node = registry.drive_of(disk).node_name
            options = volumes.serve_from_memory(options, node, context.secret_seed, first_number)
    return devices._replace(options=options)


@contextlib.asynccontextmanager
async def mapped(pools: Pools, files: Iterable[Disk | StateFile]) -> AsyncIterator[None]:
    """Keep those of *files* that are block devices at their paths during the block."""
    usable = {pool.name: pool for pool in pools.all()}
    async with contextlib.AsyncExitStack() as stack:
        for file in files:
            if pool := usable.get(file.pool):
                await stack.enter_async_context(pool_driver(pools, pool).mapped(file.file))
        yield
