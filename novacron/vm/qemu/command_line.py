"""Builds QEMU's command line from a VM's spec and its device options. Pure.

What the guest sees depends on the spec alone: to migrate, a VM must get the same devices at the same addresses on
another host and under another QEMU.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from novacron.record import Record
from novacron.units import KIB, MIB
from novacron.vm.qemu import address_space, cpu_flags, numa
from novacron.vm.qemu.allowances import TRANSLATED_CODE_BYTES
from novacron.vm.spec import MEMORY_SLOTS, Hardware, Vm

CONSOLE, AGENT, MONITOR, OPERATORS_MONITOR, SCREEN = "console", "agent", "qmp", "monitor", "screen"
"""Socket names in a running VM's run directory, which is QEMU's working directory."""
CONSOLE_LOG = "console.log"

RAM_ID = "pc.ram"
"""Names the guest's RAM in the migration stream, whichever kind of memory backs it."""
MEMORY_DESCRIPTOR = 3
"""The descriptor of shared guest RAM, which the launcher also holds open."""
FIRST_DEVICE_DESCRIPTOR = 4

CPU_MODEL = "Westmere"
"""The default CPU model: what x86 hosts of the last fifteen years have, with AES. A guest may
depend on any feature that it has seen, so a newer model is the operator's choice."""

SANDBOX = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"
TCG_OPTIONS = f"tcg,thread=multi,tb-size={TRANSLATED_CODE_BYTES // MIB}"
TCG_PADDING_BYTES = 8 * KIB


Option = tuple[str, str | None]
"""A name without its dash, and the value if it takes one."""


class DeviceOptions(Record):
    machine_properties: Sequence[str]
    options: Sequence[Option]


class Invocation(Record):
    """The QEMU binary that runs a VM, and its start mode."""

    program: str
    version: tuple[int, int]
    accelerator: str  # kvm or tcg
    incoming: bool = False
    """Whether it waits for saved memory or a migration instead of booting."""
    paused: bool = False
    """Whether the guest stays paused, as when only its disks are needed."""
    shared_ram: bool = False
    """Whether RAM is the launcher's shared memory, which gets no huge pages on most hosts."""
    noreserve: bool = False
    """Whether private RAM is exempt from the kernel's overcommit check, as shared memory is."""
    padded_ram: bool = False
    """Whether the incoming memory is padded, whatever this QEMU needs."""
    numa_node: int | None = None
    """The host's node that the guest's memory prefers. The guest does not see it."""


def memory_bytes(vm: Vm, accelerator: str, version: tuple[int, int], padded: bool = False) -> int:
    """Return the size of the RAM without DIMMs, padded where needed for a migration bug.

    Under TCG, QEMU before 9.0 loses writes in a migration if the size is a multiple of 256 KiB.
    *padded*: the guest's memory comes from such a QEMU.
    """
    whole = vm.boot_memory_bytes // MIB * MIB
    padded = padded or (accelerator == "tcg" and version < (9, 0))
    return whole + TCG_PADDING_BYTES if padded else whole


def command_line(vm: Vm, qemu: Invocation, devices: DeviceOptions) -> list[str]:
    """Return QEMU's argv for a VM. Socket paths are relative to its working directory."""
    size = memory_bytes(vm, qemu.accelerator, qemu.version, qemu.padded_ram)
    machine = (vm.machine_type, f"memory-backend={RAM_ID}", *devices.machine_properties)
    if not qemu.shared_ram:
        # KSM would split huge pages, and let a guest detect another's pages by timing.
        machine += ("mem-merge=off",)
    options: list[Option] = [
        ("name", f"guest={vm.name},debug-threads=on"),
        ("uuid", vm.id),
        ("machine", ",".join(machine)),
        ("accel", TCG_OPTIONS if qemu.accelerator == "tcg" else qemu.accelerator),
        ("cpu", cpu_option(vm, qemu.accelerator)),
        ("smp", _vcpu_layout(vm)),
        ("m", _memory_layout(vm, size)),
        ("object", _memory_backend(size, qemu) + numa.backend_options(qemu.numa_node)),
        ("nodefaults", None),
        ("no-user-config", None),
        ("sandbox", SANDBOX),
        ("rtc", "base=utc,driftfix=slew"),
        ("display", "none"),
        *_exit_on_guest_panic_options(qemu.version),
        *_monitor_options(MONITOR, "control"),
        *_monitor_options(OPERATORS_MONITOR, "readline"),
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


def cpu_option(hardware: Hardware, accelerator: str) -> str:
    """Return the value of ``-cpu``."""
    model = cpu_flags.with_flags(hardware.cpu_model or CPU_MODEL, hardware, accelerator)
    return model + address_space.cpu_properties(hardware)


def built_in_cpus(hardware: Hardware) -> int:
    """Return how many vCPUs ``-smp`` creates. It can leave no gap, so the others are devices."""
    return min([hardware.boot_cpus, *hardware.missing_cpus])


def _vcpu_layout(vm: Vm) -> str:
    cpus = built_in_cpus(vm)
    if vm.max_cpus <= vm.boot_cpus:
        return f"cpus={cpus}" + (f",maxcpus={vm.boot_cpus}" if cpus < vm.boot_cpus else "")
    # Windows uses only as many sockets as its edition allows.
    return f"cpus={cpus},maxcpus={vm.max_cpus},sockets=1,cores={vm.max_cpus},threads=1"


def _memory_layout(vm: Vm, size: int) -> str:
    if not vm.has_memory_slots:
        return f"size={size // KIB}K"
    room_mib = -((vm.boot_memory_bytes - vm.max_memory_bytes) // MIB)
    return f"size={size // KIB}K,slots={MEMORY_SLOTS},maxmem={(size + room_mib * MIB) // KIB}K"


def _memory_backend(size: int, qemu: Invocation) -> str:
    if qemu.shared_ram:
        path = f"/proc/self/fd/{MEMORY_DESCRIPTOR}"
        return f"memory-backend-file,id={RAM_ID},size={size},share=on,mem-path={path}"
    backend = f"memory-backend-ram,id={RAM_ID},size={size},dump=off"
    return backend + (",reserve=off" if qemu.noreserve else "")


def _exit_on_guest_panic_options(version: tuple[int, int]) -> Sequence[tuple[str, str]]:
    # A guest kernel panic then counts as a failure for the restart policy.
    return [("action", "panic=exit-failure")] if version >= (7, 1) else []


def _monitor_options(name: str, mode: str) -> Sequence[tuple[str, str]]:
    """Return the options for a monitor socket. Each serves one client, so operators get their own."""
    return [
        ("chardev", f"socket,id={name},path={name},server=on,wait=off"),
        ("mon", f"chardev={name},mode={mode}"),
    ]


def identity_label(vm_id: str) -> str:
    """Return the id of the unused chardev that names a VM whose guest sees another UUID."""
    return f"vm-{vm_id}"


def encode_qemu_key_values(value: Mapping[str, Any]) -> str:
    return ",".join(f"{key}={str(item).replace(',', ',,')}" for key, item in value.items())


def encode_compact_json(value: Mapping[str, Any]) -> str:
    return json.dumps(value, separators=(",", ":"))
