"""The stored part of another hypervisor's PCI buses, which a VM keeps so that its NICs keep their names.

``devices/nic_places.py`` creates it, and ``devices/pci.py`` fits the VM's other devices around it.
"""

from typing import Literal

from novacron.files.stored import Stored

PciPath = tuple[tuple[int, int], ...]
"""The slot and function of each bridge from the root bus on, and last those of the device."""
BridgeModel = Literal["pci-bridge", "pcie-root-port", "pcie-pci-bridge", "i82801b11-bridge"]


class PciBridge(Stored):
    path: PciPath
    model: BridgeModel
    """QEMU's name. libvirt calls the last two pcie-to-pci-bridge and dmi-to-pci-bridge."""


class NicPlace(Stored):
    """Where the NIC of a number sits. After its removal, the next NIC of that number does."""

    number: int
    path: PciPath
    acpi_index: int = 0
    """If not 0, the firmware presents the NIC as the onboard device of that number."""


class PciLayout(Stored):
    """It never changes, so that a guest's buses stay the same while NICs come and go."""

    chipset: Literal["i440fx", "q35"]
    """It has no effect while the VM has the other one."""
    bridges: tuple[PciBridge, ...] = ()
    """In the order of their paths, in which the firmware numbers their buses."""
    nics: tuple[NicPlace, ...] = ()
