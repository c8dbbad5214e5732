"""Shuts down the guests before the host powers off.

This runs after the node has stopped, so it works after a crash or hang, and nothing can restart a
guest or migrate one here. The records still say which VMs should run, so they start at boot.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from pathlib import Path
from typing import Final, Literal, Protocol

import trio

from novacron.config.schema import OrchestrationSettings, VmSettings
from novacron.data_directory import DataDirectory
from novacron.database.host_records import HostRecords, Remove
from novacron.errors import DatabaseError
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.host.power import PRESS_INTERVAL_SECONDS
from novacron.pacing import stalls
from novacron.record import Record
from novacron.tasks.stored_records import load_records
from novacron.vm.errors import VmError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu import local_processes, volume_switch
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.backup_chains import restoring_disks
from novacron.vm.storage.pools import Pools

log = logging.getLogger("novacron.vm")

TOTAL_SECONDS: Final = 420.0
"""For all guests together; below novacron-guests.service's TimeoutStopSec= and the ten minutes for
which a stopped node retains its fail-over VMs."""
EXIT_SECONDS: Final = 10.0
"""Time for QEMU to flush its disks and exit, and again for a killed QEMU to disappear."""


class ShutdownOutcome(Record):
    name: str
    result: Literal["shut_down", "powered_off", "still_running"]
    why: str = ""
    """Why the VM did not shut down cleanly."""


async def shut_down_guests(
    vm_settings: VmSettings,
    settings: OrchestrationSettings,
    data: DataDirectory,
    report: Callable[[ShutdownOutcome], None],
    serve_disks: Callable[[DataDirectory, Vm, Path], Awaitable[None]],
) -> None:
    """Shut down every VM of the stopped node in *data*, calling *report* as each one exits.

    *serve_disks* runs meanwhile for each VM in a live restore or an import, with its run directory.
    """
    pools = Pools(vm_settings, data)
    hypervisor = Hypervisor(vm_settings, data, pools, local_processes, lambda guest: None)
    vms = await _read_records(data)
    guests = {
        id: hypervisor.adopt(vms.get(id) or _placeholder_vm(id), process)
        for id, process in (await hypervisor.find_all()).items()
        if await hypervisor.is_ours(process)
    }
    first = dependents(vms.values())
    done = {id: trio.Event() for id in guests}
    timeout_seconds = settings.shutdown_timeout

    async def shut_down_guest(guest: Guest) -> None:
        # However long the dependency chain, each guest gets its full timeout.
        with trio.move_on_after(max(0.0, TOTAL_SECONDS - timeout_seconds)):
            for id in first.get(guest.id, set()) & done.keys():
                await done[id].wait()
        why = "the guest could not be asked to shut down"
        with contained("shut down a guest", guest.name):
            why = await request_shutdown(guest, vms.get(guest.id), timeout_seconds)
        if why:
            await power_off(guest)
        is_clean = not why and await _guest_exited_cleanly(guest, hypervisor)
        report(outcome_of(guest, why, is_clean=is_clean))
        done[guest.id].set()

    async def serve_disks_of(vm: Vm) -> None:
        with contained("serve the disks that are still being copied", vm.name):
            await serve_disks(data, vm, hypervisor.directory(vm.id))

    async with trio.open_nursery() as nursery:
        for guest in guests.values():
            if guest.id in vms and restoring_disks(vms[guest.id]):
                nursery.start_soon(serve_disks_of, vms[guest.id])
            nursery.start_soon(guest.supervise)
            nursery.start_soon(shut_down_guest, guest)
        for event in done.values():
            await event.wait()
        nursery.cancel_scope.cancel()


def outcome_of(guest: Guest, why: str, *, is_clean: bool) -> ShutdownOutcome:
    """Return how *guest* has ended; *why* is the reason for which it was powered off, if it was."""
    if not why and not is_clean:
        why = "QEMU exited before the guest shut down"
    if not guest.ended.is_set():
        why = f"{why}, and QEMU (pid {guest.process.pid}) cannot be killed"
        return ShutdownOutcome(guest.name, "still_running", why)
    return ShutdownOutcome(guest.name, "powered_off" if why else "shut_down", why)


class _Ordered(Protocol):
    @property
    def id(self) -> str: ...

    @property
    def name(self) -> str: ...

    @property
    def after(self) -> tuple[str, ...]: ...


def dependents(vms: Collection[_Ordered]) -> dict[str, set[str]]:
    """Map each VM id to the VMs that transitively start ``after`` it, excluding cycles."""
    by_name = {vm.name: vm for vm in vms}
    needs: dict[str, set[str]] = {}
    for vm in vms:
        found = needs[vm.id] = set()
        names = list(vm.after)
        while names:
            other = by_name.get(names.pop())
            if other is not None and other.id not in found:
                found.add(other.id)
                names += other.after
    return {id: {other for other in needs if id in needs[other]} - needs[id] for id in needs}


async def _read_records(data: DataDirectory) -> Mapping[str, Vm]:
    """Load the VM records by id. A database error loses only the shutdown order."""
    records = HostRecords(data.root / "vm" / "state.db", data)
    vms: list[Vm] = []
    try:
        for notice in await records.open():
            log.warning(notice)
        vms, unreadable = await load_records(records, "machine", Vm, "VM")
        for record in unreadable:
            log.warning(record.notice)
        # The node's next start counts as a boot even with the same kernel, as in a soft reboot.
        await records.apply(Remove("host_boot", "host"))
    except DatabaseError as exc:
        log.warning("cannot access the VM records; guests may shut down in any order: %s", exc)
    finally:
        await records.close()
    return {vm.id: vm for vm in vms}


def _placeholder_vm(id: str) -> Vm:
    """Return a minimal VM record for a QEMU process that has none."""
    return Vm(id=id, name=id, memory_bytes=0)


async def request_shutdown(guest: Guest, vm: Vm | None, timeout_seconds: float) -> str:
    """Press the power button until QEMU exits; return why it did not, or an empty string."""
    if vm is not None and vm.move is not None and not vm.move.has_arrived:
        return f"the VM is being migrated and may be running on {vm.move.node_name}"
    if vm is not None and vm.importing is not None and vm.importing.halted:
        return f"its import from source {vm.importing.source} was halted"
    with stalls.move_on_after(timeout_seconds):
        while not guest.ended.is_set():
            if guest.is_frozen:
                return "QEMU is frozen by fencing, because another node may have taken over the VM"
            with contextlib.suppress(VmError):
                await guest.wait_connected(PRESS_INTERVAL_SECONDS)
                if why := await _press_power_button(guest, may_resume=vm is not None):
                    return why
            with trio.move_on_after(PRESS_INTERVAL_SECONDS):
                await guest.ended.wait()
    return (
        "" if guest.ended.is_set() else f"the guest did not shut down within {timeout_seconds:g} s"
    )


async def _guest_exited_cleanly(guest: Guest, hypervisor: Hypervisor) -> bool:
    if guest.shut_down or guest.panicked:
        return not guest.panicked
    # QEMU may exit before its last event is read.
    with stalls.move_on_after(EXIT_SECONDS), contextlib.suppress(VmError):
        return await hypervisor.exit_status(guest.id) == "exit 0"
    return False


async def _press_power_button(guest: Guest, *, may_resume: bool) -> str:
    """Send an ACPI shutdown request; return why the guest cannot react, or an empty string."""
    status = (await guest.execute("query-status"))["status"]
    if status in ("prelaunch", "inmigrate"):
        return "the guest had not started"
    if status != "running":
        if not may_resume:
            return "the VM is paused and has no record, so it may be running on another node"
        if volume_switch.is_under_way(guest.directory):
            return volume_switch.REASON
        # A migration or snapshot interrupted by the node's stop blocks the guest from resuming.
        await guest.execute("migrate_cancel")
        guest.must_stay_paused = False
        await guest.resume()
    await guest.request_shutdown()
    return ""


async def power_off(guest: Guest) -> None:
    """Force QEMU to exit without ever thawing it: a fenced VM must not write again."""
    if not guest.is_frozen:
        with stalls.move_on_after(EXIT_SECONDS):
            with contextlib.suppress(VmError):
                await guest.wait_connected(EXIT_SECONDS)
                # As in Guest.terminate, a QEMU with failed disks must not flush them.
                await (guest.kill() if guest.disk_errors.failed else guest.execute("quit"))
            await guest.ended.wait()
    await guest.kill()
    with stalls.move_on_after(EXIT_SECONDS):
        await guest.ended.wait()
