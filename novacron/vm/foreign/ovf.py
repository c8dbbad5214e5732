"""Reads OVF 1 and 2 descriptors, with the extensions of VMware and VirtualBox."""

from __future__ import annotations

import re
from urllib.parse import unquote
from xml.etree.ElementTree import Element

from novacron.vm.foreign.model import ForeignDisk, ForeignNic, ForeignVm, import_error, parse_count
from novacron.vm.foreign.package import MAX_FILES
from novacron.vm.foreign.xml_tree import attribute

# CIM resource types.
CPU, MEMORY, NIC, DISKS = "3", "4", "10", ("17", "31")
CONTROLLERS = {"5": "ide", "6": "scsi", "20": "sata"}
DISPLAY = "24"
TPM_SUBTYPE = "vmware.vtpm"
MAX_ITEMS = 256
FORMATS = {"vmdk": "vmdk", "cow": "qcow2", "vhdx": "vhdx", "vhd": "vpc", "vdi": "vdi", "raw": "raw"}
"""By a word in the URL of the format's specification."""


def read_ovf(envelope: Element) -> ForeignVm:
    systems = envelope.findall(".//VirtualSystem")
    if len(systems) != 1:
        raise import_error(f"the OVF describes {len(systems)} VMs", "export one VM at a time")
    [system] = systems
    hardware = system.find("VirtualHardwareSection")
    if hardware is None:
        raise import_error("the OVF has no VirtualHardwareSection")
    omitted: list[str] = []
    items = _default_items(envelope, hardware, omitted)

    def of_type(*types: str) -> list[Element]:
        return [item for item in items if item.findtext("ResourceType") in types]

    if not (memory := of_type(MEMORY)):
        raise import_error("the OVF states no memory size")
    tpms = [item for item in items if _subtype(item) == TPM_SUBTYPE]
    carried = [*tpms, *of_type(CPU, MEMORY, NIC, DISPLAY, *DISKS, *CONTROLLERS)]
    omitted += [f"device {_title(item)}" for item in items if item not in carried]
    if keys := [one.get("key", "") for one in system.iterfind("ProductSection/Property")]:
        omitted.append(f"OVF properties, which the guest will not receive: {', '.join(keys)}")
    if envelope.find(".//EulaSection") is not None:
        omitted.append("the licence agreement; read it in the OVF")
    if system.findtext("AnnotationSection/Annotation"):
        omitted.append("the annotation, which may name the initial login; read it in the OVF")
    config = {
        one.get("key", "").lower(): one.get("value", "").lower()
        for one in hardware
        if one.tag in ("Config", "ExtraConfig")
    }
    firmware = config.get("firmware") or attribute(system, "Machine//Firmware", "type").lower()
    guest = (
        attribute(system, "OperatingSystemSection", "osType")
        or attribute(system, "Machine", "OSType")
        or system.findtext("OperatingSystemSection/Description", "")
    )
    if re.search(r"(?i)^arm|_arm", guest):
        raise import_error("the guest is for ARM, not x86", "use an x86-64 build of the VM")
    cpus = next((one.findtext("VirtualQuantity") for one in of_type(CPU)), "1")
    secure_boot_keys = ("bootoptions.efisecurebootenabled", "uefi.secureboot.enabled")
    return ForeignVm(
        name=system.findtext("Name", "") or system.get("id", ""),
        cpus=parse_count(cpus, "the number of vCPUs"),
        memory_bytes=parse_count(memory[0].findtext("VirtualQuantity"), "the memory size")
        * _unit_bytes(memory[0].findtext("AllocationUnits") or "MB"),
        q35=True,
        uefi=firmware.startswith("efi"),
        secure_boot="true" in map(config.get, secure_boot_keys),
        tpm=bool(tpms) or attribute(system, "Machine//TrustedPlatformModule", "type")[:1] == "v",
        windows=bool(re.search(r"(?i)\bwin", guest)),
        disks=_read_disks(envelope, of_type(*DISKS), of_type(*CONTROLLERS)),
        nics=_read_nics(system, of_type(NIC)),
        omitted=tuple(omitted),
    )


def _default_items(envelope: Element, hardware: Element, omitted: list[str]) -> list[Element]:
    """Return the devices of the default deployment option, such as "small"."""
    options = envelope.findall("DeploymentOptionSection/Configuration")
    options.sort(key=lambda one: one.get("default") not in ("true", "1"))
    chosen = options[0].get("id", "") if options else ""
    if len(options) > 1:
        omitted.append(f"deployment options other than {chosen}")
    items: dict[object, Element] = {}
    for item in hardware:
        applies = chosen in (item.get("configuration", "").split() or [chosen])
        if item.tag.endswith("Item") and applies and item.get("bound", "normal") == "normal":
            id = item.findtext("InstanceID")
            if item.get("configuration") and id and id in items:
                items[id][:0] = list(item)  # Overrides the values that all options share.
            else:
                items[item if id in items else id] = item
    if len(items) > MAX_ITEMS:
        raise import_error(f"the OVF lists more than {MAX_ITEMS} devices")
    return [*items.values()]


