"""A backup's disk, attached read-only to a running VM until it is detached or the VM stops.

It is not in the VM's record. QEMU reads it from a socket in the VM's run directory.
"""

from __future__ import annotations

import contextlib
from typing import Final

from novacron.vm.devices.pci import BACKUP_SLOT
from novacron.vm.errors import VmConflictError
from novacron.vm.live import hot_plug
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.spec import BackupChain
from novacron.vm.storage import backup_chains

DEVICE: Final = "attached-backup"
NODE: Final = "attached-backup-disk"
SERIAL: Final = "novacron_backup"  # no disk can have this name
FD_SET: Final = 1000  # with the downloaded file of a disk that release 3012f1f5 has attached


async def is_attached(guest: Guest) -> bool:
    return await hot_plug.is_attached(guest, DEVICE)


async def check_detached(guest: Guest, what: str) -> None:
    """Raise VmConflictError if a backup is attached: no other QEMU could load the VM's state."""
    if await is_attached(guest):
        raise VmConflictError(
            what,
            why=f"a backup is attached to {guest.name}",
            remedy=f"novacron backup detach {guest.name}",
        )


async def attach(guest: Guest, chain: BackupChain) -> None:
    """Attach a disk whose files are being served."""
    node = backup_chains.blockdev(chain, backup_chains.ATTACH_SOCKET) | {"node-name": NODE}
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
    await close_disk(guest)


async def close_disk(guest: Guest) -> None:
    await hot_plug.delete_block_node(guest, NODE)
    with contextlib.suppress(QmpError):
        await guest.execute("remove-fd", {"fdset-id": FD_SET})
