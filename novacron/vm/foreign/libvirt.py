"""Reads a libvirt domain, as ``virsh dumpxml`` prints it."""

from __future__ import annotations

import re
from collections.abc import Iterator

from novacron.vm.foreign import disk_serials, meaningless, nic_places, scheduling, segments
from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import (
    AIO_MODES,
    CACHE_MODES,
    DISK_FORMATS,
    LOST_SPICE,
    BootDevice,
    Clock,
    ForeignDisk,
    ForeignNic,
    ForeignVm,
    Tagging,
    address_order,
    file_name_of,
    import_error,
    lost_cpu_model,
    lost_time_zone,
)
from novacron.vm.foreign.uuids import read_uuid
from novacron.vm.settings import NIC_RINGS

BUSES = ("virtio", "ide", "sata", "scsi")
"""Virtio disks come first, so that they keep their names in the guest."""
ADDRESS_PARTS = ("domain", "controller", "bus", "slot", "function", "target", "unit")
CLOCKS: dict[str, Clock] = {"utc": "utc", "localtime": "local"}


def read_domain(domain: Element) -> ForeignVm:
    domain.known_as(meaningless.LIBVIRT)
    architecture = domain.text("os/type/@arch").lower() or "x86_64"
    kind = domain.text("os/type").lower() or "hvm"
    if architecture not in ("x86_64", "i686") or kind != "hvm":
        raise import_error(
            f"the domain is of type {kind[:20]} on {architecture[:20]}",
            "import a fully virtualised (hvm) x86 VM",
        )
    if model := domain.peek("cpu/model") or domain.peek("cpu/@mode"):
        for part in ("@mode", "@match", "@check", "@migratable", "model", "vendor", "feature"):
            for one in domain.all(f"cpu/{part}"):
                one.lose(lost_cpu_model(model))
    windows = "microsoft.com/win" in domain.peek("metadata/libosinfo/os/@id")
    disks, nics = _read_disks(domain), _read_nics(domain)
    uefi = _is_uefi(domain.one("os"))
    vm = ForeignVm(
        name=domain.text("name"),
        cpus=domain.count(
            "vcpu/@current" if domain.look("vcpu/@current") else "vcpu", "<vcpu>", "1"
        ),
        memory_bytes=domain.count("memory", "<memory>") * _unit_bytes(domain.text("memory/@unit")),
        q35=_is_q35(domain.one("os/type/@machine")),
        uefi=uefi,
        secure_boot=uefi and _has_secure_boot(domain.one("os")),
        variables_file=_variables_file(domain),
        tpm=bool(domain.one("devices/tpm")),
        windows=windows or bool(domain.look("features/hyperv")),
        disks=tuple(disks.values()),
        nics=tuple(nics.values()),
        boot_order=tuple(_read_boot_order(domain, disks, nics, uefi=uefi)),
        clock=_read_clock(domain.one("clock")),
        uuid=read_uuid(domain.one("uuid")),
        vmgenid=bool(domain.look("genid")) or None,
    )
    _note_lesser_losses(domain, vm.memory_bytes)
    return scheduling.of_libvirt(vm, domain)


def _note_lesser_losses(domain: Element, memory_bytes: int) -> None:
    for screen in domain.look("devices/graphics"):
        if screen.peek("@type") == "spice":
            screen.lose(LOST_SPICE)
    for port in domain.look("devices/serial")[1:]:
        port.lose("the serial ports after the first")
    if domain.look("currentMemory"):
        unit_bytes = _unit_bytes(domain.peek("currentMemory/@unit"))
        if 0 < domain.count("currentMemory", "<currentMemory>", "0") * unit_bytes < memory_bytes:
            domain.note("the balloon's size: the guest gets all of the VM's memory")


def _unit_bytes(unit: str) -> int:
    found = re.fullmatch(r"b|bytes?|([kmgt])(ib|b)?", unit.lower() or "kib")
    if found is None:
        raise import_error(f"unknown memory unit {unit[:40]!r}", "use KiB, MiB or GiB")
    return int((1000 if found[2] == "b" else 1024) ** " kmgt".index(found[1] or " "))


