import contextlib
import io
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.vm.errors import VmInvalidError
from novacron.vm.foreign.descriptor import read_descriptor
from novacron.vm.foreign.package import read_text
from tests.vm.foreign.samples import DOMAIN, MAC, OVF, PROXMOX, descriptor, item

END = "</VirtualHardwareSection>"
VMX, LIBVIRT, OVIRT = map(descriptor, ("workstation.vmx", "libvirt.xml", "ovirt.ovf"))
UEFI_AND_TPM = ["UEFI variables", "the TPM's content"]


def labels(devices):
    return ", ".join(one.label for one in devices)


@pytest.mark.parametrize(
    ("text", "size", "disks", "nic", "omitted"),
    [
        (OVF, (1, 512), "system:sata scratch:sata", ("e1000e", MAC), ["device <b>Sound"]),
        (
            DOMAIN,
            (2, 256),
            "vda:virtio sda:virtio",
            ("virtio", "52:54:00:aa:bb:02"),
            ["CD-ROM drive hdc", "setting devices/hostdev"],
        ),
        (
            PROXMOX,
            (2, 256),
            "scsi0:virtio sata0:sata",
            ("e1000e", "BC:24:11:AA:BB:03"),
            [
                "snapshots and pending changes",
                "the notes",
                "CD-ROM drive ide2",
                "VLAN 40 of net0: its network here sets the VLAN",
                "setting cipassword",
            ],
        ),
    ],
    ids=["ovf", "libvirt", "proxmox"],
)
def test_each_descriptor_format_gives_its_size_disks_nic_and_omissions(
    text, size, disks, nic, omitted
):
    vm = read_descriptor("\ufeff\n" + text.replace("\n", " \r\n"))
    assert (vm.cpus, vm.memory_bytes >> 20) == size
    assert [f"{one.label}:{one.bus(windows=vm.windows)}" for one in vm.disks] == disks.split()
    assert (vm.nics[0].model, vm.nics[0].mac) == nic
    assert [*vm.omitted] == omitted
    assert not any((vm.uefi, vm.secure_boot, vm.tpm, vm.windows))


def test_windows_keeps_its_firmware_and_a_tpm():
    vmware = item(9, 1, ResourceSubType="vmware.vtpm")
    vmware += '<vmw:Config vmw:key="firmware" vmw:value="efi"/>'
    vmware += '<vmw:Config vmw:key="bootOptions.efiSecureBootEnabled" vmw:value="true"/>'
    libvirt = "<features><hyperv/></features><os firmware='efi'>"
    libvirt += "<firmware><feature enabled='yes' name='enrolled-keys'/></firmware>"
    proxmox = "win11\nbios: ovmf\nefidisk0: a:b,pre-enrolled-keys=1\ntpmstate0: a:c"
    for text in (
        OVF.replace(END, vmware + END).replace("debian12", "windows11"),
        DOMAIN.replace("<os>", libvirt).replace("<devices>", "<devices><tpm/>"),
        PROXMOX.replace("l26", proxmox),
    ):
        vm = read_descriptor(text)
        assert all((vm.uefi, vm.secure_boot, vm.tpm, vm.windows))
        assert "recovery keys" in vm.omitted[1]


def test_virtualbox_has_its_own_section():
    machine = """<vbox:Machine><Hardware><Firmware type="EFI"/><Network><Adapter slot="0"/>
        <Adapter slot="1" enabled="true" MACAddress="080027AABB04" type="virtio"/>
        </Network></Hardware></vbox:Machine>"""
    text = OVF.replace(END, END + machine).replace(MAC, "").replace("ovf:/disk", "/disk")
    vm = read_descriptor(text.replace(">byte * 2^20", ">MegaBytes"))
    assert (vm.uefi, vm.memory_bytes) == (True, 512 << 20)
    assert (vm.nics[0].model, vm.nics[0].mac) == ("virtio", "080027AABB04")


def test_the_default_deployment_option_applies():
    options = """<DeploymentOptionSection><Configuration ovf:id="s2"/>
        <Configuration ovf:id="s4" ovf:default="true"/></DeploymentOptionSection><References>"""
    sizes = [item(1, 3, attributes=f'ovf:configuration="s{n}"', VirtualQuantity=n) for n in (4, 2)]
    text = OVF.replace("<References>", options).replace(END, "".join(sizes) + END)
    assert read_descriptor(text).cpus == 4


