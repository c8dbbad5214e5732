"""A source host with Debian's libvirtd, whose VMs run in QEMU without KVM."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from xml.sax.saxutils import escape, quoteattr

from bench.lab.source_host import SourceHost
from bench.network.cluster import wait_until
from novacron.vm.sources.libvirt_domains import Domain

_QEMU_CONF = """user = "root"
group = "root"
swtpm_user = "root"
swtpm_group = "root"
security_driver = "none"
stdio_handler = "file"
cgroup_controllers = []
namespaces = []
"""
_SETUP = """set -e
mkdir -p /etc/libvirt
cat >/etc/libvirt/qemu.conf
echo 'auth_unix_rw = "none"
auth_unix_ro = "none"' >/etc/libvirt/libvirtd.conf
grep -q ^libvirt-qemu: /etc/passwd || echo libvirt-qemu:x:498:498::/:/bin/false >>/etc/passwd
grep -q ^libvirt-qemu: /etc/group || echo libvirt-qemu:x:498: >>/etc/group
# libvirt would spend seconds on asking each further emulator what it can do.
for other in /usr/bin/qemu-system-*; do
  [ $other = /usr/bin/qemu-system-x86_64 ] || [ -L $other ] || mount --bind /dev/null $other
done
"""


def disk_xml(path: Path, target: str, format: str = "", more: str = "") -> str:
    """Describe a file or block device, which is qcow2 if its name says so, and otherwise raw."""
    kind, key = ("block", "dev") if path.is_block_device() else ("file", "file")
    format = format or ("qcow2" if path.suffix == ".qcow2" else "raw")
    return f"""<disk type='{kind}' device='disk'><driver name='qemu' type='{format}'/>
        <source {key}={quoteattr(str(path))}/><target dev='{target}' bus='virtio'/>{more}</disk>"""


def domain_xml(
    name: str,
    disks: Sequence[Path | str],
    *,
    id: str = "",
    q35: bool = False,
    uefi: bool = False,
    tpm: bool = False,
    tags: Sequence[str] = (),
    start_order: int | None = None,
    mac: str = "",
    memory_mib: int = 64,
    extra_xml: str = "",
    extra_devices: str = "",
) -> str:
    """A disk is a path, or its XML. With *mac*, the VM has a NIC that leads nowhere."""
    devices = [
        disk if isinstance(disk, str) else disk_xml(disk, f"vd{chr(ord('a') + number)}")
        for number, disk in enumerate(disks)
    ]
    if mac:
        devices.append(
            f"<interface type='user'><mac address='{mac}'/><model type='virtio'/><rom enabled='no'/></interface>"
        )
    if tpm:
        devices.append("<tpm model='tpm-tis'><backend type='emulator' version='2.0'/></tpm>")
    firmware = """<loader readonly='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE_4M.fd</loader>
        <nvram template='/usr/share/OVMF/OVMF_VARS_4M.fd'/>"""
    notes = [f"tags: {', '.join(tags)}"] if tags else []
    notes += [] if start_order is None else [f"start order: {start_order}"]
    description = escape("\n".join(notes))
    return f"""<domain type='qemu'><name>{escape(name)}</name><uuid>{id or uuid.uuid4()}</uuid>
        <description>{description}</description>
        <memory unit='MiB'>{memory_mib}</memory><vcpu>1</vcpu>
        <os><type arch='x86_64' machine='{"q35" if q35 or uefi else "pc"}'>hvm</type>{firmware * uefi}</os>
        <features><acpi/></features>
        <devices><controller type='usb' model='none'/><memballoon model='none'/>
        {"".join(devices)}{extra_devices}</devices>{extra_xml}</domain>"""


class LibvirtHost(SourceHost):
    """Starting one takes seconds of CPU, so tests share it, and call :meth:`clear`."""

    def _start(self) -> None:
        super()._start()
        self.run(["sh", "-c", _SETUP], _QEMU_CONF)
        daemon = self.spawn(["/usr/sbin/libvirtd"])

        def listens() -> bool:
            assert daemon.poll() is None, (self.folder / "log").read_text()
            return self.path("/run/libvirt/libvirt-sock").exists()

        wait_until(listens, "libvirtd", 0.05)

    def virsh(self, *words: str | Path, text: str = "") -> str:
        return self.run(["/usr/bin/virsh", "-q", "-c", "qemu:///system", *words], text).strip()

    def define(
        self,
        name: str,
        disks: Sequence[Path | str],
        *,
        running: bool = False,
        autostart: bool = False,
        **hardware: Any,
    ) -> str:
        """Define a VM with the *hardware* that ``domain_xml`` takes, and return its UUID."""
        id = hardware.pop("id", "") or str(uuid.uuid4())
        self.virsh("define", "/dev/stdin", text=domain_xml(name, disks, id=id, **hardware))
        if autostart:
            self.virsh("autostart", id)
        if running:
            self.virsh("start", id)
        return id

    def state(self, id: str) -> str:
        """Return libvirt's word, such as "running" or "shut off"."""
        return self.virsh("domstate", id)

    def wait_for_guest(self, id: str) -> None:
        """Wait until the guest of ``make_disk`` listens to the power button."""
        read = ("qemu-monitor-command", "--hmp", id, "i/h 0x602")
        wait_until(lambda: self.virsh(*read).endswith("0100"), "the guest")

    def start_anyway(self, id: str) -> None:
        """Remove the guard by hand, and start the VM. That fails while its disks are served."""
        xml = Domain(self.virsh("dumpxml", "--inactive", id)).without_guard()
        self.virsh("define", "/dev/stdin", text=xml)
        self.virsh("start", id)

    def clear(self) -> None:
        """Remove all VMs, and repair the link."""
        self.link.restore()
        self.link.limit(None)
        orders = [f"destroy {id}" for id in self.virsh("list", "--uuid").split()]
        orders += [
            f"undefine --nvram --managed-save --snapshots-metadata {id}"
            for id in self.virsh("list", "--all", "--persistent", "--uuid").split()
        ]
        if orders:
            self.virsh(";".join(orders))
