"""The addresses on a VM's PCI bus.

A guest names its devices by their slots, and saved memory loads only with the same ones. So a disk or
NIC stores the slot that it was given, and the fixed slots never change. In a VM with a
``pci_layout``, a device whose slot that takes sits in the slot which a kept NIC has left.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from novacron.record import Record
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.pci_layout import NicPlace, PciLayout, PciPath
from novacron.vm.spec import MAX_NICS, NIC_SLOTS, Hardware, Nic, Vm

DISPLAY_SLOT = 2
SERIAL_SLOT, BALLOON_SLOT, RANDOM_SLOT = 7, 8, 9
DISK_SLOTS = range(10, 28)
BOOT_DISK_SLOT = DISK_SLOTS[0]
SEED_SLOT = 28
USB_SLOT = 29
BACKUP_SLOT = 30
PASSTHROUGH_BRIDGE_SLOT = 31  # on i440fx

# On q35 the slots above are on a bridge, and these are on the PCI Express root bus.
EXPRESS_DISPLAY_SLOT = 1
EXPRESS_BRIDGE_SLOT = 2
PASSTHROUGH_SLOTS = range(16, 24)
"""For one ``pcie-root-port`` each, with the slot as its ``chassis``."""

ROOT_SLOTS = {"i440fx": range(2, 32), "q35": range(1, 31)}
"""Those of the root bus that the chipset itself leaves free."""
_SPARE_SLOTS = range(NIC_SLOTS[-1] - 1, BOOT_DISK_SLOT, -1)
"""What a VM gives up first if its kept bridges take more slots than their NICs have left."""


class ExpressSlots(Record):
    """The slots of a VM's own devices on q35's root bus."""

    display: int = EXPRESS_DISPLAY_SLOT
    bridge: int = EXPRESS_BRIDGE_SLOT
    passthrough: Sequence[int] = PASSTHROUGH_SLOTS


def layout_of(hardware: Hardware) -> PciLayout | None:
    """Return the layout that is in effect."""
    layout = hardware.pci_layout
    return layout if layout and layout.chipset == hardware.chipset else None


def kept_place(hardware: Hardware, nic: Nic) -> NicPlace | None:
    layout = layout_of(hardware)
    return (
        next((one for one in layout.nics if one.number == nic.number()), None) if layout else None
    )


def bus_id(chipset: str, path: PciPath) -> str:
    """Return QEMU's id of the bus behind the kept bridge at *path*, or of the root bus."""
    if not path:
        return "pcie.0" if chipset == "q35" else "pci.0"
    return "bus" + "".join(f"-{slot:x}.{function}" for slot, function in path)


def express_slots(layout: PciLayout | None) -> ExpressSlots | None:
    """Return where a q35 VM's own devices go, or None if *layout* leaves no room for them."""
    if layout is None:
        return ExpressSlots()
    free = [slot for slot in ROOT_SLOTS["q35"] if slot not in _root_slots(layout)]
    # A bridge before a kept one would take the number of its bus.
    last = max((bridge.path[0][0] for bridge in layout.bridges), default=0)
    later = [slot for slot in free[1:] if slot > last]
    if len(later) <= len(PASSTHROUGH_SLOTS):
        return None
    return ExpressSlots(free[0], later[0], later[-len(PASSTHROUGH_SLOTS) :])


def express_slots_of(hardware: Hardware) -> ExpressSlots:
    """Return :func:`express_slots` of valid *hardware*."""
    return express_slots(layout_of(hardware)) or ExpressSlots()


def express_address(slot: int) -> str:
    """Return the ``-device`` properties that place a device in *slot* of q35's root bus."""
    return f"bus=pcie.0,addr={slot:#x}"


def actual_slot(hardware: Hardware, slot: int) -> int:
    """Return the slot of ``pci.0`` in which the guest finds the device that has *slot*."""
    return _moves(hardware).get(slot) or slot


def address(hardware: Hardware, slot: int) -> str:
    """Return the ``-device`` properties that place the device which has PCI *slot*."""
    return f"bus=pci.0,addr={actual_slot(hardware, slot):#x}"


def address_arguments(hardware: Hardware, slot: int) -> dict[str, str]:
    """Return :func:`address` as arguments of ``device_add``."""
    return {"bus": "pci.0", "addr": f"{actual_slot(hardware, slot):#x}"}


