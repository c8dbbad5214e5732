"""Asks what QEMU will be allowed: the launcher has another user and other limits than the node."""

from __future__ import annotations

from collections.abc import Iterable

from novacron.parsing.text import format_size
from novacron.units import KIB, MIB
from novacron.vm.passthrough.sysfs import HostDevice, Obstacle
from novacron.vm.qemu.launcher import Launcher

DEVICE_MEMORY_BYTES = 64 * MIB
"""Firmware, option ROMs and video memory, which VFIO locks along with the guest's RAM."""

# access(2) obeys the unit's device policy, and unlike open(2) does not occupy the IOMMU group.
_SCRIPT = 'ulimit -l; for file; do [ -r "$file" ] && [ -w "$file" ] || echo "$file"; done'
_RESTART = "run `systemctl restart novacron-launcher` while no fail-over VM runs here"


async def find_obstacle(
    launcher: Launcher, devices: Iterable[HostDevice], guest_bytes: int
) -> Obstacle | None:
    """Return why QEMU could not use *devices* for a guest with that much RAM. Raises VmError."""
    files = sorted({str(file) for device in devices for file in device.device_files()})
    lines = (await launcher.run_and_capture("/bin/sh", "-c", _SCRIPT, "sh", *files)).splitlines()
    if denied := [file for file in files if file in lines]:
        return Obstacle(
            "pci.permission",
            f"QEMU's user may not open {', '.join(denied)}",
            'apply the udev rule SUBSYSTEM=="vfio", OWNER="novacron-vm" with `udevadm trigger -s vfio`; '
            f"if the owner is right, the launcher lacks DeviceAllow=char-vfio: {_RESTART}",
        )
    _, uid = await launcher.hello()
    limit_bytes = int(lines[0]) * KIB if lines and lines[0].isdecimal() else None
    # Root's CAP_IPC_LOCK lifts the limit.
    if uid and limit_bytes is not None and limit_bytes < guest_bytes + DEVICE_MEMORY_BYTES:
        return Obstacle(
            "pci.memlock",
            f"PCI passthrough locks all of a guest's memory, but QEMU may lock only {format_size(limit_bytes)}",
            f"to apply LimitMEMLOCK=infinity, {_RESTART}; without systemd, start it under `ulimit -l unlimited`",
        )
    return None
