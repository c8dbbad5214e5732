"""Gives NICs the places that they had under another QEMU, so that the guest names them as before. Pure.

The VM gets the same bridges, and not only the same address, because versions of udev differ in what
they make of bridges.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeVar

from novacron.record import Record
from novacron.vm.devices import pci
from novacron.vm.devices.nic_names import Buses
from novacron.vm.errors import VmInvalidError
from novacron.vm.pci_layout import BridgeModel, NicPlace, PciBridge, PciLayout, PciPath
from novacron.vm.spec import MAX_NICS, Hardware

MAX_BRIDGES: Final = 64
MAX_DEPTH: Final = 4
MAX_ACPI_INDEX: Final = 16383  # of QEMU and of udev
_MAX_I440FX_BRIDGES: Final = 8  # on the root bus, where each may cost a disk's slot

_H = TypeVar("_H", bound=Hardware)


class FormerPlace(Record):
    """Where a NIC was under another hypervisor."""

    buses: Buses
    """With all bridges of that VM, and so the same for all of its NICs."""
    path: PciPath
    acpi_index: int = 0
    multifunction: bool = False

    @property
    def name(self) -> str:
        """What udev called the NIC there; empty if its path contradicts the bridges."""
        bridges, bus = self.buses.bridges, self.path[:-1]
        if not self.path or self.path in bridges or (bus and bus not in bridges):
            return ""
        return self.buses.name(self.path, self.acpi_index, multifunction=self.multifunction)


def proxmox_place(
    number: int,
    chipset: str,
    *,
    has_display: bool = True,
    has_scsi_bridge: bool = False,
    express_devices: Iterable[int] = (),
) -> FormerPlace:
    """Return the place of ``netN`` under Proxmox VE, after qemu-server's PCI.pm and pve-q35-4.0.cfg.

    *has_scsi_bridge* is for ``scsihw: virtio-scsi-single``, and *express_devices* has the number of
    each ``hostpciN`` with ``pcie=1``.
    """
    bridges: dict[PciPath, BridgeModel]
    first: PciPath
    second: PciPath
    if chipset == "q35":
        ports = [(0x1C, function) for function in range(4)]
        ports += [divmod(0x10 * 8 + device - 4, 8) for device in express_devices if device >= 4]
        bridges = {(port,): "pcie-root-port" for port in ports}
        bridges[((0x1E, 0),)] = "i82801b11-bridge"
        bridges |= {((0x1E, 0), (slot, 0)): "pci-bridge" for slot in range(1, 5)}
        first, second = ((0x1E, 0), (1, 0)), ((0x1E, 0), (2, 0))
    else:
        slots = (5, 30, 31) if has_scsi_bridge else (30, 31)
        bridges = {((slot, 0),): "pci-bridge" for slot in slots}
        first, second = (), ((30, 0),)
    path = (*first, (18 + number, 0)) if number < 6 else (*second, (number - 5, 0))
    return FormerPlace(Buses(chipset, bridges, [2] if has_display else []), path)


def with_former_places(hardware: _H, places: Sequence[FormerPlace | None]) -> _H:
    """Return *hardware* with each NIC at its entry of *places*, as far as that is possible.

    To learn the result, compare ``FormerPlace.name`` with ``nic_names.udev_name``.
    """
    kept: dict[int, FormerPlace] = {}
    for nic, place in zip(hardware.nics, places, strict=True):
        if place is None or place.buses.chipset != hardware.chipset:
            continue
        if place.multifunction or not place.name:
            continue
        trial = hardware.model_copy(update={"pci_layout": _layout(kept | {nic.number(): place})})
        if not _why_invalid(trial):
            kept[nic.number()], hardware = place, trial
    # A layout without an effect would only tie the VM to nodes that know layouts.
    is_usual = hardware.chipset == "i440fx" and all(
        (place.path, place.acpi_index) == (((nic.slot, 0),), 0)
        for nic in hardware.nics
        if (place := kept.get(nic.number()))
    )
    return hardware.model_copy(update={"pci_layout": None}) if is_usual else hardware


def _layout(places: Mapping[int, FormerPlace]) -> PciLayout:
    buses = next(iter(places.values())).buses
    last = max(place.path[:-1] for place in places.values())
    slots = {place.path[-1][0] for place in places.values() if place.path[:-1]}
    # A later bridge changes no number of a bus. On i440fx it frees its slot's number for a NIC.
    bridges = [
        PciBridge(path=path, model=model)
        for path, model in sorted(buses.bridges.items())
        if path <= last or (buses.chipset == "i440fx" and len(path) == 1 and path[0][0] in slots)
    ]
    nics = [
        NicPlace(number=number, path=place.path, acpi_index=place.acpi_index)
        for number, place in places.items()
    ]
    layout = PciLayout(
        chipset="q35" if buses.chipset == "q35" else "i440fx",
        bridges=tuple(bridges),
        nics=tuple(nics),
    )
    has_room = layout.chipset == "i440fx" or pci.express_slots(layout)
    return layout if has_room else _packed(layout)


def _packed(layout: PciLayout) -> PciLayout:
    """Move the bridges of q35's root bus to its first slots. Only their order shows in names."""
    of_nics = {nic.path[0][0] for nic in layout.nics if len(nic.path) == 1}
    free = [slot for slot in pci.ROOT_SLOTS["q35"][1:] if slot not in of_nics]
    moves = dict(zip(sorted({one.path[0][0] for one in layout.bridges}), free, strict=False))

    def moved(part: PciBridge | NicPlace) -> PciBridge | NicPlace:
        (slot, function), *rest = part.path
        return part.model_copy(update={"path": ((moves.get(slot, slot), function), *rest)})

    changes = {"bridges": tuple(map(moved, layout.bridges)), "nics": tuple(map(moved, layout.nics))}
    return layout.model_copy(update=changes)


