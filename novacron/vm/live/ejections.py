"""Follows a guest that ejects devices, which QEMU cannot forbid: root writes to ACPI's ``eject``.

A QEMU that resumes the guest must lack the same vCPUs and DIMMs. It may have an ejected PCI device:
that gets no state from the stream, and the guest ignores it until it scans the bus.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

import trio

from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.devices import growth
from novacron.vm.errors import GuestEjectedError, VmConflictError, VmError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live.growth import add_dimm, children
from novacron.vm.live.memory_growth import can_afford
from novacron.vm.live.overlays import POLL_SECONDS
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Hardware, Vm
from novacron.vm.storage.block_nodes import query_version

log = logging.getLogger("novacron.vm")

RELEASE_SECONDS: Final = hang_timeout(3.0)
"""How long a QEMU that releases an ejected vCPU may take for that."""
RELEASES_VCPUS_VERSION: Final = (10, 0, 0)  # Later stable releases of it do; no earlier QEMU does.
DAMAGE: Final = (
    "its guest has ejected a vCPU, after which this QEMU would hang or crash without KVM"
)


async def device_ids(guest: Guest) -> set[str]:
    return await children(guest, "/machine/peripheral")


async def observe(guest: Guest, running: Hardware) -> Hardware:
    """Return *running* with the vCPUs and DIMMs that QEMU lacks now. Changes nothing.

    The size stays, so that a guest which has taken QEMU over can choose neither more nor less.
    """
    cpus = {index for index in running.ejected_cpus if index >= running.cpus}
    slots = {slot for slot in running.ejected_dimms if slot >= len(running.dimms)}
    base = 0
    try:
        if running.cpus > 1:
            places = await guest.execute("query-hotpluggable-cpus")
            # The vCPUs are all cores or all sockets.
            empty = {
                one["props"]["core-id"] + one["props"]["socket-id"]
                for one in places
                if "qom-path" not in one
            }
            cpus |= {index for index in range(1, running.cpus) if index in empty}
        if running.dimms:
            dimms = [one["data"] for one in await guest.execute("query-memory-devices")]
            addresses = {dimm["slot"]: int(dimm["addr"]) for dimm in dimms}
            slots |= {slot for slot in range(len(running.dimms)) if slot not in addresses}
            for slot in range(min(slots, default=len(running.dimms)), len(running.dimms)):
                if slot in addresses:
                    base = (addresses[slot] - sum(running.dimms[:slot])) % growth.MAX_ADDRESS
    except (KeyError, TypeError, ValueError):
        raise VmError(
            f"cannot list the vCPUs and DIMMs of {guest.name}",
            why="QEMU sent an invalid response",
            remedy=f"novacron vm restart {guest.name}",
        ) from None
    ejected = {"ejected_cpus": tuple(sorted(cpus)), "ejected_dimms": tuple(sorted(slots))}
    return running.model_copy(update={**ejected, "dimm_base": base})


async def follow(hypervisor: Hypervisor, guest: Guest, vm: Vm) -> Hardware:
    """Record what the guest has ejected, free those DIMMs' memory, and return the hardware.

    The caller is the VM's task, or holds ``guest.ejection_lock`` and has seen that there is none:
    a migration must not lose a RAM block.
    """
    recorded = await hypervisor.hardware(vm)
    running = await observe(guest, recorded)
    if running != recorded:
        await hypervisor.record_ejected(vm, running)
    for name in growth.ejected_names(running):
        if name not in growth.ejected_names(recorded):
            log.warning("guest has ejected %s", name, extra={"vm": vm.name})
    if running.missing_dimms:
        backends = {growth.dimm_ram_id(slot) for slot in running.missing_dimms}
        for id in sorted(backends & await children(guest, "/objects")):
            await guest.execute("object-del", {"id": id})
    return running


async def follow_in_task(hypervisor: Hypervisor, guest: Guest, vm: Vm) -> Hardware:
    """:func:`follow`, for the task that holds the VM."""
    async with guest.ejection_lock:
        return await follow(hypervisor, guest, vm)


async def is_damaged(guest: Guest, running: Hardware) -> bool:
    """Return whether an emulating QEMU has kept the address space of an ejected vCPU.

    A migration then waits for that vCPU for ever, and a new device corrupts QEMU's heap. The fix is
    QEMU's "Destroy all CPU AddressSpaces on unrealize", which a version number does not prove.
    """
    if not running.missing_cpus or (await guest.execute("query-kvm"))["enabled"]:
        return False
    may_release = await query_version(guest) >= RELEASES_VCPUS_VERSION
    with stalls.stopwatch() as waiting:
        while True:
            tree = await guest.execute("human-monitor-command", {"command-line": "info mtree"})
            if str(tree).count("address-space: cpu-memory-") <= running.present_cpus:
                return False
            if not may_release or waiting.elapsed_seconds > RELEASE_SECONDS:
                return True
            await trio.sleep(POLL_SECONDS)


async def check_undamaged(guest: Guest, running: Hardware, what: str, remedy: str) -> None:
    """Raise VmConflictError if QEMU would not survive a migration, a save or a hot plug."""
    if await is_damaged(guest, running):
        raise VmConflictError(what, why=DAMAGE, remedy=remedy)


async def plug_again(hypervisor: Hypervisor, guest: Guest, vm: Vm, running: Hardware) -> Hardware:
    """Give back what the guest has ejected, unless the spec of *vm* wants less. Idempotent.

    Ejected last DIMMs are only cut off the record, so that they return in steps, as a growth.
    The others keep their sizes, and so return only if the guest can afford them.
    """
    if not (running.missing_cpus or running.missing_dimms):
        return running
    what, remedy = f"cannot grow {vm.name}", f"novacron vm restart {vm.name}"
    await check_undamaged(guest, running, what, remedy)
    try:
        for index in running.missing_cpus if vm.cpus >= running.cpus else ():
            await guest.execute("device_add", growth.vcpu_arguments(running, index))
        if running.missing_dimms and vm.memory_bytes >= running.memory_bytes:
            cut = running.trimmed()
            running = running.model_copy(
                update={"dimms": cut.dimms, "memory_bytes": cut.memory_bytes}
            )
            await hypervisor.record_size(guest, running)
            lacking_bytes = running.memory_bytes - running.present_memory_bytes
            is_affordable = lacking_bytes and await can_afford(guest, running, lacking_bytes)
            # From the lowest slot on, so that the first free address is each one's own.
            for slot in running.missing_dimms if is_affordable else ():
                await add_dimm(hypervisor, guest, running, slot)
    finally:
        guest.device_changes += 1
    guest.set_size(running := await follow_in_task(hypervisor, guest, vm))
    return running


@contextlib.asynccontextmanager
async def watching(
    guest: Guest, described: Hardware, what: str
) -> AsyncIterator[Callable[[], Awaitable[None]]]:
    """End the block, which copies the guest's state, with GuestEjectedError if it ejects a device.

    Events come late, so await the yielded check once the guest is paused for good. A PCI device
    counts too, because QEMU would wait for the rest of its ROM.
    """
    seen, devices = guest.device_changes, await device_ids(guest)
    ejected: list[str] = []
    watch = trio.CancelScope()

    async def look(*, at_pci: bool = True) -> bool:
        before = growth.ejected_names(described)
        names = growth.ejected_names(await observe(guest, described))
        ejected[:] = [name for name in names if name not in before]
        if at_pci and not ejected and devices - await device_ids(guest):
            ejected.append("a PCI device")
        return bool(ejected)

    def ejected_error() -> GuestEjectedError:
        return GuestEjectedError(
            what, why=f"the guest has ejected {' and '.join(ejected)} meanwhile", remedy="try again"
        )

    async def check_paused() -> None:
        watch.cancel()
        if await look(at_pci=False):
            raise ejected_error()

    async def cancel_at_ejection(block: trio.CancelScope) -> None:
        nonlocal seen
        with watch:
            while True:
                while seen == guest.device_changes:
                    await guest.next_event.wait()
                seen = guest.device_changes
                with contextlib.suppress(VmError):  # The block reports a QEMU that fails.
                    if await look() and not watch.cancel_called:
                        block.cancel()
                        return

    if await look(at_pci=False):
        raise ejected_error()
    failure: Exception | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel_at_ejection, nursery.cancel_scope)
        try:
            yield check_paused
        except Exception as exc:
            failure = exc  # Raised below: the nursery would wrap it in a group.
        is_past_check = watch.cancel_called
        watch.cancel()
        if failure is not None and not is_past_check and not guest.ended.is_set():
            # The stream can break before the event comes.
            with contextlib.suppress(VmError), stalls.move_on_after(RELEASE_SECONDS):
                await look()
    if ejected and (failure is not None or nursery.cancel_scope.cancel_called):
        raise ejected_error() from failure
    if failure is not None:
        raise failure
