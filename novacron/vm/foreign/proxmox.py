"""Reads a Proxmox VE VM's configuration: ``/etc/pve/qemu-server/ID.conf``, or ``qm config ID``."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from novacron.parsing.text import parse_size, unquote
from novacron.units import MIB
from novacron.vm.foreign import disk_serials, meaningless, nic_places, scheduling, segments
from novacron.vm.foreign.elements import BOOLEANS, Element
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
    address_order,
    file_name_of,
    import_error,
    lost_cpu_model,
)
from novacron.vm.foreign.uuids import read_uuid

BUSES = ("virtio", "ide", "sata", "scsi")
"""Virtio disks come first, so that they keep their names in the guest."""
DEFAULT_BOOT_BUSES = ("ide", "scsi", "virtio", "sata")
WITH_OPTIONS = (
    r"(ide|sata|scsi|virtio|net|efidisk|tpmstate)\d+|boot|memory|machine|cpu|agent|vga|smbios1"
)
ADAPTERS = ("virtio", "e1000", "rtl8139", "vmxnet3", "ne2k", "pcnet", "i825")
SCSI_CONTROLLERS = {
    **{name: name for name in ("lsi", "lsi53c810", "megasas", "pvscsi")},
    **dict.fromkeys(("virtio-scsi-pci", "virtio-scsi-single"), "virtio-scsi"),
}
IS_WINDOWS = {
    **dict.fromkeys(("l24", "l26", "solaris", "other"), False),
    **dict.fromkeys(
        ("wxp", "w2k", "w2k3", "w2k8", "wvista", "win7", "win8", "win10", "win11"), True
    ),
}
CLOCKS: dict[str, Clock] = {word: "local" if on else "utc" for word, on in BOOLEANS.items()}


def parse_configuration(text: str) -> Element:
    settings: list[tuple[str, str]] = []
    config = Element("proxmox")
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        if line.startswith("["):
            config.add("[]")
            break
        if found := re.fullmatch(r"([\w-]{1,64})\s*:(.*)", line):
            settings.append((found[1].lower(), unquote(found[2])))
        elif line.startswith("#"):  # Proxmox keeps the VM's notes as comments.
            config.put("#", "notes")
        elif line:
            raise import_error(
                f"line {number} is neither XML nor a Proxmox `key: value` setting",
                "give an OVA, an OVF, a .vmx file, or the output of `virsh dumpxml` or `qm config`",
            )
    # Of a repeated key the last counts, and is found first.
    for key, value in dict.fromkeys(reversed(settings)):
        setting = config.add(key, value)
        if re.fullmatch(WITH_OPTIONS, key):
            _split_options(setting)
    config.children = dict(sorted(config.children.items()))
    return config


def _split_options(setting: Element) -> None:
    parts, setting.value = setting.value.split(","), ""
    for name, has_value, value in (part.partition("=") for part in parts if part.strip()):
        if has_value or setting.value:
            setting.put(name.strip(), value.strip())
        else:
            setting.value = name.strip()


def read_configuration(config: Element) -> ForeignVm:
    config.known_as(meaningless.PROXMOX)
    if config.look("rootfs") or (config.text("arch") or "x86_64").lower() != "x86_64":
        raise import_error("the configuration is a container's, or not for x86", "import an x86 VM")
    config.one("[]").lose("snapshots and pending changes")
    for key in ("#", "description"):
        config.one(key).lose("the notes")
    if model := config.text("cpu") or config.text("cpu/cputype"):
        config.note(lost_cpu_model(model))
    if (config.peek("vga/type") or config.peek("vga")).startswith("qxl"):
        config.one("vga").lose(LOST_SPICE)
    disks = tuple(_read_disks(config))
    nics = tuple(nic_places.of_proxmox(_read_nic(one), config) for one in _numbered(config, "net"))
    cpus = config.count("cores", "cores", "1") * config.count("sockets", "sockets", "1")
    memory = "memory" if config.peek("memory") else "memory/current"
    vm = ForeignVm(
        name=config.text("name"),
        cpus=config.count("vcpus", "vcpus", "0") or cpus,
        memory_bytes=config.count(memory, "memory (in MiB)", "512") * MIB,
        q35=_is_q35(config.one("machine/type") or config.one("machine")),
        uefi=config.choice("bios", {"seabios": False, "ovmf": True}, False),
        secure_boot=config.flag("efidisk0/pre-enrolled-keys"),
        variables_file=file_name_of(config.text("efidisk0") or config.text("efidisk0/file")),
        tpm=bool(config.one("tpmstate0")),
        windows=config.choice("ostype", IS_WINDOWS, config.peek("ostype").startswith("w")),
        disks=disks,
        nics=nics,
        boot_order=tuple(_read_boot_order(config, disks, nics)),
        clock=config.choice("localtime", CLOCKS, "auto"),
        uuid=read_uuid(config.one("smbios1/uuid")),
        freezes=_freezes(config),
        vmgenid=config.peek("vmgenid") != "0" if config.look("vmgenid") else None,
    )
    return scheduling.of_proxmox(vm, config)


def _freezes(config: Element) -> bool:
    """Proxmox has renamed the agent's option. Of several, the newest name counts."""
    freezes = True
    for name in ("freeze-fs-on-backup", "freeze-fs"):
        freezes = config.flag(f"agent/{name}", default=freezes)
    return freezes


