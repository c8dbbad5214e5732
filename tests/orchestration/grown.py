"""Grows VMs in tests, and asks QEMU what a guest really has."""

import os
from typing import NamedTuple

from novacron.orchestration.frame.requests import EditVm
from tests.orchestration.qemu_host import MIB, until
from tests.vm_names import vm_named

MAXIMA = {"max_cpus": 4, "max_memory_bytes": 1024 * MIB}


class Size(NamedTuple):
    cpus: int
    base_mib: int
    dimms_mib: tuple[int, ...] = ()


def guest_of(parts, name="web"):
    return parts.power.state(vm_named(parts.inventory, name).id).guest


async def grow(parts, cpus, memory_mib, name="web"):
    await until(lambda: not parts.tasks.active(vm_named(parts.inventory, name).id), "its tasks")
    await parts.vms.edit(EditVm(vm=name, cpus=cpus, memory_bytes=memory_mib * MIB))
    assert not vm_named(parts.inventory, name).restart_needed


async def real_size(parts, name="web"):
    guest = guest_of(parts, name)
    dimms = await guest.execute("query-memory-devices")
    return Size(
        len(await guest.execute("query-cpus-fast")),
        (await guest.execute("query-memory-size-summary"))["base-memory"] // MIB,
        tuple(dimm["data"]["size"] // MIB for dimm in dimms),
    )


async def _open_dimm(parts, slot):
    guest = guest_of(parts)
    address = (await guest.execute("query-memory-devices"))[slot]["data"]["addr"]
    said = await guest.execute("human-monitor-command", {"command-line": f"gpa2hva {address}"})
    return os.open(f"/proc/{guest.process.pid}/mem", os.O_RDWR), int(said.split()[-1], 16)


async def write_dimm(parts, slot, data):
    memory, address = await _open_dimm(parts, slot)
    assert os.pwrite(memory, data, address) == len(data)
    os.close(memory)


async def read_dimm(parts, slot, size_bytes):
    memory, address = await _open_dimm(parts, slot)
    data = os.pread(memory, size_bytes, address)
    os.close(memory)
    return data
