"""Reads from sysfs whether VFIO can give a PCI device to a VM. Changes nothing."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path

from novacron.record import Record
from novacron.system import presence

DEVICES = Path("/sys/bus/pci/devices")
VFIO = Path("/dev/vfio")
CPU_INFO = Path("/proc/cpuinfo")
DRIVER = "vfio-pci"
MAX_ADDRESS_BITS = 46
"""OVMF uses no more without five-level paging, and older guest kernels fail with more."""
_DRIVERS_WITHOUT_DMA = ("", "pci-stub", "pcieport")
"""Those that the kernel tolerates in an IOMMU group that VFIO opens."""


class Obstacle(Record):
    """Why no VM can use a device."""

    code: str  # of the doctor's finding
    why: str
    remedy: str


class HostDevice(Record):
    """One address in ``vm.pci_devices``."""

    address: str
    functions: tuple[str, ...] = ()  # their full addresses
    groups: tuple[str, ...] = ()  # their IOMMU groups
    obstacle: Obstacle | None = None
    address_bits: int = MAX_ADDRESS_BITS
    """The width of the guest addresses that the host's CPU and the device's IOMMU can map."""
    numa_node: int | None = None  # None if the firmware does not say

    def device_files(self) -> tuple[Path, ...]:
        """Return the files that QEMU opens for the device."""
        return VFIO / "vfio", *(VFIO / group for group in self.groups)


def inspect(address: str, configured: Sequence[str]) -> HostDevice:
    """Describe the device at *address*, which is one of those *configured*. Blocks."""
    candidates = [address] if "." in address else [f"{address}.{number}" for number in range(8)]
    functions = tuple(one for one in candidates if presence.exists(DEVICES / one))
    groups = tuple(sorted({_link_name(one, "iommu_group") for one in functions}))
    device = HostDevice(address, functions, groups, address_bits=_address_bits(functions))
    obstacle = _find_obstacle(device, configured)
    return device._replace(obstacle=obstacle, numa_node=_numa_node(functions))


def _numa_node(functions: Sequence[str]) -> int | None:
    with contextlib.suppress(OSError, ValueError, IndexError):
        if (node := int((DEVICES / functions[0] / "numa_node").read_text())) >= 0:
            return node
    return None


def _address_bits(functions: Sequence[str]) -> int:
    widths = [MAX_ADDRESS_BITS]
    with contextlib.suppress(OSError), CPU_INFO.open() as info:
        found = (re.search(r"(\d+) bits physical", line) for line in info)
        if first := next(filter(None, found), None):
            widths.append(int(first[1]))
    for function in functions:
        # Intel's desktop IOMMUs map 39 bits, even where the CPU has 46. AMD's map more than any CPU.
        with contextlib.suppress(OSError, ValueError):
            capabilities = int((DEVICES / function / "iommu/intel-iommu/cap").read_text(), 16)
            widths.append((capabilities >> 16 & 0x3F) + 1)
    return min(widths)


def _find_obstacle(device: HostDevice, configured: Sequence[str]) -> Obstacle | None:
    if not device.functions:
        return Obstacle(
            "pci.absent",
            f"this host has no PCI device {device.address}",
            "correct vm.pci_devices; `lspci -D` lists the addresses",
        )
    if "" in device.groups:
        return Obstacle(
            "pci.no_iommu",
            f"no IOMMU isolates {device.address}",
            "enable VT-d or AMD-Vi in the host's firmware; on Intel, also boot with intel_iommu=on",
        )
    for function in device.functions:
        if not _is_vfio(driver := _link_name(function, "driver")):
            return Obstacle(
                "pci.not_bound",
                f"{function} is bound to {driver or 'no driver'}, not to {DRIVER}",
                f"if the host does not need the device, run `driverctl set-override {function} {DRIVER}`",
            )
        for member in sorted((DEVICES / function / "iommu_group/devices").glob("*")):
            if member.name not in device.functions and (use := _other_use(member.name, configured)):
                return Obstacle(
                    "pci.group_shared",
                    f"{function} shares IOMMU group {_link_name(function, 'iommu_group')} with {member.name}, which {use}",
                    f"bind the whole group to {DRIVER} and list it once ({function[:-2]} means all "
                    "functions), or move the card to another slot",
                )
    return None


def _other_use(function: str, configured: Sequence[str]) -> str:
    """Return who else may use *function*. An IOMMU group has only one user at a time."""
    if function.startswith(tuple(configured)):
        return "vm.pci_devices lists separately"
    driver = _link_name(function, "driver")
    return "" if driver in _DRIVERS_WITHOUT_DMA or _is_vfio(driver) else f"is bound to {driver}"


def _is_vfio(driver: str) -> bool:
    # Vendors have variants, such as mlx5_vfio_pci.
    return driver.replace("_", "-").endswith(DRIVER)


def _link_name(function: str, link: str) -> str:
    try:
        return os.path.basename(os.readlink(DEVICES / function / link))
    except FileNotFoundError:
        return ""