def _subtype(item: Element) -> str:
    return item.findtext("ResourceSubType", "").lower()


def _title(item: Element) -> str:
    names = map(item.findtext, ("ElementName", "Caption", "Description", "ResourceType"))
    return next(filter(None, names), "without a name")


def _unit_bytes(unit: str) -> int:
    text = "".join(unit.lower().split())
    if found := re.fullmatch(r"bytes?(?:\*(2|10)\^([0-9]{1,2}))?", text):
        return int(int(found[1] or 1) ** int(found[2] or 1))
    if re.fullmatch(r"[kmgt]i?b|(kilo|mega|giga|tera)bytes?", text):
        return 1024 << 10 * "kmgt".index(text[0])
    raise import_error(f"unknown unit {unit[:40]!r}", "write it as in `byte * 2^20`")


def _read_disks(
    envelope: Element, items: list[Element], controllers: list[Element]
) -> tuple[ForeignDisk, ...]:
    files = {one.get("id"): one for one in envelope.iterfind("References/File")}
    declared = {one.get("diskId"): one for one in envelope.iterfind("DiskSection/Disk")}
    parents = {one.findtext("InstanceID"): one for one in controllers}
    boot = attribute(envelope, ".//BootOrderSection[@type='disk']", "instanceId")
    used_parents = [item.findtext("Parent") for item in items]

    def position(item: Element) -> tuple[bool, int, str]:
        return (
            item.findtext("InstanceID") != boot,
            used_parents.index(item.findtext("Parent")),
            item.findtext("AddressOnParent", "").zfill(4),
        )

    disks = []
    for item in sorted(items, key=position):
        kind, _, id = item.findtext("HostResource", "").rpartition("/")
        disk = Element("Disk", fileRef=id) if kind.endswith("file") else declared.get(id)
        if disk is None or (disk.get("fileRef") and disk.get("fileRef") not in files):
            raise import_error(f"{_title(item)[:80]} refers to a disk that the OVF does not list")
        if disk.get("parentRef"):
            raise import_error(f"disk {id[:80]} holds only the changes to another disk")
        file = files[disk.get("fileRef")] if disk.get("fileRef") else None
        capacity, size_bytes = disk.get("capacity", ""), 0
        if file is None or capacity.isdigit():
            unit_bytes = _unit_bytes(disk.get("capacityAllocationUnits") or "byte")
            size_bytes = parse_count(capacity, f"the capacity of disk {id[:80]}") * unit_bytes
        controller = _controller_name(parents.get(item.findtext("Parent")))
        names = () if file is None else _file_names(file)
        gzip = file is not None and file.get("compression") == "gzip"
        disks.append(ForeignDisk(id, names, controller, size_bytes, gzip, _format(disk)))
    return tuple(disks)


def _format(disk: Element) -> str:
    # oVirt names VMDK's specification for its raw disks, so its own attribute comes first.
    declared = (disk.get("volume-format") or disk.get("format", "")).lower()
    return next((name for word, name in FORMATS.items() if word in declared), "")


def _controller_name(item: Element | None) -> str:
    if item is None or "ahci" in _subtype(item):
        return "sata"
    return _subtype(item) or CONTROLLERS[item.findtext("ResourceType", "")]


def _file_names(file: Element) -> tuple[str, ...]:
    href = file.get("href", "")
    *folders, name = re.split(r"[/\\]", href)
    if ":" in href or ".." in folders or folders[:1] == [""]:
        raise import_error(
            f"the OVF refers to {href[:200]!r}, which is outside the import",
            "put the file beside the OVF, and refer to it by its name alone",
        )
    # An href is a URL, but vCenter writes a file's name into it as it is.
    if not re.search(r"[/\\\x00-\x1f\ufffd]", unquote(name)):
        name = unquote(name)
    if not (chunk_bytes := parse_count(file.get("chunkSize", "0"), "chunkSize")):
        return (name,)
    count = -(-parse_count(file.get("size"), f"the size of {name[:200]}") // chunk_bytes)
    if not 0 < count <= MAX_FILES:
        raise import_error(f"{name[:200]} has {count} chunks; the limit is {MAX_FILES}")
    return tuple(f"{name[:256]}.{number:09}" for number in range(count))


def _read_nics(system: Element, items: list[Element]) -> tuple[ForeignNic, ...]:
    # VirtualBox states MACs, and that a NIC is virtio, only in its own section.
    adapters = system.iterfind("Machine/Hardware/Network/Adapter[@enabled='true']")
    nics = []
    for item in items:
        adapter = next(adapters, Element("Adapter"))
        nics.append(
            ForeignNic(
                "virtio" if adapter.get("type") == "virtio" else _subtype(item) or "e1000e",
                item.findtext("Address", "") or adapter.get("MACAddress", ""),
                item.findtext("Connection", ""),
            )
        )
    return tuple(nics)
