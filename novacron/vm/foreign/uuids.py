"""Turns the UUID in a descriptor into the one that its guest has reported so far.

SMBIOS holds 16 bytes. Since version 2.6, which QEMU follows, the first three fields are little-endian.
Linux reads older tables as big-endian; Windows reads all as little-endian.
"""

from __future__ import annotations

import re
from uuid import UUID

from novacron.vm.foreign.elements import Element
from novacron.vm.settings import ABSENT_UUIDS

FIRST_VMWARE_HARDWARE_WITH_SMBIOS_2_7 = 13


def read_uuid(element: Element, *, swapped: bool = False) -> str:
    """Read 32 hex digits in any grouping. Return "" if there are none; other text is listed."""
    text = element.text()
    digits = re.sub(r"[\s{}-]", "", text[:100])
    if not re.fullmatch(r"[0-9A-Fa-f]{32}", digits):
        if text:
            element.reject()
        return ""
    raw = bytes.fromhex(digits)
    uuid = str(UUID(bytes_le=raw) if swapped else UUID(bytes=raw))
    return "" if uuid in ABSENT_UUIDS else uuid


def read_vmware_uuid(element: Element, hardware: str, *, windows: bool) -> str:
    """VMware states the table's bytes. *hardware* is the version, such as 19 or vmx-19."""
    version = re.search(r"[0-9]{1,3}", hardware)
    is_old = version is not None and int(version[0]) < FIRST_VMWARE_HARDWARE_WITH_SMBIOS_2_7
    return read_uuid(element, swapped=windows or not is_old)


def read_virtualbox_uuid(machine: Element, *, windows: bool) -> str:
    """VirtualBox has SMBIOS 2.5, and writes the table big-endian unless told otherwise."""
    is_little_endian = any(
        machine.peek(f"Hardware/{section}/SmbiosUuidLittleEndian/@enabled") == "true"
        for section in ("BIOS", "Firmware")
    )
    element = machine.one("Hardware/@uuid") or machine.one("@uuid")
    return read_uuid(element, swapped=is_little_endian != windows)
