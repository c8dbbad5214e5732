"""Keeps the hardware by which an imported guest names its NICs and disks, and says what changes. Pure.

The VM has the first NICs of its source in their order, and may have further ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from novacron.vm.devices.drive import MAX_SERIAL_CHARACTERS, keepable_serial, serial_of
from novacron.vm.devices.nic_names import path_of, udev_name
from novacron.vm.devices.nic_places import with_former_places
from novacron.vm.foreign.disk_serials import link_of
from novacron.vm.foreign.model import ForeignDisk, ForeignNic, ForeignVm
from novacron.vm.spec import Disk, Nic, Vm

RECIPES: Final = "docs/guide/preparing-guests.md"
_WHY_UNSUPPORTED: Final = {
    True: "",
    False: ", because a node or paired site has an older release",
    None: ", because a node or paired site has not reported its release",
}


def with_guest_view(
    vm: Vm, source: ForeignVm, *, is_supported: bool | None
) -> tuple[Vm, list[str]]:
    """Return *vm* with the addresses and serial numbers that it can keep, and what its guest loses.

    *is_supported* says whether all nodes could run such a VM; None if that is unknown.
    """
    if is_supported:
        places = [one.place for one in source.nics] + [None] * len(vm.nics)
        vm = with_former_places(_with_serials(vm, source), places[: len(vm.nics)])
    why = _WHY_UNSUPPORTED[is_supported]
    of_nics = _new_adapters if source.windows else _renamed_nics
    return vm, [
        *_with_recipe(of_nics(vm, source, why), "windows" if source.windows else "nics"),
        *_with_recipe(_changed_disks(vm, source, why), "disks"),
    ]


def _with_serials(vm: Vm, source: ForeignVm) -> Vm:
    disks = [*vm.disks]
    for number, one in enumerate(source.disks):
        serial = keepable_serial(one.serial, disks[:number] + disks[number + 1 :])
        disks[number] = disks[number].model_copy(update={"serial": serial})
    return vm.model_copy(update={"disks": tuple(disks)})


def _with_recipe(losses: Iterable[str], section: str) -> list[str]:
    lines = [*losses]
    return lines and [f"{lines[0]}; see {RECIPES}#{section}", *lines[1:]]


def _why_moved(vm: Vm, one: ForeignNic, why_unsupported: str) -> str:
    if one.place and one.place.buses.chipset != vm.chipset:
        return f", because the chipset becomes {vm.chipset}"
    return why_unsupported if one.place else ""


def _renamed_nics(vm: Vm, source: ForeignVm, why_unsupported: str) -> Iterator[str]:
    pairs = [*zip(vm.nics, source.nics, strict=False)]
    for nic, one in pairs:
        name, why = udev_name(vm, nic), _why_moved(vm, one, why_unsupported)
        if not one.guest_name:
            yield f"the name of {one.label} in the guest, which the descriptor does not tell: it becomes {name}"
        elif one.guest_name != name:
            yield f"the name {one.guest_name} of {one.label} in the guest: it becomes {name}{why}"
    # The kernel's own names count the NICs, so one that is left out shifts the later ones.
    before = {label: number for number, label in enumerate(source.nic_labels)}
    shifts = [
        f"eth{before[one.label]} ({one.label}) becomes eth{number}"
        for number, (_, one) in enumerate(pairs)
        if before.get(one.label, number) != number
    ]
    if shifts:
        yield f"the numbers of the NICs, if the guest calls them ethN: {', '.join(shifts)}"


def _new_adapters(vm: Vm, source: ForeignVm, why_unsupported: str) -> Iterator[str]:
    for nic, one in zip(vm.nics, source.nics, strict=False):
        if not _is_same_adapter(vm, nic, one):
            why = _why_moved(vm, one, why_unsupported)
            yield f"any static address of {one.label}: Windows sees a new adapter, which uses DHCP{why}"


def _is_same_adapter(vm: Vm, nic: Nic, one: ForeignNic) -> bool:
    """Windows knows an adapter by its model and its place, not by its MAC address."""
    former = one.place and (one.place.buses.chipset, one.place.path)
    return one.adapter.startswith(nic.model) and former == (vm.chipset, path_of(vm, nic))


def _changed_disks(vm: Vm, source: ForeignVm, why_unsupported: str) -> Iterator[str]:
    if source.windows and len(vm.disks) > 1:
        yield "the places of the data disks: Windows may take them for new, and leave them offline"
    for disk, one in zip(vm.disks, source.disks, strict=True):
        if one.serial and (serial := serial_of(disk)) != _shown_serial(one):
            yield f"the serial number {one.serial[:40]} of {one.label}: it becomes {serial}{why_unsupported}"
        if not source.windows:
            yield from _changed_link(disk, one)


def _shown_serial(one: ForeignDisk) -> str:
    is_cut = one.controller in ("virtio", "ide", "sata")
    return one.serial[:MAX_SERIAL_CHARACTERS] if is_cut else one.serial


def _changed_link(disk: Disk, one: ForeignDisk) -> Iterator[str]:
    link = link_of(disk.bus, serial_of(disk))
    if one.link is None:
        yield f"any link to {one.label} in /dev/disk/by-id: it becomes {link}"
    elif one.link and one.link != link:
        yield f"the link /dev/disk/by-id/{one.link[:80]} to {one.label}: it becomes {link}"