def check_layout(hardware: Hardware) -> None:
    """Raise VmInvalidError if QEMU could not build the VM's layout. An archive may hold anything."""
    if why := _why_invalid(hardware):
        raise VmInvalidError(
            "the kept PCI addresses of the VM's NICs are invalid",
            why=why,
            remedy="import the VM again",
        )


def _why_invalid(hardware: Hardware) -> str:
    if (layout := pci.layout_of(hardware)) is None:
        return ""
    if len(layout.bridges) > MAX_BRIDGES:
        return f"there are more than {MAX_BRIDGES} bridges"
    bridges = {bridge.path: bridge.model for bridge in layout.bridges}
    paths = [*(bridge.path for bridge in layout.bridges), *(nic.path for nic in layout.nics)]
    numbers = [nic.number for nic in layout.nics]
    indexes = [nic.acpi_index for nic in layout.nics if nic.acpi_index]
    if any(len(set(values)) < len(values) for values in (paths, numbers, indexes)):
        return "an address, a NIC or an ACPI index occurs twice"
    if not all(0 <= number < MAX_NICS for number in numbers):
        return f"a VM can have at most {MAX_NICS} NICs"
    if not all(0 < index <= MAX_ACPI_INDEX for index in indexes):
        return f"an ACPI index is not between 1 and {MAX_ACPI_INDEX}"
    if list(bridges) != sorted(bridges):
        return "the bridges are out of order"
    if not all(_exists(layout.chipset, bridges, path) for path in paths):
        return f"the chipset {layout.chipset} has no such address"
    if layout.chipset == "q35":
        return "" if pci.express_slots(layout) else "the VM's own devices have no room"
    if sum(len(path) == 1 for path in bridges) > _MAX_I440FX_BRIDGES:
        return f"the root bus has more than {_MAX_I440FX_BRIDGES} bridges"
    if pci.unusable_slots(hardware) & {disk.slot for disk in hardware.disks}:
        return "a bridge has the slot of a disk"
    return ""


def _exists(chipset: str, bridges: Mapping[PciPath, BridgeModel], path: PciPath) -> bool:
    """Return whether QEMU can put a NIC, or the bridge that *bridges* has there, at *path*."""
    if not 0 < len(path) <= MAX_DEPTH:
        return False
    bus, (slot, function), model = path[:-1], path[-1], bridges.get(path)
    if model not in (None, "pci-bridge") and chipset != "q35":
        return False
    # Functions come and go only together, so a NIC has a slot of its own.
    if function and not (model and 0 < function < 8 and (*bus, (slot, 0)) in bridges):
        return False
    if not bus:
        return slot in pci.ROOT_SLOTS[chipset]
    if bus not in bridges or model == "pcie-root-port":
        return False
    if bridges[bus] == "pcie-root-port":
        return slot == 0
    # A pcie-pci-bridge has its hot-plug controller in slot 0.
    return int(bridges[bus] == "pcie-pci-bridge") <= slot < 32
