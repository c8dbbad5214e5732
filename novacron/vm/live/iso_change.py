"""Inserts an ISO into a CD-ROM drive of a running VM."""

from __future__ import annotations

import secrets
from typing import Final

from novacron.vm import device_volumes
from novacron.vm.devices.registry import drive_of
from novacron.vm.errors import VmError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import hot_plug
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS
from novacron.vm.qemu import passed_devices
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import block_nodes
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools

ATTEMPTS: Final = 10


async def insert(hypervisor: Hypervisor, pools: Pools, guest: Guest, vm: Vm, drive: Disk) -> None:
    """Give QEMU the ISO of *drive*. Idempotent. If it cannot be opened, the old one stays."""
    driver = driver_for(pools, drive.pool)
    await driver.prepare_raw(drive.file)
    name = hot_plug.moved_node_prefix(drive) + secrets.token_hex(8)
    async with device_volumes.mapped(pools, [drive]):
        node = driver.vm_blockdev(drive.file, drive.format)
        node = {**node, "node-name": name, "read-only": True}
        if node["file"]["driver"] == "file":
            node["file"] |= await guest.passed_files.read_only_options(node["file"]["filename"])
        try:
            await passed_devices.pass_to_running(guest.execute, node)
            async with hypervisor.pool_access.opening(vm, guest.directory, drive.pool):
                await guest.execute("blockdev-add", node, within=IO_TIMEOUT_SECONDS)
        except VmError:
            await block_nodes.close_unused_files(guest)
            raise
    device = {"id": drive_of(drive).device_id}
    await replace_medium(guest, device, name)
    await guest.execute("blockdev-close-tray", device)
    await hypervisor.record_drive(vm, drive.id, drive)
    await hot_plug.delete_blockdevs(guest, drive, but=name)
    await guest.refresh_disks()


async def replace_medium(guest: Guest, device: dict[str, str], node: str) -> None:
    """Try again if the guest closes the tray in between, as every firmware does while it boots."""
    for attempt in range(1, ATTEMPTS + 1):
        # Forced: an installer locks the tray.
        await guest.execute("eject", device | {"force": True}, within=IO_TIMEOUT_SECONDS)
        try:
            await guest.execute("blockdev-insert-medium", device | {"node-name": node})
        except QmpError:
            if attempt == ATTEMPTS:
                raise
        else:
            return