def _is_q35(machine: Element) -> bool:
    name = machine.text().lower()
    if not re.fullmatch(r"(pc|q35|pc(-i440fx|-q35)?-[0-9.]+(\+pve[0-9]+)?(\.pxe)?)?", name):
        machine.reject()
    return "q35" in name


def _numbered(config: Element, kind: str) -> list[Element]:
    keys = [key for key in config.children if re.fullmatch(rf"{kind}[0-9]+", key)]
    keys.sort(key=lambda key: address_order([key.removeprefix(kind)]))
    return [config.one(key).known_as(title=key) for key in keys]


def _read_disks(config: Element) -> Iterator[ForeignDisk]:
    for bus in BUSES:
        for drive in _numbered(config, bus):
            volume = drive.text() or drive.text("file") or drive.text("volume")
            if re.search(r"[-:]cloudinit(\.\w+)?$", volume):
                drive.lose(f"cloud-init drive {drive.name}")
            elif drive.choice("media", {"disk": False, "cdrom": True}, False):
                drive.lose(f"CD-ROM drive {drive.name}")
            else:
                kind = config.choice("scsihw", SCSI_CONTROLLERS, "lsi") if bus == "scsi" else bus
                disk = _read_disk(drive, file_name_of(volume), kind)
                yield disk_serials.of_proxmox(disk, drive, config)


def _read_disk(drive: Element, file: str, controller: str) -> ForeignDisk:
    size = drive.text("size")[:30]
    size_bytes = parse_size(size) or parse_size(f"{size}b") or 0
    if size and not size_bytes:
        drive.one("size").reject()
    # Volumes on LVM, ZFS and Ceph, and host devices, have no suffix and are raw.
    suffix = file.rpartition(".")[2].lower() if "." in file else "raw"
    implied = DISK_FORMATS.get(suffix, "raw" if suffix == "iso" else "")
    declared = drive.choice("format", DISK_FORMATS, implied)
    return ForeignDisk(
        drive.name,
        (file,),
        controller,
        size_bytes,
        format=declared,
        cache=drive.choice("cache", CACHE_MODES, ""),
        aio=drive.choice("aio", AIO_MODES, ""),
        has_io_thread=drive.flag("iothread"),
    )


def _read_nic(nic: Element) -> ForeignNic:
    # Usually virtio=MAC, but also model=virtio,macaddr=MAC.
    named = next((name for name in nic.children if name.startswith(ADAPTERS)), "")
    adapter = named or nic.text() or nic.text("model") or "e1000"
    mac = (named and nic.text(named)) or nic.text("macaddr")
    trunks = nic.words("trunks")
    return ForeignNic(
        nic.name,
        adapter.lower(),
        mac,
        nic.text("bridge"),
        segments.read_vlan(nic.one("tag")),
        network_kind="bridge",
        trunk=segments.trunk_of(trunks) if trunks else "",
    )


def _read_boot_order(
    config: Element, disks: Sequence[ForeignDisk], nics: Sequence[ForeignNic]
) -> Iterator[BootDevice]:
    devices: dict[str, BootDevice] = {disk.label: disk for disk in disks}
    devices |= {nic.label: nic for nic in nics}

    def named(path: str) -> Iterator[BootDevice]:
        for name in config.words(path):
            if name in devices:
                yield devices[name]
            elif not any(one.is_lost for one in config.look(name)):
                config.one(path).reject(name)

    if config.look("boot/order"):
        yield from named("boot/order")
        return
    # Before Proxmox VE 6.3: c is the boot disk, n the network, and a and d are removable drives.
    letters = (config.text("boot") or config.text("boot/legacy") or "c").lower()
    if not re.fullmatch("[acdn]{1,4}", letters):
        (config.one("boot/legacy") or config.one("boot")).reject()
        letters = "c"
    by_default = sorted(
        disks, key=lambda one: DEFAULT_BOOT_BUSES.index(one.label.rstrip("0123456789"))
    )
    for letter in letters:
        yield from {"c": [*named("bootdisk")] or by_default[:1], "n": nics}.get(letter, ())
