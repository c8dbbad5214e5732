"""A stored description as QEMU's command line. Pure.

The line is made anew at each start, from the description alone: a machine must come up with the same
devices at the same places on another host and under another QEMU, or it cannot be moved there.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from novacron.record import Record
from novacron.units import GIB, KIB, MIB
from novacron.vm.spec import Disk, Nic, Vm

CONSOLE, AGENT, MONITOR, OPERATORS_MONITOR, SCREEN = "console", "agent", "qmp", "monitor", "screen"
"""Names of the sockets in a running machine's directory, where QEMU is started."""
CONSOLE_LOG = "console.log"

MEMORY_DESCRIPTOR = 3
"""Where QEMU finds the guest's memory, which outlives it in the launcher's hands."""
FIRST_TAP_DESCRIPTOR = 4

CPU_MODEL = "Westmere"
"""The processor model of machines that name none: what x86 hosts of the last fifteen years have, with
AES. A guest may depend on whatever it once saw, so a better one is the operator's choice."""

SCREEN_SLOT, SERIAL_SLOT, BALLOON_SLOT, RANDOM_SLOT = 2, 7, 8, 9
FIRST_DISK_SLOT, LAST_DISK_SLOT, SEED_SLOT = 10, 27, 28

SANDBOX = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"
ODD_MEMORY = 8 * KIB
LARGEST_40_BIT_GUEST_BYTES = 1009 * GIB
"""QEMU's default of 40 address bits ends here: more would reach the range that AMD reserves below 1 TiB."""


class Surroundings(Record):
    """The host's part of a command line: this host's QEMU, and where its files lie."""

    qemu: str
    """Its program."""
    version: tuple[int, int]
    accelerator: str
    """kvm or tcg."""
    files: Mapping[str, str]
    """Absolute path by disk id, and by the words kernel, initrd, firmware and variables."""
    incoming: bool = False
    """Whether it waits for the state of a saved or moved machine instead of starting."""
    paused: bool = False
    """Whether its guest is not to run, as where only its disks are wanted."""


def memory_bytes(machine: Vm, accelerator: str, version: tuple[int, int]) -> int:
    """The size of the guest's memory. QEMU before 9.0 loses writes of an emulated guest that is moved,
    unless its memory is no multiple of 256 KiB."""
    whole = machine.memory_bytes // MIB * MIB
    return whole + ODD_MEMORY if accelerator == "tcg" and version < (9, 0) else whole


def command_line(machine: Vm, around: Surroundings) -> list[str]:
    """Program and arguments. Sockets are relative to the directory that it is started in."""
    size = memory_bytes(machine, around.accelerator, around.version)
    options: list[tuple[str, str | None]] = [
        ("name", f"guest={machine.name},debug-threads=on"),
        ("uuid", machine.id),
        ("machine", _machine(machine, around)),
        ("accel", around.accelerator + (",thread=multi" if around.accelerator == "tcg" else "")),
        ("cpu", (machine.cpu_model or CPU_MODEL) + _physical_address_bits(machine)),
        ("smp", f"cpus={machine.cpus}"),
        ("m", f"size={size // KIB}K"),
        (
            "object",
            f"memory-backend-file,id=pc.ram,size={size},share=on,"
            f"mem-path=/proc/self/fd/{MEMORY_DESCRIPTOR}",
        ),
        ("nodefaults", None),
        ("no-user-config", None),
        ("sandbox", SANDBOX),
        ("rtc", "base=utc,driftfix=slew"),
        ("display", "none"),
        *_action(around.version),
        *_monitor(MONITOR, "control"),
        *_monitor(OPERATORS_MONITOR, "readline"),
        (
            "chardev",
            f"socket,id={CONSOLE},path={CONSOLE},server=on,wait=off,logfile={CONSOLE_LOG},logappend=on",
        ),
        ("device", f"isa-serial,chardev={CONSOLE}"),
        ("device", f"virtio-serial-pci,id=serial0,bus=pci.0,addr={SERIAL_SLOT:#x}"),
        ("chardev", f"socket,id={AGENT},path={AGENT},server=on,wait=off"),
        (
            "device",
            f"virtserialport,bus=serial0.0,nr=1,chardev={AGENT},name=org.qemu.guest_agent.0",
        ),
        (
            "device",
            f"virtio-balloon-pci,id=balloon0,bus=pci.0,addr={BALLOON_SLOT:#x},free-page-reporting=on",
        ),
        ("object", "rng-builtin,id=random0"),
        ("device", f"virtio-rng-pci,rng=random0,bus=pci.0,addr={RANDOM_SLOT:#x}"),
        ("device", "pvpanic"),
    ]
    if machine.firmware == "uefi":
        options += [
            ("blockdev", _json(_firmware(machine, around.files, name)))
            for name in ("firmware", "variables")
        ]
    if machine.display == "vnc":
        options += [
            ("device", f"VGA,bus=pci.0,addr={SCREEN_SLOT:#x}"),
            ("vnc", f"unix:{SCREEN}"),
            ("device", "usb-ehci,id=usb0,bus=pci.0,addr=0x1d"),
            ("device", "usb-tablet,bus=usb0.0"),
        ]
    for disk in machine.disks:
        options += _disk(machine, disk, around.files[disk.id], around.version)
    tap = FIRST_TAP_DESCRIPTOR
    for index, nic in enumerate(machine.nics):
        options += _nic(nic, index, tap)
        tap += nic.kind == "bridge"
    if machine.kernel is not None:
        options.append(("kernel", around.files["kernel"]))
        if machine.initrd is not None:
            options.append(("initrd", around.files["initrd"]))
        append = machine.append
        if around.accelerator == "tcg":
            # On a busy host the interrupts of an emulated timer come late, and Linux, which counts
            # them at its start, panics. Under KVM it leaves the check out by itself.
            append = f"{append} no_timer_check".strip()
        if append:
            options.append(("append", append))
    if around.incoming:
        options.append(("incoming", "defer"))
    if around.incoming or around.paused:
        options.append(("S", None))
    line = [around.qemu]
    for name, value in options:
        line += [f"-{name}"] if value is None else [f"-{name}", value]
    return line


