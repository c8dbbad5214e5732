"""Where the guest of another hypervisor sees a NIC, and so what udev calls it there."""

from __future__ import annotations

import re
from collections.abc import Iterable

from novacron.record import Record
from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import ForeignNic, NicPlace, PciParent

MAX_BUS, MAX_SLOT, MAX_FUNCTION = 255, 31, 7
MAX_ACPI_INDEX = 16383
"""udev ignores a higher one."""
PARENTS: dict[str, PciParent] = {"pcie-root-port": "port", "pcie-switch-downstream-port": "port"}
"""By libvirt's model of a PCI controller. All others are bridges."""
PROXMOX_NICS, PROXMOX_NICS_ON_FIRST_BUS, PROXMOX_FIRST_SLOT = 32, 6, 18
VIRTUALBOX_SLOTS = (3, 8, 9, 10, 16, 17, 18, 19)


class Address(Record):
    """As libvirt writes it: ``bus`` is the index of a controller, which the guest never sees."""

    bus: int
    slot: int
    function: int


class Controller(Record):
    model: str
    address: Address | None
    bus_number: int | None = None  # of an expander, which is a root bus of its own


def udev_name(place: NicPlace, *, q35: bool) -> str:
    if place.acpi_index:
        return f"eno{place.acpi_index}"
    function = f"f{place.function}" if place.function or place.is_multifunction else ""
    # A hot-plug slot wins over the path. Of those with one number, only the first counts, and the
    # root bus of i440fx has all from 3.
    has_slot = not q35 and (place.bus == 0 or (place.bus == 1 and 0 < place.slot < 3))
    bus = "" if has_slot else f"p{place.bus}"
    return f"en{bus}s{place.slot}{function}"


def _placed(nic: ForeignNic, place: NicPlace | None, *, q35: bool) -> ForeignNic:
    return nic._replace(place=place, guest_name=udev_name(place, q35=q35)) if place else nic


def of_proxmox(nic: ForeignNic, config: Element) -> ForeignNic:
    """The tables are qemu-server's: ``PCI.pm``, and ``pve-q35-4.0.cfg`` for the bridges of q35."""
    number = _number(nic.label[len("net") :].lstrip("0") or "0", PROXMOX_NICS - 1)
    if number is None:
        return nic
    q35 = "q35" in (config.peek("machine/type") or config.peek("machine"))
    is_first = number < PROXMOX_NICS_ON_FIRST_BUS
    slot = number + (PROXMOX_FIRST_SLOT if is_first else 1 - PROXMOX_NICS_ON_FIRST_BUS)
    if q35:
        # Four root ports and a DMI bridge precede pci.0, and so do the ports of hostpci4 and above.
        is_express = re.compile(r"(^|,)pcie=(1|on|yes|true)(,|$)").search
        ports = sum(bool(is_express(config.peek(f"hostpci{one}"))) for one in range(4, 16))
        bus = (6 if is_first else 7) + (0 if config.peek("ostype") == "win7" else ports)
    else:
        # The bridge of virtio-scsi-single has a lower slot than pci.1.
        bus = 0 if is_first else 1 + (config.peek("scsihw") == "virtio-scsi-single")
    return _placed(nic, NicPlace("bridge" if bus else "root", bus, slot), q35=q35)


