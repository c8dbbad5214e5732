"""An imported guest goes on reporting the UUID that it reported, and keeps its generation ID device."""

import pytest

from novacron.vm.foreign.descriptor import read_descriptor
from tests.vm.foreign.samples import descriptor

UUID = "7b1f0c5e-2a41-4d6b-9c33-0e5d8a6f1b20"
SWAPPED = "5e0c1f7b-412a-6b4d-9c33-0e5d8a6f1b20"
# What vCenter shows for a VM, and what its guest reports since hardware version 13.
IN_VMWARE, IN_GUEST = "421f245c-7fa8-60fa-6af6-a46351ced0eb", "5c241f42-a87f-fa60-6af6-a46351ced0eb"
IN_VMX = "42 1f 24 5c 7f a8 60 fa-6a f6 a4 63 51 ce d0 eb"
LITTLE_ENDIAN = '<Hardware><BIOS><SmbiosUuidLittleEndian enabled="true"/></BIOS>'


def changed(name, *replacements):
    text = descriptor(name)
    for old, new in replacements:
        assert old in text
        text = text.replace(old, new, 1)
    return read_descriptor(text)


@pytest.mark.parametrize(
    ("name", "replacements", "uuid", "vmgenid"),
    [
        ("libvirt.xml", [], UUID, None),
        ("libvirt.xml", [(UUID, UUID.replace("-", "")), ("<uuid>", "<genid/><uuid>")], UUID, True),
        ("libvirt.xml", [(UUID, "0" * 32)], "", None),
        ("proxmox.conf", [], UUID, True),
        ("proxmox.conf", [("0c9a7d12-55e3-4f08-b1a4-6d2e9f3c7a85", "0")], UUID, False),
        ("ovirt.ovf", [], UUID, None),
        ("vsphere.ovf", [("vm-204", UUID)], "", None),
        (
            "vsphere.ovf",
            [("</System>", f'</System><vmw:Config vmw:key="uuid" vmw:value="{IN_VMWARE}"/>')],
            IN_GUEST,
            None,
        ),
    ],
)
def test_the_uuid_and_the_device_are_read(name, replacements, uuid, vmgenid):
    vm = changed(name, *replacements)
    assert (vm.uuid, vm.vmgenid) == (uuid, vmgenid)


@pytest.mark.parametrize(
    ("version", "guest", "uuid"),
    [(13, "debian12-64", IN_GUEST), (11, "debian12-64", IN_VMWARE), (11, "windows9-64", IN_GUEST)],
)
def test_vmware_s_bytes_are_read_as_the_guest_read_them(version, guest, uuid):
    settings = {
        "virtualHW.version": version,
        "guestOS": guest,
        "memsize": 64,
        "uuid.bios": IN_VMX,
        "vm.genid": -1,
        "scsi0:0.present": "TRUE",
        "scsi0:0.fileName": "a.vmdk",
    }
    vm = read_descriptor("\n".join(f'{key} = "{value}"' for key, value in settings.items()))
    assert (vm.uuid, vm.vmgenid) == (uuid, True)


def test_virtualbox_has_both_byte_orders():
    assert changed("virtualbox.ovf").uuid == UUID
    assert changed("virtualbox.ovf", ("<Hardware>", LITTLE_ENDIAN)).uuid == SWAPPED


def test_what_is_not_kept_of_smbios_is_listed():
    vm = changed("proxmox.conf", (f"uuid={UUID}", f"serial=QUJD,base64=1,uuid={UUID}"))
    assert vm.uuid == UUID
    assert any("smbios1" in note and "serial" in note for note in vm.omitted)
    vm = changed("libvirt.xml", (UUID, "7b1f,x"))
    assert not vm.uuid
    assert "the unknown value '7b1f,x' in uuid" in vm.omitted