def _machine(machine: Vm, around: Surroundings) -> str:
    parts = [machine.machine_type, "memory-backend=pc.ram"]
    if machine.firmware == "uefi":
        parts += ["pflash0=firmware", "pflash1=variables"]
    return ",".join(parts)


def _physical_address_bits(machine: Vm) -> str:
    """The CPU option for a guest that QEMU's default cannot address. It follows from the memory size
    alone, so that every host gives a VM the same CPU."""
    if machine.memory_bytes <= LARGEST_40_BIT_GUEST_BYTES:
        return ""
    # On an AMD vCPU the memory begins at 1 TiB. PCI devices are mapped above it.
    highest_address = 1024 * GIB + machine.memory_bytes + 64 * GIB
    return f",phys-bits={highest_address.bit_length()}"


def _action(version: tuple[int, int]) -> Sequence[tuple[str, str]]:
    # So that a guest whose kernel panicked ends as a failure, which its restart policy may mend.
    return [("action", "panic=exit-failure")] if version >= (7, 1) else []


def _monitor(name: str, mode: str) -> Sequence[tuple[str, str]]:
    """QEMU serves one client of a monitor at a time, so people have one of their own."""
    return [
        ("chardev", f"socket,id={name},path={name},server=on,wait=off"),
        ("mon", f"chardev={name},mode={mode}"),
    ]


def _firmware(machine: Vm, files: Mapping[str, str], name: str) -> dict[str, Any]:
    node = {
        "driver": "raw",
        "node-name": name,
        "read-only": name == "firmware",
        "file": {"driver": "file", "filename": files[name]},
    }
    return node if name == "firmware" else _survivable(machine, node)


def _survivable(machine: Vm, node: dict[str, Any]) -> dict[str, Any]:
    """*node* as a machine needs it that another host may start at any time."""
    if machine.on_node_loss == "restart":
        # What a host's page cache holds is written whatever became of the machine.
        node["cache"] = {"direct": True}
    if machine.taken is not None:
        # Its old QEMU has stopped, and may hold its locks for as long as its host is away.
        node["file"]["locking"] = "off"
    return node


def block_device(machine: Vm, disk: Disk, path: str) -> dict[str, Any]:
    """The disk's content, as ``-blockdev`` and ``blockdev-add`` take it."""
    writable = disk.kind == "disk"
    node: dict[str, Any] = {
        "driver": disk.format,
        "node-name": f"disk-{disk.name}",
        "read-only": not writable,
        "file": {"driver": "file", "filename": path, "discard": "unmap"},
    }
    if writable:
        # What the guest throws away, and zeroes it writes, take no space on the host.
        node |= {"discard": "unmap", "detect-zeroes": "unmap"}
        return _survivable(machine, node)
    return node


def device(disk: Disk) -> dict[str, Any]:
    """The disk's front, as ``-device`` and ``device_add`` take it."""
    if disk.kind == "cdrom":
        return {
            "driver": "ide-cd",
            "id": f"device-{disk.name}",
            "bus": f"ide.{disk.slot}",
            "drive": f"disk-{disk.name}",
            "bootindex": 2,
        }
    found: dict[str, Any] = {
        "driver": "virtio-blk-pci",
        "id": f"device-{disk.name}",
        "bus": "pci.0",
        "addr": f"{disk.slot:#x}",
        "drive": f"disk-{disk.name}",
        "serial": disk.name[:20],
    }
    if disk.kind == "disk":
        # No space pauses the machine, and the node lets it go on when there is some; the guest is
        # told of all other errors, as by a real disk.
        found |= {"werror": "enospc", "rerror": "report"}
    if disk.slot == FIRST_DISK_SLOT:
        found["bootindex"] = 1
    return found


def _disk(
    machine: Vm, disk: Disk, path: str, version: tuple[int, int]
) -> Sequence[tuple[str, str]]:
    node = block_device(machine, disk, path)
    # QEMU 6.2 never finishes unplugging a device that its command line gave as JSON.
    encode = _json if version >= (7, 0) else _key_values
    return [("blockdev", _json(node)), ("device", encode(device(disk)))]


def _nic(nic: Nic, index: int, tap: int) -> Sequence[tuple[str, str]]:
    if nic.kind == "bridge":
        network = f"tap,id=net{index},fd={tap}"
    else:
        network = f"user,id=net{index}" + "".join(
            f",hostfwd={port.protocol}:{port.host_address}:{port.host_port}-:{port.guest_port}"
            for port in nic.publish
        )
    front = (
        f"virtio-net-pci,id=nic{index},netdev=net{index},mac={nic.mac},bus=pci.0,addr={nic.slot:#x}"
    )
    return [("netdev", network), ("device", front)]


def _key_values(value: Mapping[str, Any]) -> str:
    return ",".join(f"{key}={str(item).replace(',', ',,')}" for key, item in value.items())


def _json(value: Mapping[str, Any]) -> str:
    return json.dumps(value, separators=(",", ":"))
