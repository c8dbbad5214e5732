"""Reads the disks of an OVF: its drives, the disks in them, and their files."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from urllib.parse import unquote

from novacron.record import Record
from novacron.vm.foreign import meaningless, ovirt
from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import ForeignDisk, address_order, import_error, parse_count
from novacron.vm.foreign.package import MAX_FILES

# By CIM resource type.
DRIVES = ("17", "31")
CONTROLLERS = {"5": "ide", "6": "scsi", "20": "sata"}
FORMATS = {"vmdk": "vmdk", "cow": "qcow2", "vhdx": "vhdx", "vhd": "vpc", "vdi": "vdi", "raw": "raw"}
"""By a word in the URL of the format's specification."""


class Drive(Record):
    item: Element
    disk: ForeignDisk
    address: str  # as VMware writes it: scsi0:1
    is_bootable: bool


def unit_bytes(unit: str) -> int:
    text = "".join(unit.lower().split())
    if re.fullmatch(r"bytes?(\*[0-9]{1,10}(\^[0-9]{1,2})?){0,4}", text):
        factors = (factor.partition("^") for factor in text.split("*")[1:])
        size: int = math.prod(int(base) ** int(power or 1) for base, _, power in factors)
        if 0 < size < 2**63:
            return size
    if re.fullmatch(r"[kmgt]i?b|(kilo|mega|giga|tera)bytes?", text):
        return 1024 << 10 * "kmgt".index(text[0])
    raise import_error(f"unknown unit {unit[:40]!r}", "write it as in `byte * 2^20`")


def title_of(item: Element) -> str:
    names = (item.look(name) for name in ("ElementName", "Caption", "Description", "Device"))
    titles = (one.value for named in names for one in named)
    return next(filter(None, titles), f"of type {item.peek('ResourceType')}")[:80]


def read_subtype(item: Element) -> str:
    """An appliance may name several models that it can drive, as in ``virtio lsilogic``."""
    subtype = item.text("ResourceSubType").lower()
    return "virtio" if "virtio" in subtype.split() else subtype


def read_drives(
    envelope: Element, items: Sequence[Element], properties: Mapping[str, str]
) -> list[Drive]:
    """Return the drives in the order of their addresses."""
    files = {one.text("@id"): one for one in envelope.look("References/File")}
    declared = {one.text("@diskId"): one for one in envelope.look("DiskSection/Disk")}
    unused = {*files.values(), *declared.values()}
    drives, uses = [], Counter[str]()
    for item, controller in _by_address(items):
        item.known_as(meaningless.OVF_DRIVE, title_of(item)).text("ResourceType")
        kind, _, id = item.text("HostResource").rpartition("/")
        disk = _find_disk(item, kind, id, declared)
        reference = disk.text("@fileRef")
        if not disk or (reference and reference not in files):
            raise import_error(f"{title_of(item)} refers to a disk that the OVF does not list")
        if disk.peek("@parentRef"):
            raise import_error(f"disk {id[:80]} holds only the changes to another disk")
        file = files[reference] if reference else Element("")
        unused -= {disk, file}
        label = id or title_of(item)
        disk.known_as(meaningless.OVF_DISK, f"disk {label}")
        uses[label] += 1
        if uses[label] > 1 and not file:  # Appliances declare one blank disk for each size.
            label = f"{label}-{uses[label]}"
        found = ForeignDisk(
            label,
            _file_names(file) if file else (),
            disk.choice("@disk-interface", ovirt.INTERFACES, _controller_name(controller)),
            _capacity_bytes(disk, label, properties, is_needed=not file),
            file.choice("@compression", {"gzip": True, "identity": False}, False),
            _format(disk),
        )
        address = (
            f"{_bus(controller)}{controller.peek('Address') or 0}:{item.peek('AddressOnParent')}"
        )
        drives.append(Drive(item, found, address, disk.flag("@boot")))
    for id, disk in declared.items():
        if disk in unused:
            disk.lose(f"disk {id[:80]}, which is in no drive")
            unused.discard(file := files.get(disk.text("@fileRef"), Element("")))
            file.lose(f"disk {id[:80]}, which is in no drive")
    for file in files.values():
        if file in unused and not file.is_meaningless():
            file.lose(f"the file {file.text('@href')[:200]}")
    return drives