def _is_q35(machine: Element) -> bool:
    name = machine.text().lower()
    if not re.fullmatch(r"(pc|q35|pc-[0-9.]+|pc-(i440fx|q35)-.*|rhel[0-9.]+)?", name):
        machine.reject()
    return "q35" in name


def _is_uefi(os: Element) -> bool:
    chosen = os.choice("@firmware", {"bios": False, "efi": True}, False)
    in_flash = os.choice("loader/@type", {"rom": False, "pflash": True}, False)
    by_name = bool(re.search("ovmf|edk2", os.peek("loader")))
    if os.peek("loader") and not (chosen or in_flash or by_name):
        os.note(f"the firmware {file_name_of(os.peek('loader'))[:60]}: the VM has a BIOS")
    return chosen or in_flash or by_name


def _variables_file(domain: Element) -> str:
    # Not peek(), which gives lower case.
    paths = ("os/nvram/source/@file", "os/nvram/source/@dev", "os/nvram")
    found = (one.value.strip() for path in paths for one in domain.look(path))
    return file_name_of(next(filter(None, found), ""))


def _has_secure_boot(os: Element) -> bool:
    features = {
        one.text("@name").lower(): one.flag("@enabled")
        for one in os.look("firmware/feature")
        if one.peek("@name") in ("enrolled-keys", "secure-boot")
    }
    is_capable = os.flag("loader/@secure")
    if features:
        return all(features.values())
    # A secure loader enforces nothing without enrolled keys, which libvirt's default template has.
    if template := os.peek("nvram/@template"):
        return bool(re.search(r"[.-]ms[.-]|secboot", file_name_of(template)))
    return is_capable or bool(re.search(r"[.-]ms[.-]", file_name_of(os.peek("loader"))))


def _read_clock(clock: Element) -> Clock:
    offset = clock.text("@offset").lower()
    if offset != "timezone":
        return clock.choice("@basis" if offset == "variable" else "@offset", CLOCKS, "utc")
    zone = clock.text("@timezone")
    if zone.lower().removeprefix("etc/") in ("utc", "gmt"):
        return "utc"
    clock.note(lost_time_zone(zone))
    return "local"


def _address(device: Element) -> tuple[object, ...]:
    return address_order(device.peek(f"address/@{part}") for part in ADDRESS_PARTS)


def _bus(disk: Element) -> str:
    by_name = {"v": "virtio", "s": "scsi"}.get(disk.peek("target/@dev")[:1], "ide")
    return disk.text("target/@bus").lower() or by_name


def _read_disks(domain: Element) -> dict[Element, ForeignDisk]:
    def position(disk: Element) -> tuple[object, ...]:
        bus = _bus(disk)
        return (*BUSES, bus).index(bus), _address(disk), address_order([disk.peek("target/@dev")])

    scsi_controllers = {
        one.peek("@index") or "0": one
        for one in domain.look("devices/controller")
        if one.peek("@type") == "scsi"
    }
    disks = {}
    for disk in sorted(domain.all("devices/disk"), key=position):
        label, bus = disk.text("target/@dev"), _bus(disk)
        disk.known_as(meaningless.LIBVIRT_DISK, f"disk {label}")
        if (kind := disk.text("@device").lower()) not in ("", "disk", "lun"):
            disk.lose(f"{'CD-ROM' if kind == 'cdrom' else kind[:20]} drive {label[:40]}")
            continue
        if disk.look("encryption") or disk.look("source/encryption"):
            raise import_error(
                f"disk {label[:40]} is encrypted",
                "decrypt it with `qemu-img convert`, and remove <encryption>",
            )
        if kind == "lun":
            disk.note(f"the passthrough of SCSI commands to disk {label[:40]}")
        has_io_thread = _has_io_thread(disk)
        if bus == "scsi":
            controller = scsi_controllers.get(disk.peek("address/@controller") or "0", Element(""))
            model, has_io_thread = (
                controller.peek("@model") or "lsilogic",
                _has_io_thread(controller),
            )
            bus = "virtio-scsi" if model.startswith("virtio") else model
        sources = (disk.text(f"source/@{key}") for key in ("file", "dev", "volume", "name"))
        name = file_name_of(next(filter(None, sources), label))
        declared = disk.choice("driver/@type", DISK_FORMATS, "")
        disks[disk] = ForeignDisk(
            label,
            (name,),
            bus,
            format=declared,
            cache=disk.choice("driver/@cache", CACHE_MODES, ""),
            aio=disk.choice("driver/@io", AIO_MODES, ""),
            has_io_thread=has_io_thread,
        )
        disks[disk] = disk_serials.of_libvirt(disks[disk], disk, _bus(disk), domain)
    return disks


