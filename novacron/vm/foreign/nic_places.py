"""Reads where the guest of another hypervisor sees a NIC, and so what udev calls it there."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from novacron.record import Record
from novacron.vm.devices.nic_names import Buses
from novacron.vm.devices.nic_places import MAX_ACPI_INDEX, FormerPlace, proxmox_place
from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import ForeignNic
from novacron.vm.pci_layout import BridgeModel, PciPath

MAX_BUS, MAX_SLOT, MAX_FUNCTION = 255, 31, 7
BRIDGES: dict[str, BridgeModel] = {
    "pci-bridge": "pci-bridge",
    "pcie-root-port": "pcie-root-port",
    "pcie-to-pci-bridge": "pcie-pci-bridge",
    "dmi-to-pci-bridge": "i82801b11-bridge",
    # Each takes one bus number, like a plain bridge.
    "pcie-switch-upstream-port": "pci-bridge",
    "pcie-switch-downstream-port": "pci-bridge",
}
"""By libvirt's model. An expander is none: its buses are numbered apart from the others."""
PROXMOX_NICS, PROXMOX_HOST_DEVICES = 32, 16
VIRTUALBOX_SLOTS = (3, 8, 9, 10, 16, 17, 18, 19)


class _Address(Record):
    """As libvirt writes it: ``bus`` is the index of a controller, which the guest never sees."""

    bus: int
    slot: int
    function: int


class _Controller(Record):
    model: str
    address: _Address | None


def of_proxmox(nic: ForeignNic, config: Element) -> ForeignNic:
    number = _number(nic.label[len("net") :].lstrip("0") or "0", PROXMOX_NICS - 1)
    if number is None:
        return nic
    q35 = "q35" in (config.peek("machine/type") or config.peek("machine"))
    is_express = re.compile(r"(^|,)pcie=(1|on|yes|true)(,|$)").search
    # Windows 7 gets its devices on the root bus.
    devices = range(0 if config.peek("ostype") == "win7" else PROXMOX_HOST_DEVICES)
    place = proxmox_place(
        number,
        "q35" if q35 else "i440fx",
        has_display=not re.search(r"(^|type=)(none|serial)", config.peek("vga")),
        has_scsi_bridge=config.peek("scsihw") == "virtio-scsi-single",
        express_devices=[one for one in devices if is_express(config.peek(f"hostpci{one}"))],
    )
    return _placed(nic, place)


def of_libvirt(nics: Mapping[Element, ForeignNic], domain: Element) -> dict[Element, ForeignNic]:
    """*nics* are by their ``<interface>``. One without an address has no place, and no known name."""
    controllers = {
        index: _Controller(one.peek("@model"), _address_of(one))
        for one in domain.look("devices/controller")
        if one.peek("@type") == "pci" and (index := _number(one.peek("@index"), MAX_BUS))
    }
    buses, paths = _read_buses(
        "q35" if "q35" in domain.peek("os/type/@machine") else "i440fx",
        controllers,
        map(_address_of, nics),
        map(_address_of, domain.look("devices/video")),
    )
    placed = {}
    for element, nic in nics.items():
        index = _number(element.text("acpi/@index") or "0", MAX_ACPI_INDEX)
        if index is None:
            element.one("acpi/@index").reject()
        path = _path(_address_of(element), paths)
        is_multifunction = element.peek("address/@multifunction") == "on"
        nic = _placed(nic, FormerPlace(buses, path, index or 0, is_multifunction))
        placed[element] = nic._replace(guest_name=f"eno{index}") if index else nic
    return placed


def of_ovf(nics: Mapping[Element, ForeignNic], system: Element) -> dict[Element, ForeignNic]:
    """oVirt writes libvirt's addresses and controllers, and vSphere the slot number of a .vmx."""
    addresses = {item: _ovirt_address(item) for item in nics}
    controllers = {
        index: _Controller(one.peek("SpecParams/model"), _ovirt_address(one))
        for one in system.look("VirtualHardwareSection/Item")
        if (one.peek("Type"), one.peek("Device")) == ("controller", "pci")
        and (index := _number(one.peek("SpecParams/index"), MAX_BUS))
    }
    # Releases without a BiosType have only i440fx.
    chipset = "i440fx" if system.peek("BiosType") in ("", "0") else "q35"
    buses, paths = _read_buses(chipset, controllers, addresses.values(), [_Address(0, 2, 0)])
    return {
        item: _placed(nic, FormerPlace(buses, _path(addresses[item], paths)))
        if addresses[item]
        else of_vmware(nic, item.peek("Config/slotInfo/pciSlotNumber"))
        for item, nic in nics.items()
    }