def _by_address(items: Sequence[Element]) -> list[tuple[Element, Element]]:
    """Return each drive with its controller."""
    controllers = {
        one.peek("InstanceID"): one for one in items if one.peek("ResourceType") in CONTROLLERS
    }
    drives = [
        (one, controllers.get(one.peek("Parent"), Element("")))
        for one in items
        if one.peek("ResourceType") in DRIVES
    ]
    # Buses have no order among themselves. Exporters number the VM's first disk first.
    drives.sort(key=lambda pair: address_order([_number(pair[0].peek("InstanceID"))]))
    buses = [_bus(controller) for _, controller in drives]

    def position(pair: tuple[Element, Element]) -> tuple[object, ...]:
        drive, controller = pair
        parts = [*map(controller.peek, ("Address", "InstanceID")), drive.peek("AddressOnParent")]
        return buses.index(_bus(controller)), address_order([*parts, *ovirt.address_parts(drive)])

    return sorted(drives, key=position)


def _number(text: str) -> str:
    return text if text.isdigit() else ""


def _bus(controller: Element) -> str:
    if "nvme" in controller.peek("ResourceSubType"):
        return "nvme"
    return CONTROLLERS.get(controller.peek("ResourceType"), "sata")


def _controller_name(controller: Element) -> str:
    controller.known_as(meaningless.OVF_DEVICE, title_of(controller)).text("ResourceType")
    subtype = read_subtype(controller)
    return "sata" if "ahci" in subtype else subtype or _bus(controller)


def _find_disk(item: Element, kind: str, id: str, declared: Mapping[str, Element]) -> Element:
    """Return the Disk of a drive. One that names a file or only a size gets a Disk made for it."""
    disk = Element("Disk")
    if kind.endswith("file"):
        disk.add("@fileRef", id)
    elif not id and item.look("VirtualQuantity"):
        disk.add("@capacity", item.text("VirtualQuantity"))
        units = item.text("AllocationUnits") or item.text("VirtualQuantityUnits")
        disk.add("@capacityAllocationUnits", units)
    else:
        return declared.get(id, Element(""))
    return disk


def _capacity_bytes(
    disk: Element, label: str, properties: Mapping[str, str], *, is_needed: bool
) -> int:
    capacity, subject = disk.text("@capacity"), f"the capacity of disk {label[:80]}"
    unit = disk.text("@capacityAllocationUnits") or "byte"
    if named := re.fullmatch(r"\$\{(.*)\}", capacity):
        capacity = properties.get(named[1], "")
        subject += f", the default of the property {named[1][:80]},"
    if is_needed or capacity.isdigit():
        return parse_count(capacity, subject) * unit_bytes(unit)
    if disk.peek("@capacity"):
        disk.one("@capacity").reject()
    return 0


def _format(disk: Element) -> str:
    url = disk.text("@format").lower()
    by_url = next((name for word, name in FORMATS.items() if word in url), "")
    if url and not by_url:
        disk.one("@format").reject()
    # oVirt names VMDK's specification for its raw disks, so its own attribute wins.
    return disk.choice("@volume-format", ovirt.VOLUME_FORMATS, by_url)


def _file_names(file: Element) -> tuple[str, ...]:
    href = file.text("@href")
    *folders, name = re.split(r"[/\\]", href)
    if ":" in href or ".." in folders or folders[:1] == [""]:
        raise import_error(
            f"the OVF refers to {href[:200]!r}, which is outside the import",
            "put the file beside the OVF, and refer to it by its name alone",
        )
    # An href is a URL, but vCenter writes a file's name into it as it is.
    name = "/".join(
        part if re.search(r"[/\\\x00-\x1f\ufffd]", unquote(part)) else unquote(part)
        for part in (*(one for one in folders if one not in ("", ".")), name)
    )
    if not (chunk_bytes := file.count("@chunkSize", "chunkSize", "0")):
        return (name,)
    count = -(-file.count("@size", f"the size of {name[:200]}") // chunk_bytes)
    if not 0 < count <= MAX_FILES:
        raise import_error(f"{name[:200]} has {count} chunks; the limit is {MAX_FILES}")
    return tuple(f"{name[:256]}.{number:09}" for number in range(count))
