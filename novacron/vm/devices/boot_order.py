"""The order in which the firmware tries a VM's disks, CD-ROM drives and NICs. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.vm.devices.pci import BOOT_DISK_SLOT
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Disk, Hardware, Nic


def boot_name(device: Disk | Nic) -> str:
    return device.name if isinstance(device, Disk) else f"net{device.number()}"


def boot_arguments(hardware: Hardware, device: Disk | Nic) -> dict[str, int]:
    """Return a device's ``bootindex``: by ``boot_order``, then the first disk, then the CD-ROMs."""
    order, name = hardware.boot_order, boot_name(device)
    # A disk may be called net0, and QEMU refuses two devices with one index.
    shadowed = isinstance(device, Nic) and any(disk.name == name for disk in hardware.disks)
    if name in order and not shadowed:
        return {"bootindex": 1 + order.index(name)}
    if isinstance(device, Disk) and device.slot == BOOT_DISK_SLOT:
        return {"bootindex": len(order) + 1}
    cdroms = [disk.id for disk in hardware.disks if disk.kind == "cdrom"]
    return {"bootindex": len(order) + 2 + cdroms.index(device.id)} if device.id in cdroms else {}


def checked_boot_order(hardware: Hardware, names: Sequence[str]) -> tuple[str, ...]:
    """Return *names* as the VM spells them. Raises VmInvalidError for a device that it lacks."""
    known = [disk.name for disk in hardware.disks if disk.kind != "seed"]
    known += map(boot_name, hardware.nics)
    spellings = {name.lower(): name for name in known}
    for name in names:
        if name.lower() not in spellings:
            raise VmInvalidError(
                f"cannot boot from {name[:60]!r}",
                why="the VM has no disk, CD-ROM drive or NIC of that name",
                remedy=f"choose from {', '.join(known)}",
            )
    return tuple(dict.fromkeys(spellings[name.lower()] for name in names))
