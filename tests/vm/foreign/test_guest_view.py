"""The names of NICs and the serial numbers of disks, as the guest of another hypervisor sees them."""

import pytest

from novacron.vm.foreign.descriptor import read_descriptor
from tests.vm.foreign.samples import descriptor

DISK = "<disk><source file='a.raw'/><target dev='vda'/></disk>"


def pci(bus, slot, function=0, more=""):
    return f"<address type='pci' bus='{bus:#04x}' slot='{slot:#04x}' function='{function}' {more}/>"


def controller(index, model, address="", more=""):
    return f"<controller type='pci' index='{index}' model='{model}'>{address}{more}</controller>"


def domain(machine, *devices):
    return f"""<domain><name>web</name><memory>262144</memory><os><type machine='{machine}'>hvm</type></os>
        <devices>{"".join(devices)}</devices></domain>"""


def interface(inner):
    return f"<interface type='user'><model type='virtio'/>{inner}</interface>"


def proxmox(*lines):
    return "\n".join(["name: web", "memory: 256", *lines])


PORTS = [controller(n + 1, "pcie-root-port", pci(0, 2, n)) for n in range(3)]
BRIDGE = controller(4, "pcie-to-pci-bridge", pci(1, 0))
SWAPPED = [controller(1, "pcie-root-port", pci(0, 3)), controller(2, "pcie-root-port", pci(0, 2))]
EXPANDER = [
    controller(4, "pcie-expander-bus", pci(0, 5), "<target busNr='180'/>"),
    controller(5, "pcie-root-port", pci(4, 0)),
]


@pytest.mark.parametrize(
    ("machine", "controllers", "address", "name"),
    [
        ("pc", [], pci(0, 3), "ens3"),
        ("pc", [], pci(0, 0x1A, 1), "ens26f1"),
        ("pc", [], pci(0, 4, 0, "multifunction='on'"), "ens4f0"),
        ("pc", [controller(1, "pci-bridge", pci(0, 9))], pci(1, 1), "ens1"),
        ("pc", [controller(1, "pci-bridge", pci(0, 9))], pci(1, 5), "enp1s5"),
        ("q35", PORTS, pci(1, 0), "enp1s0"),
        ("q35", PORTS, pci(0, 5), "enp0s5"),
        ("q35", [*PORTS, BRIDGE], pci(4, 1), "ens1"),
        ("q35", [*PORTS, BRIDGE], pci(2, 0), "enp3s0"),
        ("q35", SWAPPED, pci(1, 0), "enp2s0"),
        ("q35", [*PORTS, *EXPANDER], pci(5, 0), ""),
        ("q35", [], pci(7, 0), "enp7s0"),
        ("q35", PORTS, pci(1, 0) + "<acpi index='2'/>", "eno2"),
        ("q35", PORTS, "", ""),
        ("q35", PORTS, pci(9, 0), ""),
        ("q35", [*PORTS, controller(4, "pcie-to-pci-bridge")], pci(3, 0), ""),
        ("q35", [controller(1, "pci-bridge", pci(1, 1))], pci(1, 2), ""),
        ("pc", [], pci(0, 0x20), ""),
    ],
)
def test_a_nic_of_libvirt_is_named_by_the_firmware_s_bus_number(
    machine, controllers, address, name
):
    [nic] = read_descriptor(domain(machine, DISK, *controllers, interface(address))).nics
    assert (nic.guest_name, nic.place is None) == (name, not name)


@pytest.mark.parametrize(
    ("settings", "label", "name"),
    [
        ([], "net0", "ens18"),
        ([], "net5", "ens23"),
        ([], "net6", "ens1"),
        (["scsihw: virtio-scsi-single"], "net31", "enp2s26"),
        (["machine: q35"], "net0", "enp6s18"),
        (["machine: type=pc-q35-9.0"], "net8", "enp7s3"),
        (["machine: q35", "hostpci4: 01:00,pcie=1"], "net1", "enp7s19"),
        (["machine: q35", "hostpci0: 01:00,pcie=1"], "net1", "enp6s19"),
        ([], "net32", ""),
    ],
)
def test_a_nic_of_proxmox_is_named_by_its_number(settings, label, name):
    text = proxmox("virtio0: local:a", f"{label}: virtio=BC:24:11:00:00:01", *settings)
    [nic] = read_descriptor(text).nics
    assert nic.guest_name == name