def test_volumes_with_one_name_need_two_files():
    vm = read_descriptor("scsi0: fast:vm-1-disk-0\nscsi1: slow:vm-1-disk-0")
    assert [one.files for one in vm.disks] == [("scsi0-vm-1-disk-0",), ("scsi1-vm-1-disk-0",)]
    assert vm.disks[0].bus(windows=False) == "sata"


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        *(
            (OVF.replace("shop-disk1", to), "outside")
            for to in ("../a", "/a", "a/../../b", "https://example.invalid/a")
        ),
        ('<!DOCTYPE a [<!ENTITY b "c">]>' + DOMAIN, "DOCTYPE"),
        ("<a>" * 100, "nested"),
        (OVF[:900], "invalid XML"),
        (OVF.replace("</Envelope>", "<VirtualSystem/></Envelope>"), "2 VMs"),
        (DOMAIN.replace("x86_64", "aarch64"), "aarch64"),
        (PROXMOX.replace("256", "2G"), "in MiB"),
        ("rootfs: local:subvol", "container"),
        ("\n", "empty"),
        (OVF.replace("2^20", "9999^99"), "unknown unit"),
        ("memory 512", "line 1"),
        ('memsize = "512"\nfirmware = "efi', "line 2"),
        ('encryption.data = "AAAA"', "encrypted"),
        (VMX.replace("windows11-64", "arm-debian12-64"), "ARM"),
        ('<ovf:Envelope ovf:version="0.9"><Content/></ovf:Envelope>', "OVF 0.9"),
        (OVF.replace("disk/scratch", "disk/system"), "attached twice"),
        (OVF.replace('"16"', '"${size}"'), "property size"),
    ],
    ids=lambda value: value[:12],
)
def test_refusals_name_the_cause(text, cause):
    with pytest.raises(VmInvalidError) as raised:
        read_descriptor(text)
    assert cause in raised.value.why


@pytest.mark.slow
@given(
    st.sampled_from([OVF, DOMAIN, PROXMOX, VMX, LIBVIRT, OVIRT]),
    st.integers(0),
    st.text(max_size=8),
)
def test_a_randomly_edited_descriptor_is_parsed_or_refused(text, place, replacement):
    words = re.split(r"\b", text)
    words[place % len(words)] = replacement
    with contextlib.suppress(VmInvalidError):
        assert all(
            not {"", ".."} & {*name.split("/")}
            for one in read_descriptor("".join(words)).disks
            for name in one.files
        )


def test_windows_may_lack_the_virtio_block_driver_beside_that_of_virtio_scsi():
    vm = read_descriptor("ostype: win11\nscsihw: virtio-scsi-pci\nscsi0: fast:vm-1-disk-0")
    assert vm.disks[0].bus(windows=vm.windows) == "sata"


