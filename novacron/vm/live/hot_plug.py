"""Disks put into a running machine, made larger there, and taken out."""

from __future__ import annotations

import contextlib
from pathlib import Path

import trio

from novacron.vm.errors import VmConflictError
from novacron.vm.live.live_layers import LOOK, SLOW, open_files
from novacron.vm.qemu.command_line import block_device, device
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.spec import Disk, Vm

RELEASE = 30.0
"""Seconds that a guest has to let a disk go. Linux takes one, and a guest that starts cannot hear."""


async def plug(guest: Guest, machine: Vm, disk: Disk, path: Path) -> None:
    """Let the guest of *machine* find *disk* at its slot. Harmless where it has it."""
    if await _has(guest, disk):
        return
    await _forget(guest, disk)
    await guest.execute("blockdev-add", block_device(machine, disk, str(path)), within=SLOW)
    await guest.execute("device_add", device(disk))
    await guest.learn_disks()


async def unplug(guest: Guest, disk: Disk) -> None:
    """Take *disk* from the guest. Harmless where it has none.

    Raises VmConflictError: the guest does not let it go.
    """
    with trio.move_on_after(RELEASE) as waiting:
        while await _has(guest, disk):
            # Refused while it is under way, and told again since a guest that starts has not heard it.
            with contextlib.suppress(QmpError):
                await guest.execute("device_del", {"id": f"device-{disk.name}"})
            for _ in range(round(1 / LOOK)):
                if not await _has(guest, disk):
                    break
                await trio.sleep(LOOK)
    if waiting.cancelled_caught:
        raise VmConflictError(
            f"{guest.name} does not let its disk {disk.name} go",
            why=f"its guest was asked for {RELEASE:g} s: it is paused, still starts, or cannot do without",
            remedy=f"unmount the disk in the guest and try again, or stop {guest.name} first",
        )
    await _forget(guest, disk)
    await guest.learn_disks()


async def eject(guest: Guest, disk: Disk) -> None:
    """Take the medium out of the drive, which stays until the machine is started anew."""
    if await _has(guest, disk):
        await guest.execute("eject", {"id": f"device-{disk.name}", "force": True})
        await _forget(guest, disk)


async def grow(guest: Guest, path: Path, size: int) -> None:
    """Make the disk that is written at *path* larger; the guest is told."""
    node = (await open_files(guest)).node(path)
    await guest.execute("block_resize", {"node-name": node, "size": size}, within=SLOW)


async def _has(guest: Guest, disk: Disk) -> bool:
    found = await guest.execute("qom-list", {"path": "/machine/peripheral"})
    return any(entry["name"] == f"device-{disk.name}" for entry in found)


async def _forget(guest: Guest, disk: Disk) -> None:
    """Have QEMU close the disk's file, which it was told to open."""
    node = f"disk-{disk.name}"
    give_up = trio.current_time() + RELEASE
    while True:
        nodes = await guest.execute("query-named-block-nodes", {"flat": True})
        if all(one["node-name"] != node for one in nodes):
            return
        try:
            await guest.execute("blockdev-del", {"node-name": node}, within=SLOW)
        except QmpError:
            # A device that is gone from its list may still hold it for a moment.
            if trio.current_time() > give_up:
                raise
            await trio.sleep(LOOK)
