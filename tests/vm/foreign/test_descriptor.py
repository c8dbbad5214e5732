import contextlib
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.vm.errors import VmInvalidError
from novacron.vm.foreign.descriptor import read_descriptor
from tests.vm.foreign.samples import DOMAIN, MAC, OVF, PROXMOX, item

END = "</VirtualHardwareSection>"


@pytest.mark.parametrize(
    ("text", "size", "disks", "nic", "omitted"),
    [
        (OVF, (1, 512), "system:sata scratch:sata", ("e1000e", MAC), ["device <b>Sound"]),
        (
            DOMAIN,
            (2, 256),
            "vda:virtio sda:virtio",
            ("virtio", "52:54:00:aa:bb:02"),
            ["cdrom drive hdc", "<hostdev>"],
        ),
        (
            PROXMOX,
            (2, 256),
            "scsi0:virtio sata0:sata",
            ("e1000e", "BC:24:11:AA:BB:03"),
            [
                "snapshots and pending changes",
                "setting cipassword",
                "CD-ROM drive ide2",
                "tag=40 of net0",
            ],
        ),
    ],
    ids=["ovf", "libvirt", "proxmox"],
)
def test_dialects(text, size, disks, nic, omitted):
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
        ('memsize = "512"', "line 1"),
    ],
    ids=lambda value: value[:12],
)
def test_refusals_name_the_cause(text, cause):
    with pytest.raises(VmInvalidError) as raised:
        read_descriptor(text)
    assert cause in raised.value.why


@pytest.mark.slow
@given(st.sampled_from([OVF, DOMAIN, PROXMOX]), st.integers(0), st.text(max_size=8))
def test_any_edit_is_read_or_refused(text, place, replacement):
    words = re.split(r"\b", text)
    words[place % len(words)] = replacement
    with contextlib.suppress(VmInvalidError):
        assert all(
            "/" not in name for one in read_descriptor("".join(words)).disks for name in one.files
        )


def test_windows_may_lack_the_virtio_block_driver_beside_that_of_virtio_scsi():
    vm = read_descriptor("ostype: win11\nscsihw: virtio-scsi-pci\nscsi0: fast:vm-1-disk-0")
    assert vm.disks[0].bus(windows=vm.windows) == "sata"
