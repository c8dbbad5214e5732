"""NICs at the places that they had under another hypervisor, more than four, and kept serials."""

import json
import random

import pytest

from novacron.orchestration.storage.clones import clone_record
from novacron.orchestration.vms.views import details
from novacron.vm.devices import pci
from novacron.vm.devices.drive import BACKUP_SERIAL, keepable_serial
from novacron.vm.devices.nic import check_hot_pluggable
from novacron.vm.devices.nic_names import Buses, notes_on_renames, udev_name
from novacron.vm.devices.nic_places import FormerPlace, proxmox_place
from novacron.vm.devices.registry import validate_devices
from novacron.vm.devices.seed import cloud_init_seed_disk
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.pci_layout import NicPlace, PciBridge, PciLayout
from novacron.vm.spec import MAX_NICS, Disk, Vm
from novacron.vm.versions import GUEST_VIEW_SPEC_VERSION, check_receiver, required_version
from tests.vm.devices.lines import line
from tests.vm.devices.places import PORTS, nics, on_i440fx, on_port, placed


def disk(name="root", slot=10, **more):
    return Disk(name=name, file=f"{name}.qcow2", size_bytes=1, slot=slot, **more)


def vm_with(**more):
    usual = {"name": "web", "memory_bytes": 2**28, "display": "vnc", "disks": (disk(),)}
    return Vm(**usual | more)


def changed(record, **changes):
    return record.model_copy(update=changes)


def filled_with_disks(vm):
    while True:
        try:
            slot = pci.free_disk_slot(vm)
        except VmConflictError:
            return vm
        vm = changed(vm, disks=(*vm.disks, disk(f"d{slot}", slot)))


def devices(vm):
    """The properties of each device on the command line."""
    words = line(vm)
    for text in (words[at + 1] for at, word in enumerate(words) if word == "-device"):
        if text.startswith("{"):
            yield json.loads(text)
        else:
            yield dict(part.split("=") for part in f"driver={text}".split(","))


def addresses(vm):
    found = (one for one in devices(vm) if "addr" in one)
    return {one.get("id", one["driver"]): f"{one['bus']} {one['addr']}" for one in found}


def names(vm):
    return [udev_name(vm, nic) for nic in vm.nics]


def test_an_earlier_disk_makes_way_for_a_later_nic_while_a_slot_is_free():
    vm = vm_with(disks=(disk(), disk("data", 27), disk("logs", 11)), nics=nics(6))
    fitted = pci.with_disks_beside_nics(vm)
    assert ([one.slot for one in fitted.disks], fitted.nics) == ([10, 12, 11], vm.nics)
    assert pci.with_disks_beside_nics(fitted) == fitted
    full = filled_with_disks(vm_with(nics=nics(4)))
    assert pci.with_disks_beside_nics(changed(full, nics=(*full.nics, *nics(6)[4:]))) == full


@pytest.mark.parametrize(
    ("place", "name"),
    [
        (on_i440fx(3), "ens3"),
        (on_i440fx(2, display=False), "ens2"),
        (on_i440fx(31), "ens31"),
        (on_i440fx(8, 1, bridges=[8]), "ens1"),
        (on_i440fx(8, 8, bridges=[8]), "ens8"),
        (on_i440fx(8, 9, bridges=[8, 9]), "ens9"),
        (on_i440fx(9, 1, bridges=[8, 9]), "enp2s1"),
        (on_i440fx(3, acpi_index=7), "eno7"),
        (on_port(1), "enp1s0"),
        (on_port(7), "enp7s0"),
        (proxmox_place(0, "i440fx"), "ens18"),
        (proxmox_place(6, "i440fx", has_scsi_bridge=True), "enp2s1"),
        (proxmox_place(0, "q35"), "enp6s18"),
        (proxmox_place(6, "q35"), "enp7s1"),
        (proxmox_place(0, "q35", express_devices=[0, 4]), "enp7s18"),
    ],
)
def test_a_nic_has_the_name_that_it_had(place, name):
    display = "vnc" if place.buses.display_slots else "none"
    vm = placed(vm_with(chipset=place.buses.chipset, display=display), [place])
    validate_devices(vm)
    assert (place.name, names(vm)) == (name, [name])
    assert names(Vm.model_validate_json(vm.model_dump_json())) == [name]
    assert names(clone_record(vm, "copy")) == [name]