@pytest.mark.parametrize(
    ("name", "traits", "disks", "boot_order", "lost"),
    [
        (
            "vsphere.ovf",
            "uefi secure_boot tpm windows utc",
            "system, blank, blank-2, rescue",
            "system, NIC 2, rescue",
            [*UEFI_AND_TPM, "archive_size", "CD/DVD", "Allocation=false of NIC 2", "nestedHV"],
        ),
        (
            "vcloud.ovf",
            "auto",
            "disk-a",
            "NIC 3, disk-a",
            ["192.0.2.7 of NIC 3", "GuestCustomizationSection"],
        ),
        (
            "virtualbox.ovf",
            "uefi tpm auto",
            "vmdisk1, vmdisk2",
            "NIC 1, vmdisk1, vmdisk2",
            [*UEFI_AND_TPM, "sound", "Secure Boot", "cable", "Forwarding", "SharedFolder"],
        ),
        (
            "ovirt.ovf",
            "uefi secure_boot tpm local",
            "disk-system, disk-logs, disk-data",
            "disk-system, NIC 1, NIC 2",
            [*UEFI_AND_TPM, "order of the disks", "CDROM", "Europe/Warsaw", "AutoStartup"],
        ),
        (
            "libvirt.xml",
            "uefi secure_boot tpm windows local",
            "vda, vdc, vdb",
            "vda, NIC 2, vdc",
            [
                *UEFI_AND_TPM,
                "CPU model",
                "CD-ROM",
                "Asia/Tokyo",
                "SPICE",
                "VLAN 40",
                "iotune",
                "sound",
            ],
        ),
        (
            "proxmox.conf",
            "uefi secure_boot tpm windows utc",
            "virtio0, scsi2, scsi10",
            "virtio0, net1, scsi10",
            [
                *UEFI_AND_TPM,
                *[
                    "snapshots",
                    "notes",
                    "CPU",
                    "CD-ROM",
                    "VLAN 40",
                    "firewall",
                    "onboot",
                    "backup=0",
                ],
            ],
        ),
        (
            "workstation.vmx",
            "uefi secure_boot tpm windows utc",
            "scsi0:0, scsi0:10, scsi1:0",
            "ethernet1, scsi0:0, scsi1:0",
            [*UEFI_AND_TPM, "annotation", "CD-ROM", "sound", "vhv.enable", "independent"],
        ),
    ],
    ids=lambda value: value if "." in value else "",
)
def test_a_whole_export_keeps_its_hardware_and_lists_the_rest(
    name, traits, disks, boot_order, lost
):
    vm = read_descriptor(descriptor(name))
    has = [one for one in ("uefi", "secure_boot", "tpm", "windows") if getattr(vm, one)]
    assert (vm.cpus, vm.memory_bytes, [*has, vm.clock]) == (4, 4 << 30, traits.split())
    assert (labels(vm.disks), labels(vm.boot_order)) == (disks, boot_order)
    assert [nic.mac[-2:] for nic in vm.nics] == ["01", "02", "03"][: max(2, len(vm.nics))]
    assert len(vm.omitted) == len(lost), vm.omitted
    assert all(word in note for word, note in zip(lost, vm.omitted, strict=True)), vm.omitted
    assert "secret" not in str(vm.omitted)


@pytest.mark.parametrize(
    ("text", "boot_order"),
    [
        (PROXMOX.replace("order=ide2;scsi0;net0", "ndc\nbootdisk: sata0"), "net0, sata0"),
        (PROXMOX.replace("order=ide2;scsi0;net0", "order=net0"), "net0, sata0"),
        (PROXMOX.replace("boot: order=ide2;scsi0;net0", ""), "scsi0"),
        (
            DOMAIN.replace("<boot order='1'/>", "").replace(
                "</os>", "<boot dev='network'/><boot dev='cdrom'/><boot dev='hd'/></os>"
            ),
            "NIC 1, sda",
        ),
        (re.sub("bios.*Order.*", "", VMX), "scsi0:0, scsi0:10, scsi1:0"),
        (re.sub("bios.*Order.*|firmware.*", "", VMX), "scsi0:0"),
        (OVIRT.replace("<BootOrder>0", "<BootOrder>1", 1), "disk-data, disk-system, NIC 1, NIC 2"),
    ],
    ids=["letters", "no disk", "none", "kinds", "uefi", "bios", "numbers"],
)
def test_other_ways_to_state_a_boot_order(text, boot_order):
    assert labels(read_descriptor(text).boot_order) == boot_order


@pytest.mark.parametrize("value", ["ovmf.", "\uff4f\uff56\uff4d\uff46"])
def test_an_unknown_firmware_is_listed(value):
    vm = read_descriptor(f"bios: {value}\n{PROXMOX}")
    assert not vm.uefi
    assert f"the unknown value {value!r} in bios" in vm.omitted


def test_a_proxmox_value_may_be_in_quotes():
    assert read_descriptor(re.sub(": (.*)", r': "\1"', PROXMOX)) == read_descriptor(PROXMOX)


def test_the_overridden_value_of_a_repeated_key_is_listed_as_omitted():
    for text in (f"bios: seabios\nbios: ovmf\n{PROXMOX}", f'firmware = "bios"\n{VMX}'):
        vm = read_descriptor(text)
        assert vm.uefi
        assert re.search(r"settings? [^']*(bios|firmware)", str(vm.omitted))


