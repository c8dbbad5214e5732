"""A backup's disk, attached read-only to a running VM until it is detached or the VM stops.

It is not in the VM's record. QEMU reads it from a socket in the VM's run directory.
"""

from __future__ import annotations

import contextlib
from typing import Final

from novacron.vm.devices.drive import BACKUP_SERIAL
from novacron.vm.devices.pci import BACKUP_SLOT, address_arguments
from novacron.vm.errors import VmConflictError
from novacron.vm.live import hot_plug
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS
from novacron.vm.qemu.disk_errors import ATTACHED_BACKUP_NODE
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.spec import BackupChain, Hardware
from novacron.vm.storage import backup_chains, block_nodes

DEVICE: Final = "attached-backup"
NODE: Final = ATTACHED_BACKUP_NODE
SERIAL: Final = BACKUP_SERIAL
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


async def attach(guest: Guest, running: Hardware, chain: BackupChain) -> None:
    """Attach a disk whose files are being served."""
    for node in backup_chains.blockdevs(chain, backup_chains.ATTACH_SOCKET, NODE):
        await guest.execute("blockdev-add", node, within=IO_TIMEOUT_SECONDS)
    device = {"driver": "virtio-blk-pci", "id": DEVICE, "drive": NODE, "serial": SERIAL}
    await guest.execute("device_add", device | address_arguments(running, BACKUP_SLOT))


async def detach(guest: Guest) -> None:
    """Detach the backup, if there is one. Raises VmConflictError if the guest holds on."""
    if not await hot_plug.detach(guest, DEVICE):
        raise VmConflictError(
            f"{guest.name} did not release the attached backup",
            remedy=f"unmount it in the guest and try again, or stop {guest.name}",
        )
    await close_disk(guest)


async def close_disk(guest: Guest) -> None:
    await close_chain(guest, NODE)
    with contextlib.suppress(QmpError):
        await guest.execute("remove-fd", {"fdset-id": FD_SET})


async def close_chain(guest: Guest, top: str) -> None:
    """Delete the nodes of a backup's chain, as far as QEMU has them."""
    names = await block_nodes.query_block_node_names(guest)
    for name in (top, *sorted((one for one in names if one.startswith(f"{top}.")), reverse=True)):
        await hot_plug.delete_block_node(guest, name)
