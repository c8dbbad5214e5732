"""Reads a Proxmox VE VM's configuration: ``/etc/pve/qemu-server/ID.conf``, or ``qm config ID``."""

from __future__ import annotations

import re

from novacron.text import parse_size
from novacron.units import MIB
from novacron.vm.foreign.model import (
    DISK_FORMATS,
    ForeignDisk,
    ForeignNic,
    ForeignVm,
    file_name_of,
    import_error,
    parse_count,
)

UNREPORTED = {
    *("name", "memory", "cores", "sockets", "vcpus", "bios", "machine", "ostype", "scsihw"),
    *(
        "localtime",
        "boot",
        "bootdisk",
        "efidisk0",
        "tpmstate0",
        "agent",
        "meta",
        "digest",
        "parent",
        "serial0",
    ),
}
"""Keys that are carried over, or for which every VM has an equivalent."""
REPORTED_OPTIONS = (
    "tag",
    "trunks",
    "rate",
    "firewall",
    "link_down",
    "mtu",
    "mbps",
    "iops",
    "ro",
    "serial",
)
ADAPTERS = ("virtio", "e1000", "rtl8139", "vmxnet3", "ne2k", "pcnet", "i825")


def read_configuration(text: str) -> ForeignVm:
    omitted: list[str] = []
    config = _read_current_section(text, omitted)
    if "rootfs" in config or config.get("arch", "x86_64") != "x86_64":
        raise import_error("the configuration is a container's, or not for x86", "import an x86 VM")
    disks, nics = [], []
    for key in sorted(config, key=lambda key: (key.rstrip("0123456789"), len(key), key)):
        options = _parse_options(config[key], "file")
        if re.fullmatch(r"(ide|sata|scsi|virtio)\d+", key):
            volume = options.get("file") or options.get("volume", "")
            if re.search(r"-cloudinit(\.\w+)?$", volume):
                omitted.append(f"cloud-init drive {key}")
            elif options.get("media", "").lower() == "cdrom":
                omitted.append(f"CD-ROM drive {key}")
            else:
                size_bytes = parse_size(options.get("size", "")[:30]) or 0
                files = (file_name_of(volume),)
                disk = ForeignDisk(key, files, _controller_name(key, config), size_bytes)
                disks.append(disk._replace(format=_format(volume, options)))
        elif re.fullmatch(r"net\d+", key):
            nics.append(_read_nic(_parse_options(config[key], "model")))
        else:
            # Without the value, which may be a password.
            omitted += [] if key in UNREPORTED or config[key] == "0" else [f"setting {key}"]
            continue
        omitted += [
            f"{one}={options[one]} of {key}" for one in options if one.startswith(REPORTED_OPTIONS)
        ]
    order = _parse_options(config.get("boot", ""), "legacy").get("order") or config.get(
        "bootdisk", ""
    )
    ranks = {label.strip(): rank for rank, label in enumerate(order.split(";"))}
    disks.sort(key=lambda disk: ranks.get(disk.label, len(order)))
    cores, sockets = (parse_count(config.get(key, "1"), key) for key in ("cores", "sockets"))
    memory = config.get("memory", "512").removeprefix("current=")
    efi_disk = _parse_options(config.get("efidisk0", ""), "file")
    return ForeignVm(
        name=config.get("name", ""),
        cpus=parse_count(config.get("vcpus", "0"), "vcpus") or cores * sockets,
        memory_bytes=parse_count(memory, "memory (in MiB)") * MIB,
        q35="q35" in config.get("machine", "").lower(),
        uefi=config.get("bios", "").lower() == "ovmf",
        secure_boot=efi_disk.get("pre-enrolled-keys") == "1",
        tpm="tpmstate0" in config,
        windows=config.get("ostype", "").lower().startswith("w"),
        disks=tuple(disks),
        nics=tuple(nics),
        omitted=tuple(omitted),
        clock="local"
        if config.get("localtime") == "1"
        else "utc"
        if "localtime" in config
        else "auto",
    )


def _read_current_section(text: str, omitted: list[str]) -> dict[str, str]:
    config = {}
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        if line.startswith("["):
            omitted.append("snapshots and pending changes")
            break
        if found := re.fullmatch(r"([\w-]{1,64})\s*:(.*)", line):
            config[found[1].lower()] = found[2].strip()
        elif line and not line.startswith("#"):
            raise import_error(
                f"line {number} is neither XML nor a Proxmox `key: value` setting",
                "give an OVA, an OVF, or the output of `virsh dumpxml` or `qm config`",
            )
    return config


def _parse_options(value: str, default_key: str) -> dict[str, str]:
    pairs = (part.rpartition("=") for part in value.split(",") if part.strip())
    return {key.strip().lower() or default_key: one.strip() for key, _, one in pairs}


def _format(volume: str, options: dict[str, str]) -> str:
    """Volumes on LVM, ZFS and Ceph, and host devices, have no suffix and are raw."""
    suffix = file_name_of(volume).partition(".")[2].rpartition(".")[2]
    declared = (options.get("format") or suffix or "raw").lower()
    return declared if declared in DISK_FORMATS else "raw" if declared == "iso" else ""


def _controller_name(key: str, config: dict[str, str]) -> str:
    if not key.startswith("scsi"):
        return key.rstrip("0123456789")
    model = config.get("scsihw", "lsi").lower()
    return "virtio-scsi" if model.startswith("virtio") else model


def _read_nic(options: dict[str, str]) -> ForeignNic:
    adapter = next(
        (key for key in options if key.startswith(ADAPTERS)), options.get("model", "e1000")
    )
    mac = options.get(adapter) or options.get("macaddr", "")
    return ForeignNic(adapter.lower(), mac, options.get("bridge", ""))
