"""Hot-plugs vCPUs and memory into a running VM, and updates :meth:`Hypervisor.hardware`."""

from __future__ import annotations

from novacron.vm.devices import growth
from novacron.vm.devices.nic import nics_of
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu import allowances, ram
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Hardware, Vm


async def plug_vcpus(hypervisor: Hypervisor, guest: Guest, vm: Vm, cpus: int) -> None:
    """Add vCPUs until there are *cpus*. Call :func:`record_plugged` next, also after an error."""
    running = await hypervisor.hardware(vm)
    await _raise_limits(hypervisor, guest, running, running.with_plugged(cpus=cpus - running.cpus))
    for index in range(running.cpus, cpus):
        await guest.execute("device_add", growth.vcpu_arguments(running, index))


async def plug_dimm(hypervisor: Hypervisor, guest: Guest, vm: Vm, size_bytes: int) -> None:
    """Add a DIMM in the next slot. Call :func:`record_plugged` next, also after an error."""
    running = await hypervisor.hardware(vm)
    grown = running.with_plugged(memory_bytes=size_bytes)
    await _raise_limits(hypervisor, guest, running, grown)
    await add_dimm(hypervisor, guest, grown, len(running.dimms))


async def add_dimm(hypervisor: Hypervisor, guest: Guest, grown: Hardware, slot: int) -> None:
    """Give the guest the DIMM that *grown* has in *slot*."""
    node = await hypervisor.scheduling.node_for(guest, grown)
    backend = growth.dimm_ram_arguments(
        slot, grown.dimms[slot], noreserve=ram.needs_noreserve(), numa_node=node
    )
    await guest.execute("object-add", backend)
    await guest.execute("device_add", growth.dimm_arguments(slot))


async def record_plugged(
    hypervisor: Hypervisor, guest: Guest, vm: Vm, cpus: int, dimms: tuple[int, ...]
) -> None:
    """Record how far QEMU has come towards *cpus* and *dimms*. Idempotent.

    QEMU only confirms devices, so that a guest which has taken it over cannot choose its own size.
    """
    running = await hypervisor.hardware(vm)
    devices = await children(guest, "/machine/peripheral")
    while running.cpus < cpus and growth.vcpu_id(running.cpus) in devices:
        running = running.with_plugged(cpus=1)
    if (slot := len(running.dimms)) < len(dimms):
        if growth.dimm_id(slot) in devices:
            running = running.with_plugged(memory_bytes=dimms[slot])
        elif growth.dimm_ram_id(slot) in await children(guest, "/objects"):
            await guest.execute("object-del", {"id": growth.dimm_ram_id(slot)})
    await hypervisor.record_size(guest, running)
    await hypervisor.scheduling.apply(guest)  # It may have outgrown its NUMA node.


async def children(guest: Guest, path: str) -> set[str]:
    return {entry["name"] for entry in await guest.execute("qom-list", {"path": path})}


async def _raise_limits(
    hypervisor: Hypervisor, guest: Guest, running: Hardware, target: Hardware
) -> None:
    """The kernel would kill a QEMU whose guest used new memory beyond the old limit."""
    if guest.memory_limit is None:
        return
    now_bytes, then_bytes = (
        allowances.memory_limit_bytes(one.memory_bytes, one.cpus) for one in (running, target)
    )
    await guest.memory_limit.make_room_for_guest(guest.execute, then_bytes - now_bytes)
    if target.cpus > running.cpus:
        threads = len(await guest.execute("query-iothreads")) if target.io_threads else 0
        limit = allowances.cpu_limit(target.cpus, [nic.queues for nic in nics_of(target)], threads)
        await hypervisor.launcher.raise_cpu_limit(guest.id, limit)