def test_a_device_whose_slot_a_nic_has_takes_that_of_the_nic():
    vm = placed(vm_with(), [on_i440fx(10), on_i440fx(7), on_i440fx(3)])
    assert addresses(vm) == {
        "nic0": "pci.0 0xa",
        "nic1": "pci.0 0x7",
        "nic2": "pci.0 0x3",
        "serial0": "pci.0 0x4",
        "device-root": "pci.0 0x5",
        "balloon0": "pci.0 0x8",
        "virtio-rng-pci": "pci.0 0x9",
        "VGA": "pci.0 0x2",
        "usb0": "pci.0 0x1d",
    }


def test_the_bridge_of_q35_comes_after_the_kept_ones():
    found = addresses(placed(vm_with(chipset="q35"), [proxmox_place(0, "q35")]))
    assert {id: place for id, place in found.items() if id.startswith(("bus", "pci", "nic"))} == {
        **{f"bus-2.{function}": f"pcie.0 0x2.{function}" for function in range(4)},
        "bus-3.0": "pcie.0 0x3.0",
        "bus-3.0-1.0": "bus-3.0 0x1.0",
        "nic0": "bus-3.0-1.0 0x12",
        "pci.0": "pcie.0 0x4",
    }


@pytest.mark.parametrize("seed", range(40))
def test_no_two_devices_of_a_full_vm_share_an_address_and_none_moves_when_nics_go(seed):
    dice = random.Random(seed)
    slots = dice.sample(range(3, 32), 12)
    bridges = slots[: dice.randrange(4)]
    paths = [(slot,) for slot in slots[4:]] + [(one, dice.randrange(1, 32)) for one in bridges]
    places = [on_i440fx(*one, bridges=bridges) for one in dice.sample(paths, dice.randint(1, 6))]
    vm = placed(vm_with(), places)
    assert names(vm) == [place.name for place in places]
    vm = changed(vm, nics=nics(MAX_NICS), disks=(*vm.disks, cloud_init_seed_disk(vm.id, "test")))
    validate_devices(vm := filled_with_disks(vm))
    found = addresses(vm)
    later = [f"pci.0 {pci.actual_slot(vm, slot):#x}" for slot in (pci.BACKUP_SLOT, 31)]
    taken = [one.removesuffix(".0") for one in (*found.values(), *later)]
    assert len({*taken}) == len(taken)
    assert addresses(changed(vm, nics=())).items() <= found.items()


def test_the_next_nic_gets_the_place_of_a_removed_one():
    vm = placed(vm_with(), [proxmox_place(number, "i440fx") for number in range(2)])
    left = changed(vm, nics=vm.nics[1:])
    assert names(left) == ["ens19"]
    assert udev_name(left, changed(vm.nics[0], slot=pci.free_nic_slot(left, ""))) == "ens18"


@pytest.mark.parametrize(
    "place",
    [
        on_port(1),
        on_i440fx(1),
        on_i440fx(32),
        on_i440fx(5, 1),
        on_i440fx(5, bridges=[5]),
        on_i440fx(5, multifunction=True),
        on_i440fx(5, acpi_index=2**14),
        FormerPlace(Buses("i440fx"), ((5, 1),)),
        FormerPlace(Buses("i440fx"), ()),
    ],
)
def test_a_place_that_qemu_cannot_give_is_not_kept(place):
    assert placed(vm_with(), [place]).pci_layout is None


def test_only_what_differs_from_the_usual_needs_a_new_node():
    assert required_version(placed(vm_with(), [on_i440fx(slot) for slot in range(3, 7)])) == 1
    for vm, feature in (
        (placed(vm_with(), [on_i440fx(18)]), "a kept PCI address"),
        (vm_with(nics=nics(5)), "more than four NICs"),
        (vm_with(disks=(disk(serial="S1"),)), "a disk's own serial number"),
    ):
        with pytest.raises(VmUnavailableError, match=feature):
            check_receiver(vm, GUEST_VIEW_SPEC_VERSION - 1, "cannot migrate web", "old")