def unusable_slots(hardware: Hardware) -> set[int]:
    """Return the slots that no device of the VM can have, because kept bridges need the room."""
    return {slot for slot, actual in _moves(hardware).items() if actual is None}


def _root_slots(layout: PciLayout) -> set[int]:
    paths = [*(bridge.path for bridge in layout.bridges), *(nic.path for nic in layout.nics)]
    return {path[0][0] for path in paths}


def _moves(hardware: Hardware) -> dict[int, int | None]:
    """Map each slot that is not where it says to where it is, or to None. Saved memory depends on it."""
    layout = layout_of(hardware)
    if layout is None or layout.chipset == "q35":  # There, pci.0 is a bus of the VM's own.
        return {}
    taken, left = _root_slots(layout), {NIC_SLOTS[nic.number] for nic in layout.nics}
    spare = set(_SPARE_SLOTS[: max(0, len(taken) - len(left))])
    displaced, free = sorted(taken - left - spare), sorted((left | spare) - taken)
    return {**dict.fromkeys(spare), **dict(zip(displaced, free, strict=False))}


def _taken_slots(hardware: Hardware) -> set[int]:
    disks = {disk.slot for disk in hardware.disks if disk.slot in DISK_SLOTS}
    return disks | {nic.slot for nic in hardware.nics} | unusable_slots(hardware)


def free_disk_slot(hardware: Hardware) -> int:
    """Return the lowest free PCI slot for a disk. Raises VmConflictError if all are taken."""
    taken = _taken_slots(hardware)
    for slot in DISK_SLOTS:
        if slot not in taken:
            return slot
    shared = any(nic.slot in DISK_SLOTS for nic in hardware.nics)
    raise VmConflictError(
        "cannot add another disk",
        why=f"a VM has PCI slots for {len(DISK_SLOTS) - len(unusable_slots(hardware))} disks"
        + (", and each NIC after the fourth takes one of them" if shared else ""),
        remedy="enlarge an existing disk with `novacron vm disk resize`",
    )


def with_disks_beside_nics(vm: Vm) -> Vm:
    """Return *vm*, whose disks are from another time than its NICs, with one device in each slot.

    A disk moves, since a guest finds that by its serial number, but names a NIC by its slot. If no
    slot is free, the disk stays and its NIC is left out.
    """
    blocked = {nic.slot for nic in vm.nics} | unusable_slots(vm)
    taken = _taken_slots(vm)
    free = (slot for slot in DISK_SLOTS if slot not in taken)
    disks = tuple(
        disk.model_copy(update={"slot": next(free, disk.slot)})
        if disk.slot in DISK_SLOTS and disk.slot in blocked
        else disk
        for disk in vm.disks
    )
    used = {disk.slot for disk in disks if disk.slot in DISK_SLOTS}
    nics = tuple(nic for nic in vm.nics if nic.slot not in used)
    return vm.model_copy(update={"disks": disks, "nics": nics})


def free_nic_slot(hardware: Hardware, what: str) -> int:
    """Return the slot of the lowest free NIC number. Raises VmConflictError, which says *what*."""
    taken = _taken_slots(hardware)
    for slot in NIC_SLOTS:
        if slot not in taken:
            return slot
    if len(hardware.nics) >= MAX_NICS:
        why = f"a VM can have at most {MAX_NICS} NICs"
        raise VmConflictError(what, why=why, remedy="use fewer NICs, or a VLAN trunk")
    raise VmConflictError(
        what,
        why="each NIC after the fourth takes the PCI slot of a disk, and the VM's disks have those",
        remedy="remove the disk that was added last, or use a VLAN trunk",
    )


def check_slot(device: str, slot: int, allowed: Sequence[int]) -> None:
    """Raise VmInvalidError if *slot* is reserved for another type of device."""
    if slot not in allowed:
        is_range = isinstance(allowed, range)
        choices = f"{allowed[0]} to {allowed[-1]}" if is_range else ", ".join(map(str, allowed))
        raise VmInvalidError(f"{device} cannot have slot {slot}", remedy=f"use {choices}")


def check_distinct(slots: Iterable[int]) -> None:
    """Raise VmInvalidError if two devices share a PCI slot."""
    for slot, count in Counter(slots).items():
        if count > 1:
            raise VmInvalidError(
                f"{count} devices have PCI slot {slot}", remedy="give each device its own slot"
            )
