"""The serial number that the guest of another QEMU sees on a disk, and the link that udev makes of it."""

from __future__ import annotations

import re
from urllib.parse import unquote

from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import ForeignDisk

SHOWN_CHARACTERS = 20
"""What virtio and ATA show of a serial number."""
IDE_PORTS, AHCI_PORTS = 2, 6


def link_of(bus: str, serial: str) -> str:
    """Return the name in ``/dev/disk/by-id`` of QEMU's disk on *bus*: virtio, ide, sata or scsi."""
    prefix = {"virtio": "virtio-", "scsi": "scsi-0QEMU_QEMU_HARDDISK_"}.get(
        bus, "ata-QEMU_HARDDISK_"
    )
    shown = serial if bus == "scsi" else serial[:SHOWN_CHARACTERS]
    return prefix + re.sub(r"\s+|[^\w#+.:=@-]", "_", shown.strip()) if serial else ""


def _ata_serial(port: int, unit: int = 0) -> str:
    """QEMU counts two drives for each port, from the chipset's own controller on."""
    return f"QM{2 * port + unit + 1:05}"


def _count(text: str) -> int:
    return int(text) if re.fullmatch(r"[0-9]{1,3}", text) else 0


def of_proxmox(disk: ForeignDisk, drive: Element, config: Element) -> ForeignDisk:
    bus = disk.label.lower().rstrip("0123456789")
    number = _count(disk.label[len(bus) :])
    q35 = "q35" in (config.peek("machine/type") or config.peek("machine"))
    defaults = {
        "scsi": f"drive-scsi{number}",
        "sata": _ata_serial((AHCI_PORTS if q35 else IDE_PORTS) + number),
        "ide": _ata_serial(number // 2 + number % 2 * 2) if q35 else _ata_serial(0, number),
    }
    own = unquote(drive.text("serial"))
    serial = own or defaults.get(bus, "")
    # From machine version 10 on, the link of a SCSI disk ignores its own serial number.
    link = link_of(bus, "?")[:-1] + "*" if own and bus == "scsi" else link_of(bus, serial)
    return disk._replace(serial=serial, link=link)


def of_libvirt(disk: ForeignDisk, element: Element, bus: str, domain: Element) -> ForeignDisk:
    q35 = "q35" in domain.peek("os/type/@machine")
    controller, port, target, unit = (
        _count(element.peek(f"address/@{part}")) for part in ("controller", "bus", "target", "unit")
    )
    alias = next((one.value for one in element.look("alias/@name")), "")
    if not alias.startswith("ua-"):  # Only a user's alias is in the XML of a stopped domain too.
        is_narrow = disk.controller == "lsilogic"
        alias = (
            f"scsi{controller}-{port}-{unit}"
            if is_narrow
            else f"scsi{controller}-{port}-{target}-{unit}"
        )
    defaults = {
        "scsi": f"drive-{alias}",
        "sata": _ata_serial((0 if q35 else IDE_PORTS) + AHCI_PORTS * controller + unit),
        "ide": _ata_serial(port, unit),
    }
    is_placed = element.peek("address/@type") == "drive"
    serial = element.text("serial") or (defaults.get(bus, "") if is_placed else "")
    is_known = bus == "virtio" or (bool(serial) and bus in defaults)
    return disk._replace(serial=serial, link=link_of(bus, serial) if is_known else None)
