"""Reads a libvirt domain, as ``virsh dumpxml`` prints it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from xml.etree.ElementTree import Element

from novacron.vm.foreign.model import (
    DISK_FORMATS,
    ForeignDisk,
    ForeignNic,
    ForeignVm,
    file_name_of,
    import_error,
    parse_count,
)
from novacron.vm.foreign.xml_tree import attribute

UNREPORTED = {
    *("name", "metadata", "memory", "currentMemory", "vcpu", "os", "features", "clock", "pm"),
    *("devices", "resource", "seclabel", "on_poweroff", "on_reboot", "on_crash"),
    *("disk", "interface", "tpm", "emulator", "controller", "serial", "console", "input"),
    *("graphics", "video", "memballoon", "rng", "audio"),
}
"""Elements that are carried over, or for which every VM has an equivalent."""
REPORTED_DETAILS = (
    *("os/kernel", "devices/disk/iotune", "devices/disk/serial"),
    *("devices/disk/shareable", "devices/disk[@device='disk']/readonly"),
    *(f"devices/interface/{one}" for one in ("vlan", "bandwidth", "filterref", "link", "mtu")),
)


def read_domain(domain: Element) -> ForeignVm:
    architecture = attribute(domain, "os/type", "arch") or "x86_64"
    kind = domain.findtext("os/type", "hvm")
    if architecture not in ("x86_64", "i686") or kind != "hvm":
        raise import_error(
            f"the domain is of type {kind[:20]} on {architecture[:20]}",
            "import a fully virtualised (hvm) x86 VM",
        )
    cpus = attribute(domain, "vcpu", "current") or domain.findtext("vcpu", "1")
    # A secure loader enforces nothing without enrolled keys.
    keys = attribute(domain, "os/firmware/feature[@name='enrolled-keys']", "enabled")
    template = attribute(domain, "os/nvram", "template") or domain.findtext("os/loader", "")
    windows = "microsoft.com/win" in attribute(domain, "metadata/libosinfo/os", "id")
    windows |= domain.find("features/hyperv") is not None
    return ForeignVm(
        name=domain.findtext("name", ""),
        cpus=parse_count(cpus, "<vcpu>"),
        memory_bytes=parse_count(domain.findtext("memory"), "<memory>")
        * _unit_bytes(attribute(domain, "memory", "unit") or "KiB"),
        q35="q35" in attribute(domain, "os/type", "machine"),
        uefi=attribute(domain, "os", "firmware") == "efi"
        or attribute(domain, "os/loader", "type") == "pflash"
        or "ovmf" in domain.findtext("os/loader", "").lower(),
        secure_boot=keys == "yes"
        if keys
        else bool(re.search(r"\.ms\.|VARS\w{0,9}\.secboot", template)),
        tpm=domain.find("devices/tpm") is not None,
        windows=windows,
        disks=tuple(_read_disks(domain)),
        nics=tuple(
            ForeignNic(
                attribute(one, "model", "type").lower() or "rtl8139",
                attribute(one, "mac", "address"),
                attribute(one, "source", "network") or attribute(one, "source", "bridge"),
            )
            for one in domain.iterfind("devices/interface")
        ),
        omitted=tuple(_omissions(domain)),
        clock="local"
        if attribute(domain, "clock", "offset") == "localtime"
        else "utc"
        if windows
        else "auto",
    )


def _unit_bytes(unit: str) -> int:
    found = re.fullmatch(r"b|bytes?|([kmgt])(ib|b)?", unit.lower())
    if found is None:
        raise import_error(f"unknown memory unit {unit[:40]!r}", "use KiB, MiB or GiB")
    return int((1000 if found[2] == "b" else 1024) ** " kmgt".index(found[1] or " "))


def _is_hard_disk(disk: Element) -> bool:
    return disk.get("device", "disk") in ("disk", "lun")


def _read_disks(domain: Element) -> Iterator[ForeignDisk]:
    scsi_models = {
        one.get("index", "0"): one.get("model", "")
        for one in domain.iterfind("devices/controller[@type='scsi']")
    }
    disks = [*filter(_is_hard_disk, domain.iterfind("devices/disk"))]
    disks.sort(key=lambda one: parse_count(attribute(one, "boot", "order") or "9999", "<boot>"))
    for disk in disks:
        label = attribute(disk, "target", "dev")
        if disk.find(".//encryption") is not None:
            raise import_error(
                f"disk {label[:40]} is encrypted",
                "decrypt it with `qemu-img convert`, and remove <encryption>",
            )
        bus = attribute(disk, "target", "bus") or {"v": "virtio", "s": "scsi"}.get(label[:1], "ide")
        if bus == "scsi":
            model = scsi_models.get(attribute(disk, "address", "controller") or "0") or "lsilogic"
            bus = "virtio-scsi" if model.startswith("virtio") else model
        sources = (attribute(disk, "source", key) for key in ("file", "dev", "volume", "name"))
        name = file_name_of(next(filter(None, sources), label))
        declared = attribute(disk, "driver", "type").lower()
        yield ForeignDisk(label, (name,), bus, format=declared if declared in DISK_FORMATS else "")


def _omissions(domain: Element) -> Iterator[str]:
    for one in (*domain, *domain.iterfind("devices/*")):
        if one.tag == "disk" and not _is_hard_disk(one):
            yield f"{one.get('device')} drive {attribute(one, 'target', 'dev')}"
        elif one.tag not in UNREPORTED and "guest_agent" not in attribute(one, "target", "name"):
            yield f"<{one.tag}>"
    yield from (path for path in REPORTED_DETAILS if domain.find(path) is not None)
