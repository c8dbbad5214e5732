"""A backup's disk, attached read-only to a running VM until it is detached or the VM stops.

It is in no record, and its file has no name: the space is freed when QEMU closes it.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

import trio

from novacron.vm.devices.pci import BACKUP_SLOT
from novacron.vm.errors import VmConflictError
from novacron.vm.live import hot_plug
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError

DEVICE: Final = "attached-backup"
NODE: Final = "attached-backup-disk"
SERIAL: Final = "novacron_backup"  # no disk can have this name
FD_SET: Final = 1000


async def check_detached(guest: Guest, what: str) -> None:
    """Raise VmConflictError if a backup is attached: no other QEMU could load the VM's state."""
    if await hot_plug.is_attached(guest, DEVICE):
        raise VmConflictError(
            what,
            why=f"a backup is attached to {guest.name}",
            remedy=f"novacron backup detach {guest.name}",
        )


async def attach(guest: Guest, path: Path) -> None:
    """Attach the standalone qcow2 file *path*, which may then be deleted."""
    await check_detached(guest, "cannot attach another backup")
    await _close_file(guest)  # of an interrupted attempt
    async with await trio.open_file(path, "rb") as opened:
        await guest.execute("add-fd", {"fdset-id": FD_SET}, descriptor=opened.fileno())
    file = {"driver": "file", "filename": f"/dev/fdset/{FD_SET}", "locking": "off"}
    node = {"driver": "qcow2", "node-name": NODE, "read-only": True, "file": file}
    await guest.execute("blockdev-add", node, within=IO_TIMEOUT_SECONDS)
    device = {"driver": "virtio-blk-pci", "id": DEVICE, "drive": NODE, "serial": SERIAL}
    await guest.execute("device_add", device | {"bus": "pci.0", "addr": f"{BACKUP_SLOT:#x}"})


async def detach(guest: Guest) -> None:
    """Detach the backup, if there is one. Raises VmConflictError if the guest holds on."""
    if not await hot_plug.detach(guest, DEVICE):
        raise VmConflictError(
            f"{guest.name} did not release the attached backup",
            remedy=f"unmount it in the guest and try again, or stop {guest.name}",
        )
    await _close_file(guest)


async def _close_file(guest: Guest) -> None:
    await hot_plug.delete_block_node(guest, NODE)
    with contextlib.suppress(QmpError):
        await guest.execute("remove-fd", {"fdset-id": FD_SET})
