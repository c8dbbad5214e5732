"""Reads the ``.vmx`` file of VMware ESXi, Workstation and Fusion, whose settings OVFs repeat."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from novacron.units import MIB
from novacron.vm.foreign import meaningless, nic_places, scheduling
from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import (
    BootDevice,
    Clock,
    ForeignDisk,
    ForeignNic,
    ForeignVm,
    address_order,
    decode_as,
    file_name_of,
    import_error,
)
from novacron.vm.foreign.uuids import read_vmware_uuid

BUSES = ("scsi", "sata", "nvme", "ide")
SETTING = r'([^\s="]+)\s*=\s*+(?:"([^"]*)"\s*|([^"#]*))(?:#.*)?'
PORT_GROUPS = ("dvs/portgroupId", "opaqueNetwork/id", "pvnID")
"""A distributed port group, an NSX segment, and a LAN segment of Workstation."""
HARD_DISKS = ("", "disk", "scsi-harddisk", "ata-harddisk", "plaindisk", "rawdisk")


def is_vmx(text: str) -> bool:
    first = next((line for line in map(str.strip, text.splitlines()) if line[:1] not in "#"), "")
    return bool(re.match(r"[\w.-]+(:[0-9]+\.[\w.]+)?\s*=", first))


def parse_vmx(text: str) -> Element:
    vmx = Element("vmx")
    for number, line in enumerate(map(str.strip, re.split(r"\r\n?|\n", text)), 1):
        if line[:1] in "#":
            continue
        setting = re.fullmatch(SETTING, line)
        if setting is None:
            raise import_error(
                f'line {number} of the .vmx file is not a `key = "value"` setting',
                "correct the line",
            )
        key = "@encoding" if setting[1].lower() == ".encoding" else setting[1]
        value = setting[2] or setting[3] or ""
        vmx.put(key, _unescape(value.strip(), vmx.peek("@encoding")))
    return vmx


def _unescape(value: str, encoding: str) -> str:
    """Decode the bytes that are written as ``|XX``."""

    def decode(escapes: re.Match[str]) -> str:
        return decode_as(bytes.fromhex(escapes[0].replace("|", "")), encoding or "utf-8")

    return re.sub(r"(?:\|[0-9A-Fa-f]{2})+", decode, value)


def read_vmx(vmx: Element) -> ForeignVm:
    vmx.known_as(meaningless.VMX)
    if vmx.look("encryption/data") and not vmx.look("memsize"):
        raise import_error("the VM is encrypted", "remove the encryption in VMware's settings")
    vmx.one("annotation").lose("the annotation, which may name the initial login")
    disks = {disk.label: disk for disk in _read_disks(vmx)}
    nics = {
        nic.label: nic_places.of_vmware(nic, vmx.peek(f"{nic.label}/pciSlotNumber"))
        for nic in _read_nics(vmx)
    }
    for kind, title in (("floppy", "floppy drive"), ("serial", "port"), ("parallel", "port")):
        for device in _present(vmx, f"{kind}([0-9]+)"):
            device.lose(f"{title} {device.name}")
    if vmx.peek("sound/present") == "true":
        vmx.one("sound").lose("the sound card")
    windows = is_windows(vmx.peek("guestOS"))
    vm = ForeignVm(
        name=vmx.text("displayName"),
        cpus=vmx.count("numvcpus", "numvcpus", "1"),
        memory_bytes=vmx.count("memsize", "memsize") * MIB,
        q35=True,
        uefi=is_uefi(vmx),
        secure_boot=has_secure_boot(vmx),
        tpm=vmx.flag("vtpm/present"),
        windows=windows,
        disks=tuple(disks.values()),
        nics=tuple(nics.values()),
        boot_order=tuple(read_boot_order(vmx, disks, nics)),
        clock=read_clock(vmx),
        uuid=read_vmware_uuid(vmx.one("uuid/bios"), vmx.peek("virtualHW/version"), windows=windows),
        vmgenid=has_generation_id(vmx),
    )
    return scheduling.of_vmware(vm, vmx)


def _present(vmx: Element, pattern: str) -> Iterator[Element]:
    """Yield the devices whose names match *pattern*, in the order of the numbers in its groups."""
    names = [found for name in vmx.children if (found := re.fullmatch(pattern, name))]
    for name in sorted(names, key=lambda found: address_order(found.groups())):
        device = vmx.look(name[0])[0]
        if device.look("present") and device.flag("present"):
            yield device.known_as(title=name[0])


def _read_disks(vmx: Element) -> Iterator[ForeignDisk]:
    for bus in BUSES:
        for drive in _present(vmx, f"{bus}([0-9]+):([0-9]+)"):
            label, kind = drive.name.lower(), drive.text("deviceType").lower()
            controller = label.partition(":")[0]
            if "cdrom" in kind:
                drive.lose(f"CD-ROM drive {label}")
            elif vmx.peek(f"{controller}/present") == "false":
                drive.lose(f"disk {label}, whose controller is switched off")
            elif kind not in HARD_DISKS and not drive.peek("fileName").endswith(".vmdk"):
                drive.lose(f"{kind[:40]} device {label}")
            else:
                if kind not in HARD_DISKS:
                    drive.one("deviceType").reject()
                model = vmx.peek(f"{controller}/virtualDev") or bus
                file = file_name_of(drive.text("fileName"))
                yield ForeignDisk(label, (file,), model, format="vmdk")


def _read_nics(vmx: Element) -> Iterator[ForeignNic]:
    for nic in _present(vmx, "ethernet([0-9]+)"):
        static, generated = nic.text("address"), nic.text("generatedAddress")
        is_static = nic.peek("addressType") in ("static", "")
        yield ForeignNic(
            nic.name.lower(),
            nic.text("virtualDev").lower() or "vlance",
            (static or generated) if is_static else (generated or static),
            nic.text("networkName") or nic.text("vnet") or nic.text("connectionType"),
            port_group="/".join(filter(None, map(nic.text, PORT_GROUPS))),
        )


def is_windows(guest: str) -> bool:
    """Judge by the name of a guest OS. Raises VmInvalidError for one that is not for x86."""
    if re.search(r"(?i)^arm|_arm", guest):
        raise import_error("the guest is for ARM, not x86", "use an x86-64 build of the VM")
    return bool(re.search(r"(?i)\bwin|^longhorn", guest))


def is_uefi(settings: Element) -> bool:
    return settings.choice("firmware", {"bios": False, "efi": True}, False)


def has_secure_boot(settings: Element) -> bool:
    in_vsphere = settings.flag("bootOptions/efiSecureBootEnabled")
    return settings.flag("uefi/secureBoot/enabled") or in_vsphere


def has_generation_id(settings: Element) -> bool | None:
    return bool(settings.look("vm/genid") or settings.look("vm/genidX")) or None


def read_clock(settings: Element) -> Clock:
    if settings.peek("rtc/diffFromUTC") != "0":
        return "auto"
    settings.text("rtc/diffFromUTC")
    return "utc"


def read_boot_order(
    settings: Element, disks: Mapping[str, ForeignDisk], nics: Mapping[str, ForeignNic]
) -> Iterator[BootDevice]:
    """*disks* and *nics* are keyed by VMware's names, such as scsi0:1 and ethernet0."""

    def named(path: str, known: Mapping[str, list[BootDevice]]) -> Iterator[BootDevice]:
        for name in settings.words(path):
            if name not in known:
                settings.one(path).reject(name)
            yield from known.get(name, ())

    hard_disks = [*named("bios/hddOrder", {name: [disk] for name, disk in disks.items()})]
    kinds: dict[str, list[BootDevice]] = {name: [nic] for name, nic in nics.items()}
    kinds |= {"hdd": hard_disks or ["disk"], "cdrom": [], "floppy": []}
    yield from named("bios/bootOrder", kinds | {"ethernet": ["network"]})
    yield from hard_disks
