"""What another hypervisor's descriptor says of a VM, in NovaCron's terms."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Literal

from novacron.record import Record
from novacron.vm.errors import VmInvalidError
from novacron.vm.settings import DEFAULT_CPU_SHARES

if TYPE_CHECKING:
    from novacron.vm.devices.nic_places import FormerPlace

Bus = Literal["virtio", "sata"]
Clock = Literal["auto", "utc", "local"]
DISK_FORMATS = {name: name for name in ("raw", "qcow2", "vmdk", "vdi", "vhdx", "vpc")}
CACHE_MODES = {"default": ""} | {
    name: name for name in ("none", "directsync", "writeback", "writethrough", "unsafe")
}
AIO_MODES = {"default": ""} | {name: name for name in ("native", "threads", "io_uring")}
LOST_SPICE = "the SPICE console: the VM has a VNC screen"


class ForeignDisk(Record):
    label: str  # in the descriptor, such as vda or scsi0
    files: tuple[str, ...]
    """Only those of an OVF have folders. Several: chunks to concatenate; none: a blank disk. The file of an
    OVF may still have the %XX escapes that are decoded here."""
    controller: str
    size_bytes: int = 0  # 0 if unknown
    gzip: bool = False
    format: str = ""
    """As declared, in qemu-img's names, or "". It describes the original: a copy that has gained a
    suffix, such as .qcow2 for an LVM volume, may have been converted."""
    cache: str = ""  # in QEMU's names, like aio; empty if the descriptor does not say
    aio: str = ""
    has_io_thread: bool = False
    serial: str = ""  # as the guest sees it, be it QEMU's default; empty if it has none, or unknown
    link: str | None = None
    """Its name in the guest's ``/dev/disk/by-id``: empty if it has none, and None if unknown."""

    def bus(self, *, windows: bool) -> Bus:
        """SATA replaces the controllers that NovaCron lacks, since nearly every guest drives it."""
        # Linux ships both virtio drivers together, whereas Windows installs each on its own.
        has_driver = ("virtio",) if windows else ("virtio", "virtio-scsi", "virtioscsi")
        return "virtio" if self.controller in has_driver else "sata"


class Tagging(Record):
    vlan: int = 0  # of the untagged frames; 0 if none
    trunk: str = ""  # the VLANs that the guest tags itself, as ``segments.trunk_of`` writes them


class ForeignNic(Record):
    label: str  # in the descriptor, such as net0 or NIC 1
    adapter: str
    mac: str
    network: str
    vlan: int = 0  # 0 if untagged. It is also among the VM's losses.
    receive_ring: int = 0  # 0 if the descriptor does not say
    place: FormerPlace | None = None  # None if no VM here could have it, or if it is unknown
    guest_name: str = ""  # what udev calls it in a Linux guest; empty if unknown
    network_kind: str = ""  # which namespace ``network`` is in, where there are several
    port_group: str = ""
    trunk: str = ""  # as in Tagging. It is also among the VM's losses.
    of_network: Tagging = Tagging()
    """What the network itself adds. Only a source's host tells."""

    def __hash__(self) -> int:
        return hash(self.label)  # A place has no hash.

    @property
    def model(self) -> Literal["virtio", "e1000e"]:
        return "virtio" if self.adapter.startswith("virtio") else "e1000e"


BootDevice = ForeignDisk | ForeignNic | Literal["disk", "network"]
"""A device, or a kind of device from which the firmware chooses."""


class ForeignVm(Record):
    """A reader gives devices in the order of their addresses. ``read_descriptor`` then moves the
    boot disk to the front, and leaves only devices in the boot order."""

    name: str
    cpus: int
    memory_bytes: int
    q35: bool
    uefi: bool
    secure_boot: bool
    tpm: bool
    windows: bool
    disks: tuple[ForeignDisk, ...]
    nics: tuple[ForeignNic, ...]
    boot_order: tuple[BootDevice, ...]
    clock: Clock
    uuid: str = ""  # as the guest reports it
    vmgenid: bool | None = None  # None if the descriptor does not say
    cpu_shares: int = DEFAULT_CPU_SHARES
    numa: Literal["auto", "off"] = "auto"
    nic_labels: tuple[str, ...] = ()  # also of those that an import leaves out
    freezes: bool = True  # False if its host was told not to freeze its file systems
    variables_file: str = ""  # the name of the file with its UEFI variables, if OVMF wrote one
    omitted: tuple[str, ...] = ()  # what is not carried over


def import_error(why: str, remedy: str = "export the VM again") -> VmInvalidError:
    return VmInvalidError("cannot import the VM", why=why, remedy=remedy)


def parse_count(text: str | None, subject: str) -> int:
    if not text:
        raise import_error(f"{subject} is missing")
    if not re.fullmatch(r"[0-9]{1,19}", text.strip()):
        raise import_error(f"{subject} is {text[:40]!r}, not a whole number", "correct the value")
    return int(text)


def parse_vlan(text: str) -> int:
    return int(text) if re.fullmatch(r"[0-9]{1,4}", text) else 0


def address_order(parts: Iterable[str]) -> tuple[tuple[bool, int, str], ...]:
    """Return a key that sorts addresses by their numbers, in any base, and missing ones last."""
    numbers = (part.lower().removeprefix("0x") for part in parts)
    return tuple((not one, len(one.lstrip("0")), one.lstrip("0")) for one in numbers)


def lost_time_zone(zone: str) -> str:
    return f"the clock's time zone {zone[:60]}: the clock has that of the host"


def lost_cpu_model(model: str) -> str:
    return f"the CPU model {model[:60]}: the VM gets the best that all nodes have"


def decode_as(data: bytes, encoding: str) -> str:
    """Decode text in the encoding that a descriptor declares, or else as Western European."""
    name = re.sub(r"^windows-([0-9]+).*", r"cp\1", encoding.lower().replace("windows-31j", "cp932"))
    # Python's other codecs, such as UTF-7, can yield what is not text.
    if re.match("utf-?8|cp|iso-8859|shift|gb|big5|euc|koi8", name):
        with contextlib.suppress(LookupError, ValueError):
            return data.decode(name)
    return data.decode("cp1252", "replace")


def file_name_of(path: str) -> str:
    """Return the last part of a path on the source host. The path itself is never opened."""
    return re.split(r"[/\\:]", path)[-1]
