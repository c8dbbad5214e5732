"""Source hosts with the stand-ins for Proxmox VE and ESXi, as their operators use them."""

from __future__ import annotations

import itertools
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from bench.lab.netns import LabError, run
from tests.lab.stand_ins.esxi import DATASTORE, DATASTORE_BY_UUID
from tests.vm.sources.lab import DEAF_GUEST, SourceHost, make_disk

_ROOT_WITH_VMFS = r"""set -e
mkdir /run/root; mount -t tmpfs -o mode=755 root /run/root; mount --make-unbindable /run/root
cd /run/root
for entry in /*; do
  if [ -L $entry ]; then cp -P $entry .; elif [ -d $entry ]; then mkdir .$entry; mount --rbind $entry .$entry; fi
done
mkdir -p old ".$2" "$1"; mount --bind "$1" ".$2"
pivot_root . old
"""
_BUSYBOX = ("sh", "cut", "grep", "head", "rm", "sed", "stat", "tail")
_ESXI_SSHD = {
    "AllowStreamLocalForwarding": "no",
    "AllowTcpForwarding": "no",
    "Ciphers": "aes256-gcm@openssh.com,aes128-gcm@openssh.com,aes256-ctr",
    "PubkeyAcceptedAlgorithms": "ecdsa-sha2-nistp256,rsa-sha2-256,rsa-sha2-512",
}


def vmdk_descriptor(flat: str, size_bytes: int) -> str:
    return f"""# Disk DescriptorFile
version=1
encoding="UTF-8"
CID=fffffffe
parentCID=ffffffff
createType="vmfs"

# Extent description
RW {size_bytes // 512} VMFS "{flat}"

# The Disk Data Base
#DDB

ddb.adapterType = "lsilogic"
ddb.thinProvisioned = "1"
ddb.virtualHWVersion = "14"
"""


def vmx(name: str, descriptors: Sequence[str], memory_mib: int = 64, **more: str) -> str:
    """In the keys of *more*, such as ``ethernet0_present``, an underscore stands for a dot."""
    settings = {
        ".encoding": "UTF-8",
        "config.version": "8",
        "virtualHW.version": "21",
        "displayName": name,
        "guestOS": "debian12-64",
        "memsize": str(memory_mib),
        "scsi0.present": "TRUE",
        "scsi0.virtualDev": "pvscsi",
    }
    for number, file in enumerate(descriptors):
        disk = {"deviceType": "scsi-hardDisk", "fileName": file, "present": "TRUE"}
        settings |= {f"scsi0:{number}.{key}": value for key, value in disk.items()}
    settings |= {key.replace("_", "."): value for key, value in more.items()}
    escapes = {ord(one): f"|{ord(one):02X}" for one in '|"\n'}
    return "".join(f'{key} = "{value.translate(escapes)}"\n' for key, value in settings.items())


class StandInHost(SourceHost):
    """It is also the ``source`` of the drivers' contract. Tests share one, and call :meth:`clear`."""

    kind: str
    reports_holes = True

    def _start(self) -> None:
        super()._start()
        self.host, self._files = self, dict[str, list[Path]]()
        install = f'cd "$1" && exec "$2" -m stand_ins.{self.kind} install "$3"'
        self.run(
            ["sh", "-c", install, "sh", Path(__file__).parents[2] / "lab", sys.executable, self.bin]
        )

    def succeeds(self, *argv: str) -> bool:
        try:
            self.run(argv)
        except LabError:
            return False
        return True

    def disk_files(self, id: str) -> list[Path]:
        return self._files[id]

    def define_deaf(self, name: str) -> str:
        return self.define(name, [make_disk(self.folder / name, boot=DEAF_GUEST)], running=True)

    def _store(self, disk: Path, target: Path) -> Path:
        target.parent.mkdir(parents=True, exist_ok=True)
        run(["cp", "--sparse=always", str(disk), str(target)])
        return target

    def _stop_all(self) -> None:
        self.link.restore()
        self.link.limit(None)
        if pids := self.processes("qemu-system-x86"):
            self.run(["bash", "-c", 'kill -9 "$@"', "bash", *map(str, pids)])
        for file in self.path("/etc/stand-in").iterdir():
            file.unlink()


