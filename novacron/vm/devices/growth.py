"""The vCPUs and DIMMs that were hot-plugged since the guest booted. Pure.

They are added in order, and what a guest has ejected returns before anything new is added. So their
numbers give them the same addresses on every host.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from novacron.vm.devices.device import Device, LaunchContext
from novacron.vm.errors import VmInvalidError
from novacron.vm.qemu import command_line, numa
from novacron.vm.qemu.command_line import Option, encode_compact_json
from novacron.vm.spec import MEMORY_SLOTS, Hardware, Vm

MAX_ADDRESS = 2**52


def vcpu_id(index: int) -> str:
    return f"vcpu{index}"


def dimm_id(slot: int) -> str:
    return f"dimm{slot}"


def dimm_ram_id(slot: int) -> str:
    """Return the id of a DIMM's memory backend, which names its RAM block in a migration stream."""
    return f"dimm{slot}.ram"


def ejected_names(hardware: Hardware) -> list[str]:
    """Return what messages call the vCPUs and DIMMs that the guest has ejected."""
    return [
        *(f"vCPU {index}" for index in hardware.ejected_cpus),
        *(f"DIMM {slot}" for slot in hardware.ejected_dimms),
    ]


def vcpu_arguments(hardware: Hardware, index: int) -> dict[str, Any]:
    """Return the ``device_add`` arguments of a vCPU. It takes the flags of ``-cpu`` by itself."""
    model = (hardware.cpu_model or command_line.CPU_MODEL).partition(",")[0]
    place = {"socket-id": 0, "core-id": index, "thread-id": 0}
    if index < hardware.boot_cpus:
        # Without a maximum, the machine type decides whether vCPUs are cores or sockets.
        place = {"apic-id": index}
    return {"driver": f"{model}-x86_64-cpu", "id": vcpu_id(index), **place}


def dimm_ram_arguments(
    slot: int, size_bytes: int, *, noreserve: bool, numa_node: int | None
) -> dict[str, Any]:
    """Return the ``object-add`` arguments of a DIMM's memory, which is always private to QEMU."""
    backend = {"qom-type": "memory-backend-ram", "id": dimm_ram_id(slot), "size": size_bytes}
    backend |= numa.backend_arguments(numa_node)
    return backend | {"dump": False, "merge": False} | ({"reserve": False} if noreserve else {})


def dimm_arguments(slot: int) -> dict[str, Any]:
    return {"driver": "pc-dimm", "id": dimm_id(slot), "memdev": dimm_ram_id(slot), "slot": slot}


class PluggedResources(Device):
    """Rebuilds a grown guest's hardware for its saved or migrated memory. A boot needs none."""

    def __init__(self, hardware: Hardware) -> None:
        self._hardware = hardware

    def validate_spec(self) -> None:
        hardware = self._hardware
        has_valid_vcpus = not hardware.plugged_cpus or (
            0 < hardware.plugged_cpus < hardware.cpus <= hardware.max_cpus
        )
        has_valid_dimms = not hardware.dimms or (
            len(hardware.dimms) <= MEMORY_SLOTS
            and min(hardware.dimms) > 0
            and sum(hardware.dimms) < hardware.memory_bytes <= hardware.max_memory_bytes
        )
        has_valid_gaps = (
            all(index > 0 for index in hardware.ejected_cpus)
            and all(slot >= 0 for slot in hardware.ejected_dimms)
            and 0 <= hardware.dimm_base < MAX_ADDRESS
        )
        if not (has_valid_vcpus and has_valid_dimms and has_valid_gaps):
            raise VmInvalidError(
                "the VM's hot-plugged vCPUs or memory do not fit its size and maxima",
                remedy="use an undamaged copy of the VM",
            )

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        built_in = command_line.built_in_cpus(vm)
        indexes = [index for index in range(built_in, vm.cpus) if index not in vm.ejected_cpus]
        devices = [("device", vcpu_arguments(vm, index)) for index in indexes]
        for slot, size_bytes in enumerate(vm.dimms):
            if slot in vm.ejected_dimms:
                continue
            # QEMU would move it into the gap.
            is_behind_gap = any(gap < slot for gap in vm.ejected_dimms)
            place = {"addr": vm.dimm_base + sum(vm.dimms[:slot])} if is_behind_gap else {}
            backend = dimm_ram_arguments(
                slot, size_bytes, noreserve=context.noreserve, numa_node=context.numa_node
            )
            devices += [("object", backend), ("device", dimm_arguments(slot) | place)]
        options: list[Option] = [(name, encode_compact_json(one)) for name, one in devices]
        if built_in < vm.boot_cpus:
            # QEMU gives a disk a queue for each vCPU of -smp, and the guest knows those of its boot.
            options.append(("global", f"virtio-blk-pci.num-queues={vm.boot_cpus}"))
        return options