@pytest.mark.parametrize(
    ("number", "name"), [("33", "ens33"), ("192", "ens192"), ("1184", "ens161"), ("-1", "")]
)
def test_a_nic_of_vmware_is_named_by_its_slot_number(number, name):
    text = descriptor("workstation.vmx").replace('SlotNumber = "160"', f'SlotNumber = "{number}"')
    assert [nic.guest_name for nic in read_descriptor(text).nics] == [name, ""]
    slot = f'<vmw:Config vmw:key="slotInfo.pciSlotNumber" vmw:value="{number}"/>'
    text = descriptor("vsphere.ovf").replace(
        "<rasd:Connection>office", f"{slot}<rasd:Connection>office"
    )
    assert [nic.guest_name for nic in read_descriptor(text).nics] == [name, ""]


@pytest.mark.parametrize(
    ("file", "names"),
    [("virtualbox.ovf", ["enp0s3", "enp0s9"]), ("ovirt.ovf", ["enp1s0", "enp2s0"])],
)
def test_the_nics_of_other_ovfs_have_their_names(file, names):
    assert [nic.guest_name for nic in read_descriptor(descriptor(file)).nics] == names


@pytest.mark.parametrize(
    ("lines", "serial", "link"),
    [
        (["virtio0: local:a"], "", ""),
        (["virtio0: local:a,serial=DB%20logs"], "DB logs", "virtio-DB_logs"),
        (["scsi3: local:a"], "drive-scsi3", "scsi-0QEMU_QEMU_HARDDISK_drive-scsi3"),
        (["scsi3: local:a,serial=Wal"], "Wal", "scsi-0QEMU_QEMU_HARDDISK_*"),
        (["ide1: local:a"], "QM00002", "ata-QEMU_HARDDISK_QM00002"),
        (["ide2: local:a", "machine: q35"], "QM00003", "ata-QEMU_HARDDISK_QM00003"),
        (["sata1: local:a"], "QM00007", "ata-QEMU_HARDDISK_QM00007"),
        (["sata0: local:a", "machine: q35"], "QM00013", "ata-QEMU_HARDDISK_QM00013"),
    ],
)
def test_a_disk_of_proxmox_has_its_serial_number_or_qemu_s(lines, serial, link):
    [disk] = read_descriptor(proxmox(*lines)).disks
    assert (disk.serial, disk.link) == (serial, link)


@pytest.mark.parametrize(
    ("machine", "bus", "inner", "serial"),
    [
        ("pc", "virtio", "", ""),
        ("pc", "virtio", "<serial>WD-123</serial>", "WD-123"),
        ("pc", "ide", "<address type='drive' bus='1' unit='1'/>", "QM00004"),
        ("pc", "sata", "<address type='drive' unit='0'/>", "QM00005"),
        ("q35", "sata", "<address type='drive' unit='1'/>", "QM00003"),
        ("q35", "scsi", "<address type='drive' unit='2'/>", "drive-scsi0-0-0-2"),
        ("q35", "scsi", "<address type='drive'/><alias name='ua-Logs'/>", "drive-ua-Logs"),
        ("q35", "sata", "", ""),
    ],
)
def test_a_disk_of_libvirt_has_its_serial_number_or_qemu_s(machine, bus, inner, serial):
    disk = f"<disk><source file='a.raw'/><target dev='sda' bus='{bus}'/>{inner}</disk>"
    scsi = "<controller type='scsi' index='0' model='virtio-scsi'/>"
    vm = read_descriptor(domain(machine, disk, scsi))
    assert (vm.disks[0].serial, vm.omitted) == (serial, ())
