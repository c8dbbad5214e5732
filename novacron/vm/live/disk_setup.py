"""Opens a running QEMU's disks, and sets up what its command line cannot: limits and fencing."""

from __future__ import annotations

import logging
import os
from typing import Any

import trio

from novacron.system import presence
from novacron.vm import device_volumes
from novacron.vm.devices.registry import drive_of
from novacron.vm.errors import VmError, VmUnresponsiveError
from novacron.vm.hypervisor import START_TIMEOUT_SECONDS, Hypervisor
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS
from novacron.vm.pool_access import written_pools
from novacron.vm.qemu import passed_devices
from novacron.vm.qemu.allowances import OpenDisk
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.run_directory import START_MARKER
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import block_nodes
from novacron.vm.storage.driver import BackingFile
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import variables_file

log = logging.getLogger("novacron.vm")


async def finish_start(hypervisor: Hypervisor, guest: Guest, vm: Vm) -> None:
    """Wait for a new QEMU, set up its disks, and let its guest run if it waits for that."""
    marker = trio.Path(guest.directory / START_MARKER)
    try:
        await guest.wait_started(START_TIMEOUT_SECONDS)
        if guest.ended.is_set():
            return
        hypervisor.pool_access.erase_keys(guest.directory)
        await hypervisor.pool_access.after_open(vm, written_pools(vm))
        for disk in filter(Disk.has_limits, vm.disks):
            await set_limits(guest, disk)
        if await trio.to_thread.run_sync(presence.exists, marker):
            await guest.execute("cont", within=IO_TIMEOUT_SECONDS)
            await marker.unlink()
    except BaseException:
        # `vm resume` would let it write unfenced.
        try:
            with trio.CancelScope(shield=True):
                if await trio.to_thread.run_sync(presence.exists, marker):
                    await guest.terminate()
        except VmUnresponsiveError:
            await trio.lowlevel.checkpoint_if_cancelled()  # A task that can resume must not fail.
            raise
        raise


async def resume_start(hypervisor: Hypervisor, guest: Guest, vm: Vm) -> None:
    """Finish a start that a crash of the node has interrupted."""
    try:
        if await trio.to_thread.run_sync(presence.exists, guest.directory / START_MARKER):
            await finish_start(hypervisor, guest, vm)
        else:
            hypervisor.pool_access.erase_keys(guest.directory)  # Earlier releases left them.
    except (VmError, OSError) as exc:
        log.error("cannot finish the start of a VM: %s", exc, extra={"vm": vm.name})


async def block_backend(guest: Guest, disk: Disk) -> dict[str, Any]:
    """Return the statistics of a disk's device, with its ``qdev`` path and top ``node-name``."""
    device = drive_of(disk).device_id
    for block in await guest.execute("query-blockstats"):
        if device in block.get("qdev", "").split("/"):
            return dict(block)
    raise VmError(
        f"QEMU of {guest.name} has no disk {disk.name}", remedy=f"novacron vm restart {guest.name}"
    )


async def set_limits(guest: Guest, disk: Disk) -> None:
    """Throttle the device, so that snapshots keep the limits and block jobs are exempt."""
    limits = {"iops": disk.limit_iops, "bps": disk.limit_bytes_per_second}
    limits |= dict.fromkeys(("iops_rd", "iops_wr", "bps_rd", "bps_wr"), 0)
    device = {"id": (await block_backend(guest, disk))["qdev"], "group": f"limits-{disk.slot}"}
    await guest.execute("block_set_io_throttle", device | limits, within=IO_TIMEOUT_SECONDS)


async def allow_pool(pools: Pools, guest: Guest, pool: str) -> None:
    """Let QEMU open its VM's volumes in a pool that it was not started with."""
    for path in driver_for(pools, pool).volume_file_paths(variables_file(guest.id)):
        await guest.passed_files.allow(os.path.dirname(path))


async def open_disk(
    hypervisor: Hypervisor, guest: Guest, vm: Vm, disk: Disk, name: str = ""
) -> None:
    """Open the volume of *disk* as the block node *name*, by default that of its drive."""
    async with device_volumes.mapped(hypervisor.pools, [disk]):
        await _open_mapped_disk(hypervisor, guest, vm, disk, name)


async def _open_mapped_disk(
    hypervisor: Hypervisor, guest: Guest, vm: Vm, disk: Disk, name: str
) -> None:
    node = await hypervisor.blockdev(vm, disk, guest)
    files = await hypervisor.backing_files(disk)
    if guest.memory_limit is not None:
        opened = OpenDisk(disk.size_bytes, 1, len(files))
        await guest.memory_limit.make_room_for_disk(guest.execute, drive_of(disk).device_id, opened)
    if name:
        node["node-name"] = name
        node["file"].pop("locking", None)  # No former QEMU has this new volume open.
    elif node["file"]["driver"] == "file" and (
        # QEMU's sandbox has only the images that it was started with.
        any(file.is_image for file in files)
        or await guest.passed_files.passes(node["file"]["filename"])
    ):
        await _pass_backing_files(guest, node, files)
    await add_node(hypervisor, guest, vm, disk.pool, node)


async def _pass_backing_files(guest: Guest, node: dict[str, Any], files: list[BackingFile]) -> None:
    """Spell out the backing chain of *node*: QEMU cannot follow a name from a descriptor."""
    for file in files:
        passed = guest.passed_files
        options = await (passed.read_only_options if file.is_image else passed.options)(file.path)
        protocol = {"driver": "file", "filename": file.path} | options
        node["backing"] = {"driver": file.format, "file": protocol}
        node = node["backing"]


async def add_node(
    hypervisor: Hypervisor, guest: Guest, vm: Vm, pool: str, node: dict[str, Any]
) -> None:
    file = node.get("file", node)
    if file.get("driver") == "file":
        file |= await guest.passed_files.options(file["filename"])
    async with block_nodes.closing_unused_on_error(guest):
        await passed_devices.pass_to_running(guest.execute, node)
        async with hypervisor.pool_access.opening(vm, guest.directory, pool):
            await guest.execute("blockdev-add", node, within=IO_TIMEOUT_SECONDS)
    await hypervisor.pool_access.after_open(vm, [pool])
