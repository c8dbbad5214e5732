"""Reads what oVirt, Red Hat Virtualization and Oracle's OLVM add to an OVF."""

from __future__ import annotations

import re

from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import BootDevice, ForeignDisk, ForeignVm, lost_time_zone
from novacron.vm.foreign.uuids import read_uuid
from novacron.vm.settings import UUID_PATTERN

ADAPTERS = {"0": "virtio", "1": "rtl8139", "2": "e1000", "3": "virtio", "5": "passthrough"}
INTERFACES = {"virtio": "virtio", "virtio_scsi": "virtio-scsi", "sata": "sata", "ide": "ide"}
VOLUME_FORMATS = {"cow": "qcow2", "raw": "raw"}
BIOS_TYPES = {
    "0": (False, False, False),
    "1": (True, False, False),
    "2": (True, True, False),
    "3": (True, True, True),
}
"""Whether a VM has q35, UEFI and Secure Boot. An OVF keeps the numbers of oVirt 4.3."""
BOOT_SEQUENCES = {
    str(number): letters
    for number, letters in enumerate(
        [
            "C",
            "DC",
            "N",
            "CDN",
            "CND",
            "DCN",
            "DNC",
            "NCD",
            "NDC",
            "CD",
            "D",
            "CN",
            "DN",
            "NC",
            "ND",
        ]
    )
}
"""C is the bootable disk, D the CD-ROM and N the network."""
UTC_ZONES = ("etc/gmt", "etc/utc", "utc", "gmt", "gmt standard time", "greenwich standard time")


def with_settings(vm: ForeignVm, system: Element, bootable: list[ForeignDisk]) -> ForeignVm:
    q35, uefi, secure_boot = system.choice(
        "BiosType", BIOS_TYPES, (vm.q35, vm.uefi, vm.secure_boot)
    )
    kinds: dict[str, list[BootDevice]] = {"C": [*bootable] or ["disk"], "N": [*vm.nics], "D": []}
    letters = system.choice("DefaultBootSequence", BOOT_SEQUENCES, "")
    order = [device for letter in letters for device in kinds[letter]]
    clock = vm.clock
    if zone := system.text("TimeZone"):
        clock = "utc" if zone.lower() in UTC_ZONES else "local"
        if clock == "local":
            system.note(lost_time_zone(zone))
    # oVirt shows a guest the id of its VM. Other products give that attribute another meaning.
    is_ovirt = any(map(system.look, ("BiosType", "ClusterCompatibilityVersion", "TemplateId")))
    if is_ovirt and re.fullmatch(UUID_PATTERN, system.peek("@id")):
        vm = vm._replace(uuid=read_uuid(system.one("@id")))
    return vm._replace(
        q35=q35,
        uefi=uefi,
        secure_boot=secure_boot,
        boot_order=(*vm.boot_order, *order, *bootable),
        clock=clock,
    )


def address_parts(item: Element) -> list[str]:
    """Return the numbers of an address such as ``{type=pci, bus=0x01, slot=0x00}``."""
    parts = dict(re.findall(r"(\w{1,20})=(\w+)", item.peek("Address")[:200]))
    return [parts.get(name, "") for name in ("controller", "bus", "slot", "function", "unit")]
