"""Takes the password out of the ConfigDrive of a running VM."""

from __future__ import annotations

import secrets

from novacron.files.hung_mounts import run_or_abandon
from novacron.vm.cloud_init.seed import write_seed
from novacron.vm.devices.registry import drive_of
from novacron.vm.live import hot_plug
from novacron.vm.live.iso_change import replace_medium
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import block_nodes
from novacron.vm.storage.pools import Pools


async def insert_stored_seed(pools: Pools, guest: Guest, vm: Vm) -> None:
    """Replace the ISO that QEMU has in memory by the pool's, which has no password. Idempotent."""
    for disk in (one for one in vm.disks if one.config_drive):
        name, device = hot_plug.moved_node_prefix(disk) + secrets.token_hex(8), drive_of(disk)
        # A guest that has ejected the controller has no drive to change.
        if await hot_plug.is_attached(guest, device.device_id):
            path = await _stored_seed(pools, vm, disk)
            async with block_nodes.closing_unused_on_error(guest):
                file = {"driver": "file"} | await guest.passed_files.read_only_options(path)
                node = {"driver": "raw", "node-name": name, "read-only": True, "file": file}
                await guest.execute("blockdev-add", node, within=IO_TIMEOUT_SECONDS)
            await replace_medium(guest, {"id": device.device_id}, name)
            await guest.execute("blockdev-close-tray", {"id": device.device_id})
        await hot_plug.delete_blockdevs(guest, disk, but=name)
    await guest.refresh_disks()


async def _stored_seed(pools: Pools, vm: Vm, disk: Disk) -> str:
    """Return the ISO's path. A start with a password has not read the file, so it may be missing."""
    await pools.require_present([disk.pool])
    pool = pools.get(disk.pool)
    if not await run_or_abandon(pool.path_of(disk.file).exists):
        await write_seed(pool, vm)
    return str(pool.path_of(disk.file))