def of_vmware(nic: ForeignNic, slot_number: str) -> ForeignNic:
    """Bits 10 to 12 of the number are the function of the NIC's root port, which its slot adds."""
    number = _number(slot_number, 2**13 - 1)
    return nic._replace(guest_name=f"ens{number % 1024 + number // 1024}") if number else nic


def of_virtualbox(nic: ForeignNic, adapter: Element) -> ForeignNic:
    """Its root bus has no hot-plug slots, and so gives the same names as that of q35."""
    number = _number(adapter.peek("@slot"), len(VIRTUALBOX_SLOTS) - 1)
    if number is None:
        return nic
    # A first adapter of this type is where VMware has it.
    is_swapped = number == 0 and adapter.peek("@type") == "82545em"
    slot = 17 if is_swapped else VIRTUALBOX_SLOTS[number]
    return _placed(nic, FormerPlace(Buses("q35"), ((slot, 0),)))


def _placed(nic: ForeignNic, place: FormerPlace) -> ForeignNic:
    return nic._replace(place=place, guest_name=place.name) if place.name else nic


def _read_buses(
    chipset: str,
    controllers: Mapping[int, _Controller],
    nics: Iterable[_Address | None],
    displays: Iterable[_Address | None],
) -> tuple[Buses, dict[int, PciPath]]:
    """Return the buses, and the path to each controller whose bus number is certain, by its index."""
    unplaced = _Controller("pcie-root-port", None)
    if chipset == "q35" and all(one == unplaced for one in controllers.values()):
        # libvirt adds the missing ports, and packs all into slots in the order of their indexes.
        count = max([0, *controllers, *(one.bus for one in nics if one)])
        controllers = {
            number + 1: unplaced._replace(address=_Address(0, 2 + number // 8, number % 8))
            for number in range(count)
        }
    paths: dict[int, PciPath] = {0: ()}
    bridges: dict[PciPath, BridgeModel] = {}
    if all(one.address for one in controllers.values()):
        # libvirt demands that a controller has a higher index than its parent.
        for index, one in sorted(controllers.items()):
            if one.model in BRIDGES and (path := _path(one.address, paths)):
                paths[index], bridges[path] = path, BRIDGES[one.model]
    return Buses(
        chipset, bridges, sorted(one.slot for one in displays if one and not one.bus)
    ), paths


def _path(address: _Address | None, paths: Mapping[int, PciPath]) -> PciPath:
    if address is None or address.bus not in paths:
        return ()
    return (*paths[address.bus], (address.slot, address.function))


def _number(text: str, most: int) -> int | None:
    """Read a number as C does, like libvirt: 0x is hexadecimal, and a leading 0 octal."""
    for pattern, base in (("0x[0-9a-f]{1,8}", 16), ("0[0-7]{0,8}", 8), ("[1-9][0-9]{0,8}", 10)):
        if re.fullmatch(pattern, text):
            return number if (number := int(text, base)) <= most else None
    return None


def _address(parts: Iterable[str]) -> _Address | None:
    limits = zip(parts, (MAX_BUS, MAX_SLOT, MAX_FUNCTION), strict=True)
    bus, slot, function = (_number(one or "0", most) for one, most in limits)
    if bus is None or slot is None or function is None:
        return None
    # libvirt takes an address of zeros for one that it is to choose.
    return _Address(bus, slot, function) if bus or slot else None


def _address_of(device: Element) -> _Address | None:
    if device.peek("address/@type") != "pci":
        return None
    return _address(device.peek(f"address/@{part}") for part in _Address._fields)


def _ovirt_address(item: Element) -> _Address | None:
    parts = dict(re.findall(r"(\w{1,20})=(\w+)", item.peek("Address")[:200]))
    if parts.get("type") != "pci":
        return None
    return _address(parts.get(part, "") for part in _Address._fields)
