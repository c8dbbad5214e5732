"""A VM's spec as QEMU's command line, around the options of its devices. Pure.

The line is built anew at each start, from the spec alone: a VM must come up with the same devices at the
same addresses on another host and under another QEMU, or it cannot migrate there.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from novacron.record import Record
from novacron.units import GIB, KIB, MIB
from novacron.vm.spec import Vm

CONSOLE, AGENT, MONITOR, OPERATORS_MONITOR, SCREEN = "console", "agent", "qmp", "monitor", "screen"
"""Names of the sockets in a running machine's directory, where QEMU is started."""
CONSOLE_LOG = "console.log"

MEMORY_DESCRIPTOR = 3
"""Where QEMU finds the guest's memory, which outlives it in the launcher's hands."""
FIRST_DEVICE_DESCRIPTOR = 4

CPU_MODEL = "Westmere"
"""The processor model of machines that name none: what x86 hosts of the last fifteen years have, with
AES. A guest may depend on whatever it once saw, so a better one is the operator's choice."""

SANDBOX = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"
ODD_MEMORY = 8 * KIB
LARGEST_40_BIT_GUEST_BYTES = 1009 * GIB
"""QEMU's default of 40 address bits ends here: more would reach the range that AMD reserves below 1 TiB."""


Option = tuple[str, str | None]
"""A name without its dash, and the value if it takes one."""


class DeviceOptions(Record):
    """What the devices of a VM contribute."""

    machine_properties: Sequence[str]
    options: Sequence[Option]


class Invocation(Record):
    """Which QEMU runs a VM, and how it begins."""

    program: str
    version: tuple[int, int]
    accelerator: str
    """kvm or tcg."""
    incoming: bool = False
    """Whether it waits for saved memory or a migration instead of booting."""
    paused: bool = False
    """Whether the guest stays paused, as when only its disks are needed."""


def memory_bytes(machine: Vm, accelerator: str, version: tuple[int, int]) -> int:
    """The size of the guest's memory. QEMU before 9.0 loses writes of an emulated guest that is moved,
    unless its memory is no multiple of 256 KiB."""
    whole = machine.memory_bytes // MIB * MIB
    return whole + ODD_MEMORY if accelerator == "tcg" and version < (9, 0) else whole


def command_line(vm: Vm, qemu: Invocation, devices: DeviceOptions) -> list[str]:
    """Program and arguments. Sockets are relative to the directory that it is started in."""
    size = memory_bytes(vm, qemu.accelerator, qemu.version)
    machine = (vm.machine_type, "memory-backend=pc.ram", *devices.machine_properties)
    options: list[Option] = [
        ("name", f"guest={vm.name},debug-threads=on"),
        ("uuid", vm.id),
        ("machine", ",".join(machine)),
        ("accel", qemu.accelerator + (",thread=multi" if qemu.accelerator == "tcg" else "")),
        ("cpu", (vm.cpu_model or CPU_MODEL) + _physical_address_bits(vm)),
        ("smp", f"cpus={vm.cpus}"),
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
        *_action(qemu.version),
        *_monitor(MONITOR, "control"),
        *_monitor(OPERATORS_MONITOR, "readline"),
        *devices.options,
    ]
    if qemu.incoming:
        options.append(("incoming", "defer"))
    if qemu.incoming or qemu.paused:
        options.append(("S", None))
    line = [qemu.program]
    for name, value in options:
        line += [f"-{name}"] if value is None else [f"-{name}", value]
    return line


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


def as_key_values(value: Mapping[str, Any]) -> str:
    return ",".join(f"{key}={str(item).replace(',', ',,')}" for key, item in value.items())


def as_json(value: Mapping[str, Any]) -> str:
    return json.dumps(value, separators=(",", ":"))
