"""Reads a VM's files on ESXi: the ``.vmx``, the descriptors of its disks, and their maps. Pure.

The guard is one more disk in the ``.vmx``, whose file does not exist. ESXi then refuses to power the
VM on, on every host that shares the datastore, with a message that names that file.
"""

from __future__ import annotations

import posixpath
import re
from typing import Final

from novacron.files.stored import Stored
from novacron.record import Record
from novacron.vm.foreign.model import decode_as
from novacron.vm.foreign.vmx import parse_vmx
from novacron.vm.sources.model import Blocker, SourceDisk, printable
from novacron.vm.storage.images.formats import MAX_DISK_BYTES, SECTOR_BYTES

_GUARD_FILE: Final = "moving-to-novacron-{}.vmdk"
_GUARD_LINE: Final = re.compile(
    r'(?mi)^((?:scsi|sata|nvme|ide)[0-9]:[0-9]+)\.fileName *= *"(?:.*/)?moving-to-novacron-([a-z0-9-]{1,64})\.vmdk"'
)
_UNITS: Final = {
    "scsi": (*range(7), *range(8, 16)),  # The controller itself is unit 7.
    "sata": range(30),
    "nvme": range(15),
    "ide": range(2),
}
_EXTENT: Final = re.compile(r'(?m)^(?:RW|RDONLY|NOACCESS) +([0-9]{1,15}) +(\w+)(?: +"(.*)")?(.*)')
_MAPPED: Final = re.compile(r"(?m)^\[ *([0-9]{1,19}): *([0-9]{1,19})\] --> \[(\w+) (\S*)")
_MOVE: Final = "migrate the VM's storage to a VMFS or NFS datastore, or export it as an OVF"


class Locator(Stored):
    """What ``SourceDisk.locator`` holds: paths at the source."""

    descriptor: str
    flat: str

    @classmethod
    def of(cls, disk: SourceDisk) -> Locator:
        return cls.model_validate_json(disk.locator)


class Flat(Record):
    path: str
    size_bytes: int


def decode(content: bytes) -> str:
    """Decode a ``.vmx`` file or a descriptor, in the encoding that it declares."""
    declared = re.search(rb'(?mi)^\.?encoding *= *"([\w-]{1,40})"', content)
    return decode_as(content, declared[1].decode() if declared else "utf-8")


class Vmx:
    def __init__(self, path: str, content: bytes) -> None:
        self.path = path
        text = decode(content)
        guard = _GUARD_LINE.search(text)
        self.guard_device, self.holder = guard.groups() if guard else ("", "")
        self.without_guard = (
            re.sub(rf"(?m)^{self.guard_device}\..*\n?", "", text) if guard else text
        )

    def guard_lines(self, holder: str) -> list[str]:
        """Return the lines to add; none if every controller is full."""
        text = self.without_guard.lower()
        controllers = re.findall(r'(?m)^(scsi|sata|nvme)([0-9])\.present *= *"true"', text)
        for bus, number in (*controllers, ("ide", "0"), ("ide", "1")):
            for device in (f"{bus}{number}:{unit}" for unit in _UNITS[bus]):
                if f"\n{device}." not in f"\n{text}":
                    file = _GUARD_FILE.format(holder)
                    return [f'{device}.fileName = "{file}"', f'{device}.present = "TRUE"']
        return []

    def disks(self, labels: list[str]) -> dict[str, str | Blocker]:
        """Return the path of each disk's descriptor, or why that disk cannot be imported."""
        settings, found = parse_vmx(self.without_guard), dict[str, str | Blocker]()
        for label in labels:
            bus_sharing = settings.peek(f"{label.partition(':')[0]}/sharedBus") not in ("", "none")
            if bus_sharing or settings.peek(f"{label}/sharing") == "multi-writer":
                why = "is shared, so other VMs may write to it during the copy"
                found[label] = disk_blocker(label, why, "detach it")
            else:
                found[label] = beside(self.path, settings.text(f"{label}/fileName"))
        return found


def beside(path: str, name: str) -> str:
    return posixpath.join(posixpath.dirname(path), name)


def disk_blocker(label: str, why: str, remedy: str) -> Blocker:
    return Blocker(f"disk {printable(label, 40)} {why}", remedy)


def read_descriptor(label: str, path: str, content: bytes) -> Flat | Blocker:
    text = decode(content)
    extents = _EXTENT.findall(text)
    if any(file.startswith("vsan:") for _, _, file, _ in extents):
        return disk_blocker(label, "is on vSAN, which keeps no file that SFTP can read", _MOVE)
    if any(file.startswith("vvol:") for _, _, file, _ in extents):
        return disk_blocker(label, "is a vVol, which has no file that SFTP can read", _MOVE)
    if re.search(r"(?mi)^parentFileNameHint *=|^parentCID *= *(?! |ffffffff)", text):
        remedy = "delete all snapshots of the VM and consolidate its disks, or make a full clone"
        return disk_blocker(label, "has a VMware snapshot, or is a linked clone", remedy)
    if re.search(r'(?mi)^createType *= *"\w*Raw', text):
        remedy = "detach it, or copy it into a virtual disk with `vmkfstools -i`"
        return disk_blocker(label, "is a raw device mapping (RDM)", remedy)
    if re.search(r"(?mi)^encryptionKeys *=|^ddb\.iofilters *=.*crypt", text):
        return disk_blocker(label, "is encrypted", "decrypt it with a storage policy in vCenter")
    sectors, kind, file, offset = extents[0] if len(extents) == 1 else ("0", "", "", "")
    size_bytes = int(sectors) * SECTOR_BYTES
    is_flat = kind in ("VMFS", "FLAT") and offset.strip() in ("", "0") and _is_path(file)
    if not is_flat or not 0 < size_bytes <= MAX_DISK_BYTES:
        return disk_blocker(label, "is not one flat file", "convert it with `vmkfstools -i`")
    return Flat(beside(path, file), size_bytes)


def _is_path(text: str) -> bool:
    return 0 < len(text) < 4096 and text.isprintable()


def read_holes(mapping: str, size_bytes: int) -> list[int]:
    """Return the starts and ends of the holes that ``vmkfstools -t0`` lists.

    A false hole would lose data. So there are none unless the list covers the disk exactly and shows
    blocks of VMFS too. Only what has no block counts, and blocks that VMFS has yet to zero, which
    are those of a lazy-zeroed disk that were never written.
    """
    borders: list[int] = []
    position, kinds = 0, set()
    for start, length, kind, flags in (found.groups() for found in _MAPPED.finditer(mapping)):
        if int(start) != position or not int(length):
            return []
        is_hole = kind == "NOMP" or (kind, flags) == ("VMFS", "Z-")
        if is_hole != (len(borders) % 2 == 1):
            borders.append(position)
        position += int(length)
        kinds.add(kind)
    if len(borders) % 2:
        borders.append(position)
    return borders if position == size_bytes and "VMFS" in kinds else []
