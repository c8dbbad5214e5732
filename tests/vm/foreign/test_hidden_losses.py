"""A real loss is listed even inside an element that is otherwise meaningless."""

import pytest

from novacron.vm.foreign.descriptor import read_descriptor
from novacron.vm.foreign.entries import Meaningless
from novacron.vm.foreign.segments import is_part_of_network, segment_name
from tests.vm.foreign.samples import descriptor

SOURCE = "<source dev='/dev/tank/archive'/>"
CHAIN = "<backingStore type='file'><format type='raw'/><source file='/base'/><backingStore/></backingStore>"
NIC = "<rasd:Connection>office</rasd:Connection>"


def news(name, old, new):
    """Return the losses that an edit adds to a sample. Without *old*, it adds a first line."""
    text = descriptor(name)
    assert old in text
    before = read_descriptor(text).omitted
    after = read_descriptor(text.replace(old, new if old else f"{new}\n", 1)).omitted
    return "; ".join(line for line in after if line not in before)


def device(xml):
    return "libvirt.xml", "</devices>", f"{xml}</devices>"


def in_source(xml):
    return "libvirt.xml", SOURCE, f"{SOURCE[:-2]}>{xml}</source>"


def config(key, value):
    return f'<vmw:Config vmw:key="{key}" vmw:value="{value}"/>'


@pytest.mark.parametrize(
    ("name", "old", "new", "lost"),
    [
        (*in_source("<reservations managed='yes'/>"), "source/reservations"),
        (*in_source("<slices><slice offset='512'/></slices>"), "source/slices"),
        (*device("<input type='evdev'><source dev='/dev/input/event1'/></input>"), "input"),
        (*device("<graphics type='vnc' passwd='x' keymap='de'/>"), "graphics/keymap"),
        (*device("<video><model type='virtio' heads='2'/></video>"), "heads"),
        (*device("<serial type='pty'><target port='1'/></serial>"), "serial ports"),
        ("libvirt.xml", "<relaxed", "<vendor_id state='on' value='x'/><relaxed", "vendor_id"),
        ("libvirt.xml", "enabled='no'", "enabled='yes'", "suspend-to-mem"),
        ("libvirt.xml", "name='hpet'", "name='tsc' frequency='1000'", "frequency"),
        ("libvirt.xml", "4096</currentMemory>", "1024</currentMemory>", "balloon"),
        ("proxmox.conf", "size=8G", "size=8G,snapshot=1", "snapshot=1 of scsi10"),
        ("proxmox.conf", "size=8G", "size=8G,ssd=1", "ssd=1 of scsi10"),
        ("proxmox.conf", "agent: 1", "agent: 1,type=isa", "agent/type"),
        ("proxmox.conf", "", "vga: qxl2,memory=32", "SPICE"),
        ("proxmox.conf", "", "keyboard: de", "keyboard"),
        ("workstation.vmx", "", 'usb.autoConnect.device0 = "vid:0x0529"', "usb.autoConnect"),
        ("workstation.vmx", "", 'checkpoint.vmState = "invoices.vmss"', "checkpoint.vmState"),
        ("workstation.vmx", "", 'disk.EnableUUID = "TRUE"', "disk.EnableUUID"),
        ("workstation.vmx", "", 'mks.enable3d = "TRUE"', "enable3d"),
        ("workstation.vmx", "", 'isolation.tools.copy.disable = "FALSE"', "isolation"),
        ("workstation.vmx", 'syncTime = "FALSE"', 'syncTime = "TRUE"', "tools.syncTime"),
        ("workstation.vmx", "", 'ethernet0.dvs.novelty = "1"', "dvs.novelty"),
        ("vsphere.ovf", NIC, NIC + config("connectable.startConnected", "false"), "startConn"),
        (
            "vsphere.ovf",
            'videoRamSizeInKB" vmw:value="8192',
            'enable3DSupport" vmw:value="true',
            "3D",
        ),
        (
            "vsphere.ovf",
            "</Envelope>",
            "<NetworkConfigSection><Nat/></NetworkConfigSection></Envelope>",
            "NetworkConfig",
        ),
        ("ovirt.ovf", 'delete="false"', 'delete="true"', "wipe-after-delete"),
        (
            "ovirt.ovf",
            "<BiosType>",
            "<MigrationSupport>2</MigrationSupport><BiosType>",
            "Migration",
        ),
        ("virtualbox.ovf", "<PAE ", '<NestedHWVirt enabled="true"/><PAE ', "NestedHWVirt"),
        ("virtualbox.ovf", 'VRAMSize="16"', 'accelerate3D="true"', "accelerate3D"),
    ],
)
def test_a_loss_is_listed(name, old, new, lost):
    assert lost in news(name, old, new)


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("libvirt.xml", "<backingStore/>", CHAIN),
        ("libvirt.xml", SOURCE, f"{SOURCE}<serial>archive</serial>"),
        device("<graphics type='vnc' port='-1' autoport='yes'><listen type='address'/></graphics>"),
        ("proxmox.conf", "size=8G", "size=8G,snapshot=0"),
        ("proxmox.conf", "", "vga: serial0"),
        ("workstation.vmx", "", 'usb:1.present = "TRUE"\nusb:1.deviceType = "hub"'),
        ("workstation.vmx", "", 'isolation.tools.copy.disable = "TRUE"'),
    ],
)
def test_what_is_kept_or_off_is_not_listed(name, old, new):
    assert news(name, old, new) == ""


def test_virtualbox_names_the_network_of_a_nic_in_its_own_section():
    nic = read_descriptor(descriptor("virtualbox.ovf")).nics[1]
    assert (nic.network, nic.port_group) == ("HostOnly", "vboxnet0")


def test_a_bridged_nic_of_virtualbox_is_on_a_whole_network_and_so_gets_the_default_one():
    text = descriptor("virtualbox.ovf").replace(">HostOnly<", ">Bridged<")
    text = text.replace('HostOnlyInterface name="vboxnet0"', 'BridgedInterface name="eno1"')
    nic = read_descriptor(text).nics[1]
    assert (segment_name(nic), is_part_of_network(nic)) == ("Bridged/eno1", False)


@pytest.mark.parametrize("reason", ["", "Bookkeeping.", "same as the one above"])
def test_nothing_is_called_meaningless_without_a_reason(reason):
    with pytest.raises(ValueError, match="digest is called meaningless without a reason"):
        Meaningless({reason: "digest lock"})
