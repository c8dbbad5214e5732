"""The names that systemd-udev gives a guest's NICs, as in ``systemd.net-naming-scheme(7)``. Pure.

A NIC is named after its ACPI index (eno1), else its hot-plug slot (ens3), else its address (enp1s0).
QEMU numbers the slots of every bus from 0, and Linux gives each number to the first bus that has it.
From version 257 on, udev reads the number from the firmware, and so says ens18 for enp6s18.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from novacron.record import Record
from novacron.vm.devices import pci
from novacron.vm.pci_layout import BridgeModel, PciPath
from novacron.vm.spec import Hardware, Nic


class Buses(Record):
    """What decides the names of a VM's NICs, besides their own places."""

    chipset: str
    bridges: Mapping[PciPath, BridgeModel] = {}
    display_slots: Collection[int] = ()
    """Those of i440fx's root bus with a graphics adapter, which is not hot-pluggable."""

    def bus_number(self, path: PciPath) -> int:
        """Return the number of the bus on which the device at *path* is."""
        return [(), *sorted(self.bridges)].index(path[:-1])

    def address(self, path: PciPath) -> str:
        """Return the address as ``lspci`` prints it."""
        return f"{self.bus_number(path):02x}:{path[-1][0]:02x}.{path[-1][1]}"

    def name(self, path: PciPath, acpi_index: int = 0, *, multifunction: bool = False) -> str:
        if acpi_index:
            return f"eno{acpi_index}"
        slot, function = path[-1]
        suffix = f"f{function}" if function or multifunction else ""
        owner = next(
            (bus for bus in [(), *sorted(self.bridges)] if self._has_slot(bus, slot)), None
        )
        if slot and owner == path[:-1]:
            return f"ens{slot}{suffix}"
        return f"enp{self.bus_number(path)}s{slot}{suffix}"

    def _has_slot(self, bus: PciPath, slot: int) -> bool:
        """Return whether ACPI describes *slot* as hot-pluggable on the bus behind the bridge *bus*."""
        if (*bus, (slot, 0)) in self.bridges:
            return False
        if bus:
            return self.bridges[bus] != "pcie-root-port" or slot == 0
        is_free = slot in pci.ROOT_SLOTS["i440fx"] and slot not in self.display_slots
        return self.chipset == "i440fx" and is_free


def buses_of(hardware: Hardware) -> Buses:
    layout = pci.layout_of(hardware)
    bridges = {bridge.path: bridge.model for bridge in layout.bridges} if layout else {}
    if hardware.chipset == "q35":
        # The ports for passthrough come last, and so change no name.
        bridges[((pci.express_slots_of(hardware).bridge, 0),)] = "pci-bridge"
        return Buses("q35", bridges)
    if hardware.pci_devices:
        bridges[((pci.actual_slot(hardware, pci.PASSTHROUGH_BRIDGE_SLOT), 0),)] = "pci-bridge"
    displays = [pci.actual_slot(hardware, pci.DISPLAY_SLOT)] if hardware.display == "vnc" else []
    return Buses("i440fx", bridges, displays)


def path_of(hardware: Hardware, nic: Nic) -> PciPath:
    if place := pci.kept_place(hardware, nic):
        return place.path
    bridge = ((pci.express_slots_of(hardware).bridge, 0),) if hardware.chipset == "q35" else ()
    return (*bridge, (pci.actual_slot(hardware, nic.slot), 0))


def pci_address(hardware: Hardware, nic: Nic) -> str:
    """Return the NIC's address in the guest, such as 00:12.0."""
    return buses_of(hardware).address(path_of(hardware, nic))


def udev_name(hardware: Hardware, nic: Nic) -> str:
    """Return the name of a NIC that *hardware* has, unless the guest has rules of its own."""
    place = pci.kept_place(hardware, nic)
    return buses_of(hardware).name(path_of(hardware, nic), place.acpi_index if place else 0)


def notes_on_renames(before: Hardware, after: Hardware) -> list[str]:
    """Return a note that lists the NICs whose names a change of the hardware alters, if any."""
    names = {nic.slot: udev_name(before, nic) for nic in before.nics}
    renames = [
        f"net{nic.number()} from {old} to {new}"
        for nic in after.nics
        if (old := names.get(nic.slot)) and old != (new := udev_name(after, nic))
    ]
    note = f"unless the guest finds its NICs by MAC address, Linux renames {', '.join(renames)}"
    return [note] if renames else []