class ProxmoxHost(StandInHost):
    kind = "proxmox"
    programs = ("qm", "pvesh", "pvesm")
    _ids = itertools.count(100)

    def configuration(self, id: str, node: str = "pve1", kind: str = "qemu-server") -> Path:
        (directory := self.path(f"/etc/pve/nodes/{node}/{kind}")).mkdir(parents=True, exist_ok=True)
        return directory / f"{id}.conf"

    def volume(self, name: str, content: Path) -> str:
        """Store a logical volume, and return its name in a configuration."""
        self._store(content, self.folder / "var/lib/stand-in/pve" / name)
        return f"local-lvm:{name}"

    def define(
        self,
        name: str,
        disks: Sequence[Path],
        running: bool = False,
        autostart: bool = False,
        **settings: str,
    ) -> str:
        """Define a VM whose first disk is a logical volume, and whose others are files."""
        id = str(next(self._ids))
        lines = {"memory": "64", "name": name, "ostype": "l26", "scsihw": "virtio-scsi-single"}
        self._files[id] = []
        for number, disk in enumerate(disks):
            file = f"vm-{id}-disk-{number}"
            if number:
                file = f"{id}/{file}{disk.suffix or '.raw'}"
                volume, path = f"local:{file}", self.folder / "var/lib/vz/images" / file
                self._store(disk, path)
            else:
                volume, path = self.volume(file, disk), self.folder / "var/lib/stand-in/pve" / file
            lines[f"scsi{number}"] = f"{volume},iothread=1,size={disk.stat().st_size >> 20 or 1}M"
            self._files[id].append(path)
        lines |= {"onboot": "1"} if autostart else {}
        text = "".join(f"{key}: {value}\n" for key, value in sorted((lines | settings).items()))
        self.configuration(id).write_text(text)
        if running:
            self.run(["qm", "start", id])
        return id

    def allows_name(self, name: str) -> bool:
        return "\n" not in name

    def is_running(self, id: str) -> bool:
        return self.run(["qm", "status", id]) == "status: running\n"

    def try_start(self, id: str) -> bool:
        return self.succeeds("qm", "start", id) and self.is_running(id)

    def start_anyway(self, id: str) -> None:
        self.run(["qm", "start", id, "--skiplock", "1"])

    def power_off(self, id: str) -> None:
        self.run(["qm", "stop", id, "--skiplock", "1"])

    def remove(self, id: str) -> None:
        self.configuration(id).unlink()

    def clear(self) -> None:
        self._stop_all()
        for pattern in ("nodes/*/*/*.conf", "ha/*"):
            for file in self.path("/etc/pve").glob(pattern):
                file.unlink()


class EsxiHost(StandInHost):
    """Its shell and tools are BusyBox's, and its sshd forwards nothing and takes no Ed25519 key."""

    kind = "esxi"
    programs = ("vim-cmd",)
    _numbers = itertools.count()

    def _start_first_process(self) -> None:
        super()._start_first_process()
        self.datastore = self.folder / "datastore"
        self.run(["sh", "-c", _ROOT_WITH_VMFS, "sh", self.datastore, DATASTORE_BY_UUID])
        self._vmx = dict[str, Path]()
        busybox = shutil.which("busybox")
        assert busybox, "install the package busybox-static"
        for name in _BUSYBOX:
            (self.bin / name).symlink_to(busybox)

    def configure_sshd(self, **more: str) -> None:
        super().configure_sshd(**_ESXI_SSHD | more)

    def make_lazy_zeroed(self, id: str) -> None:
        """Give the VM's flat files all their space, without writing to it."""
        for flat in self._files[id]:
            run(["fallocate", "--length", str(flat.stat().st_size), str(flat)])
            descriptor = flat.with_name(flat.name.replace("-flat", ""))
            descriptor.write_text(descriptor.read_text().replace('ddb.thinProvisioned = "1"\n', ""))

    def vmx_file(self, id: str) -> Path:
        return self._vmx[id]

    def define(
        self,
        name: str,
        disks: Sequence[Path],
        running: bool = False,
        autostart: bool = False,
        memory_mib: int = 64,
        **settings: str,
    ) -> str:
        """Register a VM in a folder with its name. Disks after the first have absolute paths."""
        folder = self.datastore / f"{name} {next(self._numbers)}"
        flats, descriptors = [], []
        for number, disk in enumerate(disks):
            flats.append(flat := self._store(disk, folder / f"disk{number}-flat.vmdk"))
            descriptor = folder / f"disk{number}.vmdk"
            descriptor.write_text(vmdk_descriptor(flat.name, flat.stat().st_size))
            there = DATASTORE_BY_UUID / folder.name / descriptor.name
            descriptors.append(str(there) if number else there.name)
        (file := folder / "vm.vmx").write_text(vmx(name, descriptors, memory_mib, **settings))
        id = self.run(["vim-cmd", "solo/registervm", DATASTORE / folder.name / file.name]).strip()
        self._files[id], self._vmx[id] = flats, file
        if autostart:
            entry = ("powerOn", "-1", "1", "guestShutdown", "120", "systemDefault")
            self.run(
                ["vim-cmd", "hostsvc/autostartmanager/update_autostartentry", "--", id, *entry]
            )
        if running:
            self.run(["vim-cmd", "vmsvc/power.on", id])
        return id

    def allows_name(self, name: str) -> bool:
        return "\n" not in name

    def is_running(self, id: str) -> bool:
        return self.run(["vim-cmd", "vmsvc/power.getstate", id]).endswith("Powered on\n")

    def try_start(self, id: str) -> bool:
        return self.succeeds("vim-cmd", "vmsvc/power.on", id)

    def start_anyway(self, id: str) -> None:
        """Remove the guard by hand, and power the VM on."""
        lines = self._vmx[id].read_text().splitlines(keepends=True)
        guards = tuple(one.partition(".")[0] + "." for one in lines if "moving-to-novacron" in one)
        self._vmx[id].write_text("".join(one for one in lines if not one.startswith(guards)))
        self.run(["vim-cmd", "vmsvc/power.on", id])

    def power_off(self, id: str) -> None:
        self.run(["vim-cmd", "vmsvc/power.off", id])

    def remove(self, id: str) -> None:
        self.run(["vim-cmd", "vmsvc/unregister", id])

    def clear(self) -> None:
        self._stop_all()
        self.path("/etc/vmware/hostd/stand-in.json").unlink(missing_ok=True)
        for file in self.path("/run/vmware").iterdir():
            file.unlink()
