"""Changes to the drives of a running VM. Each also updates :meth:`Hypervisor.hardware`."""

from __future__ import annotations

import contextlib

import trio

from novacron.pacing import stalls
from novacron.vm.devices.cdrom import without_iso
from novacron.vm.devices.registry import cdrom_drives, drive_of
from novacron.vm.errors import VmConflictError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import disk_setup, disk_threads, overlays
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS, POLL_SECONDS
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.spec import Disk, Hardware, Vm
from novacron.vm.storage import bitmaps, block_nodes
from novacron.vm.storage.pools import Pools

UNPLUG_TIMEOUT_SECONDS = 30.0
"""Linux releases a disk in about 1 s, but a booting guest misses the request."""


async def plug(hypervisor: Hypervisor, guest: Guest, vm: Vm, disk: Disk) -> None:
    """Hot-plug *disk*, idempotently. Raises VmConflictError if a CD-ROM drive has its name."""
    if any(one.name == disk.name for one in cdrom_drives(await hypervisor.hardware(vm))):
        raise VmConflictError(
            f"{vm.name} has a CD-ROM drive named {disk.name} until it is restarted",
            remedy="choose another name",
        )
    if not await is_attached(guest, drive_of(disk).device_id):
        await delete_blockdevs(guest, disk)
        bitmaps.clear_cache(guest)
        await disk_setup.open_disk(hypervisor, guest, vm, disk)
        await _add_devices(hypervisor.pools, guest, await hypervisor.hardware(vm), disk)
        await guest.refresh_disks()
    if disk.has_limits():
        await disk_setup.set_limits(guest, disk)
    await hypervisor.record_drive(vm, disk.id, disk)


async def _add_devices(pools: Pools, guest: Guest, hardware: Hardware, disk: Disk) -> None:
    drive = drive_of(disk)
    controller = drive.qemu_controller_arguments(hardware)
    device = drive.qemu_frontend_arguments(hardware)
    device |= await disk_threads.add_thread(pools, guest, hardware, disk)
    # The guest scans a new controller only once, so it must find the disk there.
    async with overlays.paused(guest) if controller else contextlib.nullcontext():
        if controller and not await is_attached(guest, drive.pci_device_id):
            await guest.execute("device_add", controller)
        await guest.execute("device_add", device)


async def unplug(hypervisor: Hypervisor, guest: Guest, vm: Vm, disk: Disk) -> None:
    """Hot-unplug or eject *disk*. Idempotent. Raises VmConflictError if the guest holds on."""
    drives = cdrom_drives(await hypervisor.hardware(vm))
    if any(one.name == disk.name for one in drives):
        await _eject_isos(hypervisor, guest, vm, [one for one in drives if one.id == disk.id])
        return
    if not await detach(guest, drive_of(disk).pci_device_id):
        raise VmConflictError(
            f"{guest.name} did not release disk {disk.name}",
            why=f"timed out after {UNPLUG_TIMEOUT_SECONDS:g} s: the guest is paused, still booting, or needs the disk",
            remedy=f"unmount the disk in the guest and try again, or stop {guest.name} first",
        )
    await delete_blockdevs(guest, disk)
    await guest.refresh_disks()
    await hypervisor.record_drive(vm, disk.id, None)


async def eject(hypervisor: Hypervisor, guest: Guest, vm: Vm) -> None:
    """Eject every ISO that QEMU has open. The empty drives stay until the VM is restarted."""
    await _eject_isos(hypervisor, guest, vm, cdrom_drives(await hypervisor.hardware(vm)))


async def _eject_isos(hypervisor: Hypervisor, guest: Guest, vm: Vm, drives: list[Disk]) -> None:
    for drive in drives:
        # Forced: an installer locks the tray.
        await guest.execute("eject", {"id": drive_of(drive).device_id, "force": True})
        await delete_blockdevs(guest, drive)
        await hypervisor.record_drive(vm, drive.id, without_iso(drive, vm.pool))


async def detach(guest: Guest, device_id: str) -> bool:
    """Ask the guest to release a PCI device; return whether it is gone before the timeout."""
    with stalls.move_on_after(UNPLUG_TIMEOUT_SECONDS) as waiting:
        while await is_attached(guest, device_id):
            # Repeated because a booting guest misses the request; fails while one is pending.
            with contextlib.suppress(QmpError):
                await guest.execute("device_del", {"id": device_id})
            for _ in range(round(1 / POLL_SECONDS)):
                if not await is_attached(guest, device_id):
                    break
                await trio.sleep(POLL_SECONDS)
    return not waiting.cancelled_caught


async def is_attached(guest: Guest, device_id: str) -> bool:
    found = await guest.execute("qom-list", {"path": "/machine/peripheral"})
    return any(entry["name"] == device_id for entry in found)


def moved_node_prefix(disk: Disk) -> str:
    return f"moved-{disk.slot}-"


async def delete_blockdevs(guest: Guest, disk: Disk, but: str = "") -> None:
    """Delete the block nodes that a drive was started with or moved to."""
    for node in await block_nodes.query_block_node_names(guest):
        if node.startswith(moved_node_prefix(disk)) and node != but:
            await delete_block_node(guest, node)
    await delete_block_node(guest, drive_of(disk).node_name)


async def delete_block_node(guest: Guest, node: str) -> None:
    """Delete a block node, if it exists, so that QEMU closes its file."""
    with stalls.stopwatch() as waiting:
        while True:
            if node not in await block_nodes.query_block_node_names(guest):
                await block_nodes.close_unused_files(guest)
                return
            try:
                await guest.execute("blockdev-del", {"node-name": node}, within=IO_TIMEOUT_SECONDS)
            except QmpError:
                # An unplugged device may still hold the node briefly.
                if waiting.elapsed_seconds > UNPLUG_TIMEOUT_SECONDS:
                    raise
                await trio.sleep(POLL_SECONDS)