def _has_io_thread(device: Element) -> bool:
    return bool(device.look("driver/@iothread") or device.look("driver/iothreads"))


def _read_nics(domain: Element) -> dict[Element, ForeignNic]:
    nics = {}
    for number, nic in enumerate(sorted(domain.all("devices/interface"), key=_address), 1):
        nic.known_as(meaningless.LIBVIRT_NIC, label := f"NIC {number}")
        adapter = nic.text("model/@type").lower() or "rtl8139"
        ring = nic.choice("driver/@rx_queue_size", {str(one): one for one in NIC_RINGS}, 0)
        nics[nic] = _with_segment(
            ForeignNic(label, adapter, nic.text("mac/@address"), "", receive_ring=ring), nic
        )
    return nic_places.of_libvirt(nics, domain)


def _with_segment(nic: ForeignNic, interface: Element) -> ForeignNic:
    # A running domain also names the bridge or device that its network has chosen.
    kind = next(
        (key for key in ("network", "bridge", "dev") if interface.peek(f"source/@{key}")), ""
    )
    groups = map(interface.text, ("source/@portgroup", "virtualport/parameters/@profileid"))
    tagging = read_tagging(interface.one("vlan"))
    return nic._replace(
        network=kind and interface.text(f"source/@{kind}"),
        network_kind=kind,
        port_group="/".join(filter(None, groups)),
        vlan=tagging.vlan,
        trunk=tagging.trunk,
    )


def read_tagging(vlan: Element) -> Tagging:
    """Read the ``<vlan>`` of an interface, a port group or a network."""
    tags = {tag: segments.read_vlan(tag.one("@id")) for tag in vlan.all("tag")}
    modes = {"tagged": True, "untagged": True}
    native = [id for tag, id in tags.items() if tag.choice("@nativeMode", modes, False)]
    if not (vlan.flag("@trunk") or len(tags) > 1):
        return Tagging(next(iter(tags.values()), 0))
    return Tagging(next(iter(native), 0), segments.trunk_of(map(str, tags.values())))


def _read_boot_order(
    domain: Element,
    disks: dict[Element, ForeignDisk],
    nics: dict[Element, ForeignNic],
    *,
    uefi: bool,
) -> Iterator[BootDevice]:
    devices: dict[Element, BootDevice] = {**disks, **nics}
    ranked = [one for one in devices if one.look("boot")]
    ranked.sort(key=lambda one: one.count("boot/@order", "the order of <boot>"))
    yield from (devices[one] for one in ranked)
    # To libvirt, hd is the disk with the lowest name on the bus that the XML mentions first.
    listed = [one for one in domain.look("devices/disk") if one in disks]
    bus = _bus(listed[0]) if listed else ""
    on_bus = sorted(
        (disks[one] for one in listed if _bus(one) == bus),
        key=lambda one: address_order([one.label]),
    )
    kinds: dict[str, list[BootDevice]] = {"hd": [*on_bus[:1]], "network": ["network"]}
    if uefi:
        kinds["hd"].append("disk")
    for boot in domain.look("os/boot"):
        if not boot.is_meaningless():
            yield from boot.choice("@dev", kinds, [])
    if not any(one in disks for one in ranked):
        yield from kinds["hd"]
