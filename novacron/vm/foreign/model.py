"""What another hypervisor's descriptor says of a VM, in NovaCron's terms."""

from __future__ import annotations

import re
from typing import Literal

from novacron.record import Record
from novacron.vm.errors import VmInvalidError

Bus = Literal["virtio", "sata"]
DISK_FORMATS = ("raw", "qcow2", "vmdk", "vdi", "vhdx", "vpc")


class ForeignDisk(Record):
    label: str  # in the descriptor, such as vda or scsi0
    files: tuple[str, ...]
    """Names without folders. Several: chunks to concatenate; none: a blank disk. The file of an
    OVF may still have the %XX escapes that are decoded here."""
    controller: str
    size_bytes: int = 0  # 0 if unknown
    gzip: bool = False
    format: str = ""
    """As declared, in qemu-img's names, or "". It describes the original: a copy that has gained a
    suffix, such as .qcow2 for an LVM volume, may have been converted."""

    def bus(self, *, windows: bool) -> Bus:
        """SATA replaces the controllers that NovaCron lacks, since nearly every guest drives it."""
        # Linux ships both virtio drivers together, whereas Windows installs each on its own.
        has_driver = ("virtio",) if windows else ("virtio", "virtio-scsi", "virtioscsi")
        return "virtio" if self.controller in has_driver else "sata"


class ForeignNic(Record):
    adapter: str
    mac: str
    network: str

    @property
    def model(self) -> Literal["virtio", "e1000e"]:
        return "virtio" if self.adapter.startswith("virtio") else "e1000e"


class ForeignVm(Record):
    name: str
    cpus: int
    memory_bytes: int
    q35: bool
    uefi: bool
    secure_boot: bool
    tpm: bool
    windows: bool
    disks: tuple[ForeignDisk, ...]  # the boot disk first
    nics: tuple[ForeignNic, ...]
    omitted: tuple[str, ...]  # what is not carried over
    clock: Literal["auto", "utc", "local"] = "auto"


def import_error(why: str, remedy: str = "export the VM again") -> VmInvalidError:
    return VmInvalidError("cannot import the VM", why=why, remedy=remedy)


def parse_count(text: str | None, subject: str) -> int:
    if not text:
        raise import_error(f"{subject} is missing")
    if not re.fullmatch(r"[0-9]{1,19}", text.strip()):
        raise import_error(f"{subject} is {text[:40]!r}, not a whole number", "correct the value")
    return int(text)


def file_name_of(path: str) -> str:
    """Return the last part of a path on the source host. The path itself is never opened."""
    return re.split(r"[/\\:]", path)[-1]