@pytest.mark.parametrize(
    ("bridges", "places"),
    [
        ([], [(0, ((5, 0),)), (1, ((5, 0),))]),
        ([], [(MAX_NICS, ((5, 0),))]),
        ([], [(0, ((5, 0), (1, 0)))]),
        ([(((5, 0),), "pcie-root-port")], []),
        ([(((6, 0),), "pci-bridge"), (((5, 0),), "pci-bridge")], []),
        ([((), "pci-bridge")], []),
    ],
)
def test_an_invalid_layout_from_an_archive_is_refused(bridges, places):
    layout = PciLayout(
        chipset="i440fx",
        bridges=tuple(PciBridge(path=path, model=model) for path, model in bridges),
        nics=tuple(NicPlace(number=number, path=path) for number, path in places),
    )
    with pytest.raises(VmInvalidError, match="kept PCI addresses"):
        validate_devices(vm_with(pci_layout=layout))


def test_another_chipset_renames_a_nic_until_the_first_returns():
    vm = placed(vm_with(chipset="q35"), [on_port(1)])
    other = changed(vm, chipset="i440fx")
    assert line(other) == line(changed(other, pci_layout=None))
    assert notes_on_renames(vm, other)[0].endswith("renames net0 from enp1s0 to ens3")
    assert notes_on_renames(vm, changed(other, chipset="q35")) == []


def test_a_nic_on_the_root_bus_of_q35_has_no_hot_plug():
    vm = placed(vm_with(chipset="q35"), [FormerPlace(Buses("q35", PORTS), ((1, 0),)), on_port(1)])
    assert addresses(vm)["VGA"] != addresses(vm)["nic0"] == "pcie.0 0x1"
    check_hot_pluggable(vm.nics[1], vm, "")
    with pytest.raises(VmConflictError, match="Stop web first"):
        check_hot_pluggable(vm.nics[0], vm, "cannot remove the NIC")


def test_further_nics_and_disks_share_their_slots():
    vm = vm_with(nics=nics(MAX_NICS))
    assert [one["id"] for one in devices(vm) if "mac" in one] == [f"nic{n}" for n in range(10)]
    assert len(filled_with_disks(vm).disks) == 12
    with pytest.raises(VmConflictError, match="at most 10 NICs"):
        pci.free_nic_slot(vm, "cannot add a NIC")
    with pytest.raises(VmConflictError, match="takes the PCI slot of a disk"):
        pci.free_nic_slot(filled_with_disks(vm_with(nics=nics(4))), "cannot add a NIC")


def test_more_queues_than_the_launcher_passes_are_refused():
    vm = vm_with(nics=nics(8, kind="bridge", bridge="br0"), cpus=255, nic_queues=127)
    validate_devices(vm)
    with pytest.raises(VmInvalidError, match="at most 127"):
        validate_devices(changed(vm, nic_queues=128))


@pytest.mark.parametrize(("bus", "length"), [("virtio", 20), ("sata", 20), ("scsi", 36)])
def test_a_disk_has_as_much_of_its_serial_number_as_its_bus_carries(bus, length):
    serial = "6f9619ff-8b86-d011-b42d-00c04fc964ff"
    vm = vm_with(disks=(disk(serial=serial, bus=bus), disk("data", 11)))
    assert [one["serial"] for one in devices(vm) if "serial" in one] == [serial[:length], "data"]


def test_a_serial_number_leads_to_one_disk():
    others = [disk(), disk("data", 11, serial="S1")]
    for serial in ("root", "S1", BACKUP_SERIAL, "a,drive=b", " ", ""):
        assert keepable_serial(serial, others) == ""
    assert keepable_serial("S2", others) == "S2"
    with pytest.raises(VmInvalidError, match="serial number S1"):
        validate_devices(vm_with(disks=(*others, disk("S1", 12))))


def test_the_details_of_a_vm_show_what_it_has_kept():
    vm = vm_with(disks=(disk(serial="S1"), disk("data", 11)))
    shown = details({}, placed(vm, [on_i440fx(18), None]), None, {}, "")
    kept = [(one.get("kept_address"), one.get("kept_name")) for one in shown["nics"]]
    assert kept == [("00:12.0", "ens18"), (None, None)]
    assert [one.get("serial") for one in shown["disks"]] == ["S1", None]
