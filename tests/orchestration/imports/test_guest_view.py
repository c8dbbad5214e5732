"""What an imported guest keeps of the names of its NICs and disks, and what the plan says of the rest."""

import pytest

from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.imports.foreign_imports import describe_plan, refusing_invalid_values
from novacron.orchestration.imports.guest_view import RECIPES, with_guest_view
from novacron.orchestration.imports.sources.nic_limits import excess_nics
from novacron.vm.devices.nic_names import udev_name
from novacron.vm.errors import VmInvalidError
from novacron.vm.foreign.descriptor import read_descriptor
from novacron.vm.spec import NIC_SLOTS, Disk, Nic, Vm
from novacron.vm.versions import GUEST_VIEW_SPEC_VERSION, required_version
from tests.vm.foreign.samples import descriptor
from tests.vm.foreign.test_guest_view import BRIDGE, DISK, PORTS, domain, interface, pci, proxmox

SEE_NICS, SEE_DISKS = f"; see {RECIPES}#nics", f"; see {RECIPES}#disks"
ROOT = "virtio0: local:a"


def nets(*numbers, model="virtio"):
    return [f"net{one}: {model}=BC:24:11:00:00:{one:02},bridge=vmbr{one}" for one in numbers]


def imported(source, *, is_supported=True, **changes):
    source = read_descriptor(source) if isinstance(source, str) else source
    disks = [
        Disk(
            name=f"disk{n}" if n else "root",
            file="a",
            size_bytes=2**20,
            slot=10 + n,
            bus=one.bus(windows=source.windows),
        )
        for n, one in enumerate(source.disks)
    ]
    nics = [
        Nic(mac="52:54:00:00:00:01", slot=slot, model=one.model)
        for slot, one in zip(NIC_SLOTS, source.nics, strict=False)
    ]
    settings = {"chipset": "q35" if source.q35 else "i440fx", "display": "vnc"} | changes
    vm = Vm(
        id="0" * 32,
        name="web",
        memory_bytes=2**28,
        machine_type="pc",
        disks=disks,
        nics=nics,
        **settings,
    )
    return with_guest_view(vm, source, is_supported=is_supported)


def names(vm):
    return [udev_name(vm, nic) for nic in vm.nics]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (proxmox(ROOT, *nets(0, 2, 6, 31)), ["ens18", "ens20", "ens1", "enp1s26"]),
        (proxmox(ROOT, "machine: q35", *nets(0, 5, 31)), ["enp6s18", "enp6s23", "enp7s26"]),
        (domain("pc", DISK, interface(pci(0, 10)), interface(pci(0, 7))), ["ens7", "ens10"]),
        (domain("q35", DISK, *PORTS, interface(pci(1, 0))), ["enp1s0"]),
        (domain("q35", DISK, *PORTS, BRIDGE, interface(pci(3, 0))), ["enp4s0"]),
        (domain("q35", DISK, *PORTS, interface(pci(2, 0) + "<acpi index='4'/>")), ["eno4"]),
    ],
)
def test_nics_of_another_qemu_keep_their_names(text, expected):
    vm, losses = imported(text)
    assert (names(vm), losses) == (expected, [])


@pytest.mark.parametrize(
    ("file", "expected"),
    [("ovirt.ovf", ["enp1s0", "enp2s0"]), ("virtualbox.ovf", ["enp0s3", "enp0s9"])],
)
def test_nics_of_ovirt_and_virtualbox_keep_their_names(file, expected):
    assert names(imported(descriptor(file))[0]) == expected


@pytest.mark.parametrize("number", range(32))
@pytest.mark.parametrize("setting", ["machine: pc", "machine: q35", "scsihw: virtio-scsi-single"])
def test_every_nic_of_proxmox_keeps_its_name(number, setting):
    source = read_descriptor(proxmox(ROOT, setting, *nets(number)))
    assert names(imported(source)[0]) == [source.nics[0].guest_name]


@pytest.mark.parametrize(
    ("options", "change"),
    [
        ({"is_supported": False}, "ens3, because a node or paired site has an older release"),
        (
            {"is_supported": None},
            "ens3, because a node or paired site has not reported its release",
        ),
        ({"chipset": "q35"}, "ens3, because the chipset becomes q35"),
    ],
)
def test_a_name_that_cannot_be_kept_is_listed_with_the_reason(options, change):
    vm, losses = imported(proxmox(ROOT, *nets(0)), **options)
    assert losses == [f"the name ens18 of net0 in the guest: it becomes {change}{SEE_NICS}"]
    assert required_version(vm) < GUEST_VIEW_SPEC_VERSION