@pytest.mark.parametrize(
    ("old", "new", "secure_boot"),
    [
        ("<nvram>", "<nvram template='/a/OVMF_VARS_4M.ms.fd'>", True),
        ("<nvram>", "<nvram template='/a/OVMF_VARS.secboot.fd'>", True),
        ("<nvram>", "<nvram template='/a/OVMF_VARS_4M.fd'>", False),
        ("<os>", "<os><firmware><feature enabled='no' name='enrolled-keys'/></firmware>", False),
        ("secure='yes'", "secure='no'", False),
    ],
)
def test_a_secure_loader_enforces_only_enrolled_keys(old, new, secure_boot):
    assert read_descriptor(LIBVIRT.replace(old, new)).secure_boot == secure_boot


def test_a_clock_of_virtualbox_is_local_unless_it_says_otherwise():
    text = descriptor("virtualbox.ovf").replace('<RTC localOrUTC="UTC"/>', "")
    assert read_descriptor(text).clock == "local"


def test_disks_have_the_files_sizes_and_formats_that_are_declared():
    def declared(text):
        return [
            (*one.files, one.size_bytes >> 30, one.format) for one in read_descriptor(text).disks
        ]

    assert declared(descriptor("vsphere.ovf")) == [
        ("invoices-1.vmdk", 64, "vmdk"),
        (2, ""),
        (2, ""),
        ("disks/rescue disk.vmdk", 1, "vmdk"),
    ]
    assert declared(OVF.replace("shop-disk1", "a%2fb"))[0] == ("a%2fb.vmdk", 0, "")
    assert declared(OVIRT.replace('"COW"', '"RAW"'))[0] == ("volume-system", 10, "raw")
    assert [one[-1] for one in declared(PROXMOX)] == ["raw", "qcow2"]
    assert [one[-1] for one in declared(LIBVIRT)] == ["qcow2", "qcow2", "raw"]
    assert [one[0] for one in declared(VMX)] == ["invoices.vmdk", "archive #1.vmdk", "rescue.vmdk"]


def test_a_vmx_file_is_read_in_any_letter_case():
    def hardware(text):
        vm = read_descriptor(text)
        return vm.cpus, vm.secure_boot, vm.windows, labels(vm.disks), labels(vm.boot_order)

    assert hardware(VMX.upper()) == hardware(VMX.lower().replace("\n", "\r\n")) == hardware(VMX)


@pytest.mark.parametrize(("encoding", "escapes"), [("UTF-8", "|C3|BC"), ("windows-1252", "|FC")])
def test_the_escapes_of_a_vmx_file_are_bytes_in_its_encoding(encoding, escapes):
    text = VMX.replace("UTF-8", encoding).replace("invoices.vmdk", f"b{escapes}ro.vmdk")
    assert read_descriptor(text).disks[0].files == ("büro.vmdk",)


@pytest.mark.parametrize(
    ("encoding", "name"), [("Shift_JIS", "表.vmdk"), ("windows-1251", "д.vmdk")]
)
def test_a_vmx_file_is_decoded_as_it_declares(encoding, name):
    data = VMX.replace("UTF-8", encoding).replace("invoices.vmdk", name).encode(encoding)
    text = read_text(io.BytesIO(data), "invoices.vmx", len(data))
    assert read_descriptor(text).disks[0].files == (name,)


def test_virtio_is_chosen_among_the_models_that_an_appliance_can_drive():
    text = OVF.replace("vmware.sata.ahci", "virtio lsilogic").replace("E1000E", "VMXNET3 virtio")
    vm = read_descriptor(text)
    assert (vm.disks[0].bus(windows=False), vm.nics[0].model) == ("virtio", "virtio")


def test_a_nic_names_its_vlan():
    tagged = '<interface type="bridge"><vlan><tag id="40"/></vlan></interface></devices>'
    assert [nic.vlan for nic in read_descriptor(DOMAIN.replace("</devices>", tagged)).nics] == [
        0,
        0,
        40,
    ]
    vm = read_descriptor("sata0: a:b\nnet0: virtio,bridge=vmbr0,tag=7\nnet1: virtio")
    assert [nic.vlan for nic in vm.nics] == [7, 0]
