"""A real udev names the NICs as it did under another hypervisor, and as the product says."""

import shutil
from pathlib import Path

import pytest
import trio

from guest.archive import Archive
from guest.build import APPEND, build, shared_libraries
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import AddDisk
from novacron.vm.devices.nic_names import Buses, pci_address, udev_name
from novacron.vm.devices.nic_places import FormerPlace, proxmox_place
from novacron.vm.live import nic_hot_plug
from novacron.vm.spec import MAX_NICS
from tests.orchestration.qemu_host import MIB, answering, bring, create, do, restore, shell, take
from tests.vm.devices.places import LEGACY_BUS, PORTS, nics, on_i440fx, on_port, placed
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

REPORT = """#!/bin/sh
for nic in /sys/class/net/eth*; do
  eval "$(/opt/ld-linux-x86-64.so.2 --library-path /opt /opt/udevadm test-builtin net_id $nic 2>/dev/null | grep ^ID_NET_NAME)"
  device=$(readlink -f $nic/device/..)
  echo $(cat $nic/address) ${ID_NET_NAME_ONBOARD:-${ID_NET_NAME_SLOT:-$ID_NET_NAME_PATH}} ${device##*/0000:}
  unset ID_NET_NAME_ONBOARD ID_NET_NAME_SLOT
done
"""
WITH_LEGACY_BUS = PORTS | {LEGACY_BUS: "pcie-pci-bridge"}
SOURCES = {
    "libvirt-i440fx": {
        "ens7": on_i440fx(7, bridges=[6]),
        "ens10": on_i440fx(10, bridges=[6]),
        "ens29": on_i440fx(29, bridges=[6]),
        "ens1": on_i440fx(6, 1, bridges=[6]),
        "enp1s4": on_i440fx(6, 4, bridges=[6]),
        "eno5": on_i440fx(3, bridges=[6], acpi_index=5),
    },
    "libvirt-q35": {
        "enp1s0": on_port(1, WITH_LEGACY_BUS),
        "enp8s0": on_port(7, WITH_LEGACY_BUS),
        "enp15s0": on_port(14, WITH_LEGACY_BUS),
        "ens1": FormerPlace(Buses("q35", WITH_LEGACY_BUS), (*LEGACY_BUS, (1, 0))),
        "enp0s9": FormerPlace(Buses("q35", WITH_LEGACY_BUS), ((9, 0),)),
    },
    "proxmox-i440fx": {
        name: proxmox_place(number, "i440fx")
        for number, name in {0: "ens18", 5: "ens23", 6: "ens1", 7: "ens2", 8: "enp1s3"}.items()
    },
    "proxmox-q35": {
        name: proxmox_place(number, "q35")
        for number, name in {0: "enp6s18", 5: "enp6s23", 6: "enp7s1", 10: "enp7s5"}.items()
    },
}


def initrd_with_udev(folder):
    kernel, initrd = build(print)
    archive, program = Archive(), Path(shutil.which("udevadm"))
    for file in (program, *shared_libraries(program)):
        archive.add_file(f"opt/{file.name}", file.read_bytes(), executable=True)
    archive.add_file("opt/report", REPORT.encode(), executable=True)
    first = initrd.read_bytes()
    (folder / "initrd").write_bytes(first + bytes(-len(first) % 4) + archive.finish())
    return kernel, folder / "initrd"


async def boot(parts, folder, firmware, places, **nic):
    for name, file in zip(("kernel", "initrd"), initrd_with_udev(folder), strict=True):
        await bring(parts, name, file)
    hardware = {"chipset": places[0].buses.chipset, "firmware": firmware, "display": "vnc"}
    guest = {"kernel": "kernel", "initrd": "initrd", "append": f"{APPEND} network=manual"}
    vm = await create(parts, "web", start=False, memory_bytes=384 * MIB, **hardware, **guest)
    disks = (vm.disks[0].model_copy(update={"serial": "WD-WCC4N_0.7"}), *vm.disks[1:])
    await parts.inventory.modify(
        vm.id, lambda now: placed(now.model_copy(update={"disks": disks}), places, **nic)
    )
    await do(parts, parts.commands.start, OfVm(vm=vm.id))
    await answering(parts)


async def checked_names(parts):
    """The names by udev, once the guest has all NICs of the spec where the product says."""
    vm = vm_named(parts.inventory, "web")
    with trio.fail_after(DEADLINE):
        while len((await shell(parts, "ls -d /sys/class/net/eth*")).split()) != len(vm.nics):
            await trio.sleep(0.2)
    lines = (await shell(parts, "/opt/report")).splitlines()
    seen = {mac: (name, address) for mac, name, address in map(str.split, lines)}
    assert seen == {nic.mac: (udev_name(vm, nic), pci_address(vm, nic)) for nic in vm.nics}
    return [seen[nic.mac][0] for nic in vm.nics]


async def change_nics(parts, *, add=(), remove=()):
    """Below the service, which allows only one NIC on the user network."""
    vm = vm_named(parts.inventory, "web")
    guest = parts.power.guest_of(vm)
    for nic in remove:
        await nic_hot_plug.unplug(parts.hypervisor, guest, vm, nic)
    for nic in add:
        await nic_hot_plug.plug(parts.hypervisor, guest, vm, nic)
    await parts.inventory.update(vm.id, nics=(*(one for one in vm.nics if one not in remove), *add))


@pytest.mark.parametrize(
    ("source", "firmware"),
    [
        ("libvirt-i440fx", "bios"),
        ("libvirt-q35", "uefi"),
        ("proxmox-i440fx", "uefi"),
        ("proxmox-q35", "bios"),
    ],
)
async def test_nics_keep_their_names_through_hot_plug_a_migration_and_a_snapshot(
    hosts, tmp_path, source, firmware
):
    names, places = [*SOURCES[source]], [*SOURCES[source].values()]
    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot(a, tmp_path, firmware, places)
        assert await checked_names(a) == names

        first = vm_named(a.inventory, "web").nics[0]
        await do(a, a.disks.add, AddDisk(vm="web", name="data", size_bytes=MIB))
        await change_nics(a, remove=[first], add=nics(8)[len(places) :])
        before = await checked_names(a)
        await do(a, a.migration.migrate, MigrateVm(vm="web", to="b"))
        await change_nics(b, add=[first])
        assert await checked_names(b) == [*before, names[0]]

        await take(b, "all", memory=True)
        await restore(b, "all")
        await answering(b)
        assert await checked_names(b) == [*before, names[0]]
        serials = await shell(b, 'for one in /sys/block/vd*/serial; do echo "$(cat $one)"; done')
        assert {"WD-WCC4N_0.7", "data"} <= {*serials.split()}


@pytest.mark.parametrize("firmware", ["bios", "uefi"])
async def test_the_most_e1000e_nics_behind_root_ports_leave_room_for_the_disks(
    hosts, tmp_path, firmware
):
    """Each has I/O ports, of which a bridge takes 4,096."""
    async with hosts[0].running() as a:
        await boot(a, tmp_path, firmware, [*map(on_port, range(1, MAX_NICS + 1))], model="e1000e")
        vm = vm_named(a.inventory, "web")
        for nic in vm.nics:
            registers = f"head -1 /sys/bus/pci/devices/0000:{pci_address(vm, nic)}/resource"
            first, last, _ = (int(one, 16) for one in (await shell(a, registers)).split())
            assert (first > 0, last - first + 1) == (True, 128 * 1024)
        assert await shell(a, "cat /sys/block/vda/serial") == "WD-WCC4N_0.7"
