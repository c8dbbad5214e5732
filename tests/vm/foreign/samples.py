"""Descriptors in the dialects of other hypervisors, and a way to pack them."""

import hashlib
import subprocess
import tarfile
from pathlib import Path

MAC = "00:50:56:aa:bb:01"


def item(id, kind, tag="Item", attributes="", **fields):
    fields |= {"InstanceID": id, "ResourceType": kind}
    inner = "".join(f"<rasd:{key}>{value}</rasd:{key}>" for key, value in fields.items())
    return f"<{tag} {attributes}>{inner}</{tag}>"


OVF = f"""<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
  xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData"
  xmlns:vmw="http://www.vmware.com/schema/ovf">
<References><File ovf:id="file1" ovf:href="shop-disk1.vmdk"/></References>
<DiskSection>
  <Disk ovf:diskId="system" ovf:fileRef="file1" ovf:capacity="8388608"/>
  <Disk ovf:diskId="scratch" ovf:capacity="16" ovf:capacityAllocationUnits="byte * 2^20"/>
</DiskSection>
<VirtualSystem ovf:id="shop">
<OperatingSystemSection ovf:id="96" vmw:osType="debian12_64Guest"/>
<VirtualHardwareSection>
{item(1, 3, VirtualQuantity=1)}
{item(2, 4, VirtualQuantity=512, AllocationUnits="byte * 2^20")}
{item(3, 20, ResourceSubType="vmware.sata.ahci")}
{item(4, 17, Parent=3, AddressOnParent=1, HostResource="ovf:/disk/scratch")}
{item(5, 17, Parent=3, AddressOnParent=0, HostResource="ovf:/disk/system")}
{item(6, 10, ResourceSubType="E1000E", Address=MAC, Connection="VM Network")}
{item(7, 35, ElementName="&lt;b&gt;Sound")}
</VirtualHardwareSection>
</VirtualSystem>
</Envelope>
"""

DOMAIN = """<domain type='kvm'>
  <name>maïl server</name>
  <memory unit='KiB'>262144</memory>
  <vcpu current='2'>8</vcpu>
  <os><type arch='x86_64' machine='pc-i440fx-6.2'>hvm</type></os>
  <devices>
    <disk type='block'><source dev='/dev/example/spool'/><target dev='sda' bus='scsi'/></disk>
    <disk type='file' device='disk'>
      <source file='/srv/example/mail.qcow2'/><target dev='vda' bus='virtio'/><boot order='1'/>
    </disk>
    <disk type='file' device='cdrom'><target dev='hdc' bus='ide'/></disk>
    <controller type='scsi' index='0' model='virtio-scsi'/>
    <interface type='bridge'><mac address='52:54:00:aa:bb:02'/><model type='virtio'/></interface>
    <interface type='network'><source network='dmz'/><model type='e1000'/></interface>
    <hostdev mode='subsystem' type='usb'/>
  </devices>
</domain>
"""

PROXMOX = """#The wiki
boot: order=ide2;scsi0;net0
cipassword: secret
cores: 1
ide2: none,media=cdrom
memory: 256
name: wiki
net0: vmxnet3=BC:24:11:AA:BB:03,bridge=vmbr0,tag=40
numa: 0
ostype: l26
sata0: local:100/vm-100-disk-1.qcow2,size=8M
scsi0: local-lvm:vm-100-disk-0,iothread=1,size=8M
scsihw: virtio-scsi-single
sockets: 2

[earlier]
memory: 128
"""


def convert(source: Path, target: Path, *options: str) -> None:
    subprocess.run(
        ["qemu-img", "convert", "-O", target.suffix[1:], *options, source, target], check=True
    )


def write_ovf(directory: Path, disk: Path) -> list[Path]:
    """Write what VMware exports: the descriptor, the manifest and a compressed disk."""
    ovf, manifest, vmdk = (directory / f"shop{end}" for end in (".ovf", ".mf", "-disk1.vmdk"))
    ovf.write_text(OVF)
    convert(disk, vmdk, "-o", "subformat=streamOptimized")
    manifest.write_text(
        f"SHA1 ({ovf.name}) = {hashlib.sha1(ovf.read_bytes()).hexdigest().upper()}\r\n"
        f"SHA256({vmdk.name})= {hashlib.sha256(vmdk.read_bytes()).hexdigest()}\n"
    )
    return [ovf, manifest, vmdk]


def pack(files: list[Path]) -> Path:
    ova = files[0].with_name("shop.ova")
    with tarfile.open(ova, "w") as archive:
        for file in files:
            archive.add(file, file.name)
    return ova


def descriptor(name: str) -> str:
    """Return one of the descriptors that are modelled on each tool's whole output."""
    return (Path(__file__).with_name("descriptors") / name).read_text()