def test_the_plan_of_a_vm_of_vmware_has_the_old_and_the_new_names():
    source = read_descriptor(descriptor("workstation.vmx"))._replace(windows=False)
    vm, losses = imported(source)
    assert losses[:3] == [
        f"the name ens160 of ethernet0 in the guest: it becomes ens3{SEE_NICS}",
        "the name of ethernet1 in the guest, which the descriptor does not tell: it becomes ens4",
        f"any link to {source.disks[0].label} in /dev/disk/by-id: it becomes ata-QEMU_HARDDISK_root{SEE_DISKS}",
    ]
    shown = describe_plan(vm, source, losses)["nics"]
    assert [(one["former_guest_name"], one["guest_name"]) for one in shown] == [
        ("ens160", "ens3"),
        ("", "ens4"),
    ]


def test_a_nic_that_is_left_out_shifts_only_the_kernel_s_names():
    source = read_descriptor(proxmox(ROOT, *nets(0, 1, 2)))
    vm, losses = imported(source._replace(nics=source.nics[::2]))
    assert names(vm) == ["ens18", "ens20"]
    assert losses == [
        f"the numbers of the NICs, if the guest calls them ethN: eth2 (net2) becomes eth1{SEE_NICS}"
    ]


def test_windows_is_told_of_new_adapters_and_of_its_data_disks():
    lines = "ostype: win11", ROOT, "sata0: local:b", *nets(0), *nets(1, model="e1000")
    assert imported(proxmox(*lines))[1] == [
        f"any static address of net1: Windows sees a new adapter, which uses DHCP; see {RECIPES}#windows",
        f"the places of the data disks: Windows may take them for new, and leave them offline{SEE_DISKS}",
    ]


def test_disks_keep_their_serial_numbers_and_a_changed_link_is_listed():
    vm, losses = imported(
        proxmox(
            "virtio0: local:a,serial=System",
            "sata0: local:b",
            "scsi1: local:c",
            "scsihw: virtio-scsi-pci",
            "boot: order=virtio0",
        )
    )
    assert [disk.serial for disk in vm.disks] == ["System", "QM00005", "drive-scsi1"]
    assert losses == [
        f"the link /dev/disk/by-id/scsi-0QEMU_QEMU_HARDDISK_drive-scsi1 to scsi1: it becomes virtio-drive-scsi1{SEE_DISKS}"
    ]


@pytest.mark.parametrize(
    ("serial", "is_supported"), [("same", True), ("a%2Cb", True), ("other", False)]
)
def test_a_serial_number_that_cannot_be_kept_is_listed(serial, is_supported):
    text = proxmox("virtio0: local:a,serial=same", f"virtio1: local:b,serial={serial}")
    vm, losses = imported(text, is_supported=is_supported)
    assert vm.disks[1].serial == ""
    assert any(
        one.startswith("the serial number") and "of virtio1: it becomes disk1" in one
        for one in losses
    )


def excess(count, disk_count=1, network="zone{}", mapped=None):
    nics = read_descriptor(proxmox(ROOT, *nets(*range(count)))).nics
    networks = {nic: network.format(number) for number, nic in enumerate(nics[:mapped])}
    return [
        (one.why, one.remedy) for one in excess_nics(networks, nics[len(networks) :], disk_count)
    ]


def test_too_many_nics_are_refused_with_the_limit_and_a_way_out():
    assert excess(10, 12) == excess(4, 18) == []
    assert (
        excess(11)
        == excess(11, mapped=0)
        == [
            (
                "it has 11 NICs, and a VM can have at most 10",
                "omit 1 of them, as with --map-network net10=none",
            )
        ]
    )
    assert excess(6, 17)[0][0] == "it has 6 NICs, and a VM with 17 disks can have at most 5"


def test_two_nics_in_one_network_are_refused_with_a_way_out():
    [(why, remedy)] = excess(2, network="lan")
    assert why == "net0 and net1 would join network lan, and a VM can have only one NIC in each"
    assert remedy.endswith("--map-network net1=none")


def test_a_value_that_a_request_refuses_is_an_error_of_the_import():
    with pytest.raises(VmInvalidError, match="cannot have its name"), refusing_invalid_values():
        CreateVm(name="-")