class LibvirtBuses:
    """The PCI buses of a domain, by the indexes of their controllers."""

    def __init__(self, controllers: dict[int, Controller], *, q35: bool) -> None:
        self._controllers = {index: one for index, one in controllers.items() if index}
        self._q35 = q35
        self._numbers = self._number_buses()

    @classmethod
    def of_domain(cls, domain: Element) -> LibvirtBuses:
        controllers = {}
        for one in domain.look("devices/controller"):
            index = _number(one.peek("@index"), MAX_BUS)
            if one.peek("@type") == "pci" and index is not None:
                number = _number(one.peek("target/@busNr"), MAX_BUS)
                controllers[index] = Controller(one.peek("@model"), _address_of(one), number)
        return cls(controllers, q35="q35" in domain.peek("os/type/@machine"))

    def _number_buses(self) -> dict[int, int]:
        """Number them as SeaBIOS and OVMF do: depth first, in the order of slots and functions."""
        if all(one.address is None for one in self._controllers.values()):
            # libvirt adds the missing controllers, and places all in the order of their indexes.
            is_flat = all(one.model == "pcie-root-port" for one in self._controllers.values())
            return {index: index for index in range(MAX_BUS + 1 if is_flat else 1)}
        if not all(one.address for one in self._controllers.values()):
            return {0: 0}
        ordered = sorted(
            (one.address, index) for index, one in self._controllers.items() if one.address
        )
        numbers: dict[int, int] = {}

        def visit(index: int, number: int) -> int:
            numbers[index] = last = number
            for address, child in ordered:
                if address.bus == index:
                    if "expander" not in self._controllers[child].model:
                        last = visit(child, last + 1)
                    elif own_number := self._controllers[child].bus_number:
                        # The expander of i440fx has a bridge built in.
                        visit(child, own_number + (not self._q35))
            return last

        visit(0, 0)
        return numbers

    def with_place(self, nic: ForeignNic, interface: Element) -> ForeignNic:
        index = _number(interface.text("acpi/@index") or "0", MAX_ACPI_INDEX)
        if index is None:
            interface.one("acpi/@index").reject()
        is_multifunction = interface.peek("address/@multifunction") == "on"
        nic = self.at(nic, _address_of(interface), index or 0, is_multifunction=is_multifunction)
        return nic._replace(guest_name=f"eno{index}") if index else nic

    def at(
        self, nic: ForeignNic, address: Address | None, acpi_index: int, *, is_multifunction: bool
    ) -> ForeignNic:
        bus = self._numbers.get(address.bus) if address else None
        if address is None or bus is None or bus > MAX_BUS:
            return nic
        implied = "pcie-root-port" if self._q35 and not address.slot else "pci-bridge"
        model = self._controllers.get(address.bus, Controller(implied, None)).model
        parent = PARENTS.get(model, "bridge") if address.bus else "root"
        place = NicPlace(parent, bus, address.slot, address.function, is_multifunction, acpi_index)
        return _placed(nic, place, q35=self._q35)


def of_ovf(nic: ForeignNic, item: Element, system: Element) -> ForeignNic:
    """oVirt writes libvirt's addresses and controllers, and vSphere the slot number of a .vmx."""
    if (address := _ovirt_address(item)) is None:
        return of_vmware(nic, item.peek("Config/slotInfo/pciSlotNumber"))
    controllers = {
        index: Controller(one.peek("SpecParams/model"), _ovirt_address(one))
        for one in system.look("VirtualHardwareSection/Item")
        if (one.peek("Type"), one.peek("Device")) == ("controller", "pci")
        and (index := _number(one.peek("SpecParams/index"), MAX_BUS))
    }
    q35 = system.peek("BiosType") != "0" and bool(address.bus or system.look("BiosType"))
    is_multifunction = "multifunction=on" in item.peek("Address")
    return LibvirtBuses(controllers, q35=q35).at(nic, address, 0, is_multifunction=is_multifunction)


def of_vmware(nic: ForeignNic, slot_number: str) -> ForeignNic:
    """Bits 10 to 12 of the number are the function of the NIC's root port, which its slot adds."""
    number = _number(slot_number, 2**13 - 1)
    return nic._replace(guest_name=f"ens{number % 1024 + number // 1024}") if number else nic


def of_virtualbox(nic: ForeignNic, adapter: Element) -> ForeignNic:
    number = _number(adapter.peek("@slot"), len(VIRTUALBOX_SLOTS) - 1)
    if number is None:
        return nic
    # It puts a first adapter of this type where VMware has it.
    is_swapped = number == 0 and adapter.peek("@type") == "82545em"
    return nic._replace(guest_name=f"enp0s{17 if is_swapped else VIRTUALBOX_SLOTS[number]}")


def _number(text: str, most: int) -> int | None:
    """Read a number as C does, like libvirt: 0x is hexadecimal, and a leading 0 octal."""
    for pattern, base in (("0x[0-9a-f]{1,8}", 16), ("0[0-7]{0,8}", 8), ("[1-9][0-9]{0,8}", 10)):
        if re.fullmatch(pattern, text):
            return number if (number := int(text, base)) <= most else None
    return None


def _address(parts: Iterable[str]) -> Address | None:
    limits = (MAX_BUS, MAX_SLOT, MAX_FUNCTION)
    bus, slot, function = (
        _number(one or "0", most) for one, most in zip(parts, limits, strict=True)
    )
    if bus is None or slot is None or function is None:
        return None
    # libvirt takes an address of zeros for one that it is to choose.
    return Address(bus, slot, function) if bus or slot else None


def _address_of(device: Element) -> Address | None:
    if device.peek("address/@type") != "pci":
        return None
    return _address(device.peek(f"address/@{part}") for part in Address._fields)


def _ovirt_address(item: Element) -> Address | None:
    parts = dict(re.findall(r"(\w{1,20})=(\w+)", item.peek("Address")[:200]))
    if parts.get("type") != "pci":
        return None
    return _address(parts.get(part, "") for part in Address._fields)
