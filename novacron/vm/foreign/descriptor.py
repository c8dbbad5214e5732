"""Reads a descriptor in any dialect, and applies the rules that they share."""

from __future__ import annotations

import posixpath
import re
import unicodedata
from collections.abc import Iterator

from novacron.vm.devices.pci import DISK_SLOTS
from novacron.vm.foreign import variables_file
from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.libvirt import read_domain
from novacron.vm.foreign.model import BootDevice, ForeignDisk, ForeignVm, import_error
from novacron.vm.foreign.ovf import read_ovf
from novacron.vm.foreign.package import VOLUME_SUFFIXES
from novacron.vm.foreign.proxmox import parse_configuration, read_configuration
from novacron.vm.foreign.segments import lost_tagging
from novacron.vm.foreign.vmx import is_vmx, parse_vmx, read_vmx
from novacron.vm.foreign.xml_tree import parse_xml
from novacron.vm.storage.images.formats import MAX_DISK_BYTES

READERS = {
    "Envelope": read_ovf,
    "domain": read_domain,
    "proxmox": read_configuration,
    "vmx": read_vmx,
}
"""By the name of the root element."""
LOST_UEFI_VARIABLES = "UEFI variables, with any Secure Boot keys of its own: a Linux guest needs the fallback loader EFI/BOOT/BOOTX64.EFI"
LOST_TPM_STATE = "the TPM's content: have the guest's recovery keys ready"
UEFI = "uefi"
LOST_STATE = {UEFI: LOST_UEFI_VARIABLES, "tpm": LOST_TPM_STATE}
"""What a descriptor alone cannot carry over; a device's state is under its setting."""


def read_descriptor(text: str) -> ForeignVm:
    """Read an OVF, a .vmx file, a libvirt domain or a Proxmox configuration. Raises VmInvalidError."""
    return read_elements(parse_descriptor(text))


def parse_descriptor(text: str) -> Element:
    text = text.lstrip("\ufeff")
    if not text.strip():
        raise import_error("the descriptor is empty")
    if not text.lstrip().startswith("<"):
        return parse_vmx(text) if is_vmx(text) else parse_configuration(text)
    root = parse_xml(text.lstrip())
    if root.name not in ("Envelope", "domain"):
        raise import_error(
            f"the XML starts with <{root.name[:40]}>, not <Envelope> or <domain>",
            "give an OVF, or the output of `virsh dumpxml`",
        )
    return root


def read_elements(root: Element) -> ForeignVm:
    vm = READERS[root.name](root)
    for line in lost_tagging(vm.nics):
        root.note(line)
    if not 0 < len(vm.disks) <= len(DISK_SLOTS):
        raise import_error(
            f"the descriptor lists {len(vm.disks)} disks",
            f"import a VM with 1 to {len(DISK_SLOTS)} disks",
        )
    checked = dict(zip(vm.disks, _checked_disks(vm.disks), strict=True))
    order = [checked[one] if isinstance(one, ForeignDisk) else one for one in _boot_devices(vm)]
    first = next(one for one in order if isinstance(one, ForeignDisk))
    unaccented = re.sub("[\u0300-\u036f]", "", unicodedata.normalize("NFKD", vm.name[:255]))
    return vm._replace(
        name=re.sub(r"[^A-Za-z0-9.]+", "-", unaccented)[:63].strip("-."),
        secure_boot=vm.secure_boot and vm.uefi,
        variables_file=_variables_file(vm),
        disks=tuple(sorted(checked.values(), key=lambda disk: disk != first)),
        boot_order=tuple(order),
        nic_labels=tuple(nic.label for nic in vm.nics),
        clock="auto" if vm.clock == "utc" and not vm.windows else vm.clock,
        omitted=(*_lost_state(vm), *_lost_disk_order(vm, first), *root.losses()),
    )


def _boot_devices(vm: ForeignVm) -> list[BootDevice]:
    """Return the boot order as devices, among which is at least one disk."""
    filled = [disk for disk in vm.disks if disk.files] or vm.disks[:1]
    # A BIOS tries one disk. UEFI found the loader on any, through variables that are lost.
    kinds = {"disk": filled if vm.uefi else filled[:1], "network": vm.nics[:1]}
    order: list[BootDevice] = []
    for entry in vm.boot_order:
        order += kinds[entry] if isinstance(entry, str) else [entry]
    if not any(isinstance(one, ForeignDisk) for one in order):
        order += kinds["disk"]
    return [*dict.fromkeys(order)]


def _checked_disks(disks: tuple[ForeignDisk, ...]) -> Iterator[ForeignDisk]:
    for disk in disks:
        if sum(other.label == disk.label for other in disks) > 1:
            raise import_error(f"disk {disk.label[:80]!r} is attached twice")
        if disk.size_bytes > MAX_DISK_BYTES or not (disk.files or disk.size_bytes):
            raise import_error(f"disk {disk.label[:80]} cannot have {disk.size_bytes} bytes")
        files = disk.files
        if sum(other.files == files for other in disks) > 1:
            # Volumes in two storages often have the same name.
            files = tuple(f"{disk.label}-{name}" for name in files)
        for name in files:
            is_named = all(part.strip(".") for part in name.split("/"))
            if not (is_named and re.fullmatch(r"[^\x00-\x1f]{1,255}", name)):
                raise import_error(f"{name[:80]!r} is not a valid file name for a disk")
        yield disk._replace(files=files)


def _variables_file(vm: ForeignVm) -> str:
    name = vm.variables_file
    if not (vm.uefi and name.strip(".") and name.isprintable() and len(name) <= 255):
        return ""
    # Each storage numbers its volumes from 0, and a file is also found with a further suffix.
    own = {name + suffix for suffix in VOLUME_SUFFIXES}
    files = (posixpath.basename(file) for disk in vm.disks for file in disk.files)
    is_taken = any(file + suffix in own for file in files for suffix in VOLUME_SUFFIXES)
    return f"{variables_file.LABEL}-{name}" if is_taken else name


def _lost_state(vm: ForeignVm) -> Iterator[str]:
    if vm.uefi:
        yield LOST_UEFI_VARIABLES
    if vm.tpm:
        yield LOST_TPM_STATE


def _lost_disk_order(vm: ForeignVm, boot: ForeignDisk) -> Iterator[str]:
    bus = boot.bus(windows=vm.windows)
    first = next(disk for disk in vm.disks if disk.bus(windows=vm.windows) == bus)
    if first.label != boot.label:
        yield f"the order of the disks: {boot.label} boots, so it now comes before {first.label}"
