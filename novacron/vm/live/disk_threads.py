"""The I/O threads of a running QEMU's disks. :mod:`novacron.vm.qemu.io_threads` has the rules."""

from __future__ import annotations

import contextlib
from typing import Any

from novacron.pacing.timeouts import hang_timeout
from novacron.vm.devices.registry import drive_of, writable_disks
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu import io_threads
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.spec import Disk, Hardware, Vm
from novacron.vm.storage.pools import Pools

VIEW_TIMEOUT_SECONDS = hang_timeout(2.0)


async def add_thread(pools: Pools, guest: Guest, running: Hardware, disk: Disk) -> dict[str, str]:
    """Start the thread that a new *disk* is to have, if any; return its device's arguments for it."""
    if not (running.io_threads and io_threads.has_one(running, disk, pools, await _version(guest))):
        return {}
    id = io_threads.object_id(disk)
    # That of an earlier disk in this slot has stayed.
    if all(one["id"] != id for one in await guest.execute("query-iothreads")):
        await guest.execute("object-add", {"qom-type": "iothread", "id": id})
    return {"iothread": id}


async def has_thread(guest: Guest, disk: Disk, **options: Any) -> bool:
    device = {"path": f"/machine/peripheral/{drive_of(disk).device_id}", "property": "iothread"}
    try:
        return bool(await guest.execute("qom-get", device, **options))
    except QmpError:
        return False  # It is not virtio, or the guest has ejected it.


async def check_move(pools: Pools, guest: Guest, disk: Disk, pool: str) -> None:
    """Raise VmConflictError if the thread of *disk* would then serve a *pool* that is unfit."""
    is_unfit = not io_threads.pool_takes_them(pools, pool)
    if is_unfit and io_threads.pool_takes_them(pools, disk.pool) and await has_thread(guest, disk):
        raise VmConflictError(
            f"cannot move disk {disk.name} of {guest.name} to pool {pool}",
            why=f"the disk has an I/O thread: {io_threads.WHY_NOT_IN_POOL}",
            remedy=f"stop the VM, or restart it after `novacron vm edit {guest.name} --no-io-threads`",
        )


async def describe_missing_threads(hypervisor: Hypervisor, vm: Vm, guest: Guest | None) -> str:
    """Return which disks lack the I/O thread that the VM's setting asks for, and why; or empty."""
    if guest is None or not vm.io_threads:
        return ""
    running, pools = await hypervisor.hardware(vm), hypervisor.pools
    names: dict[str, list[str]] = {}
    # A QEMU that waits for a pool must not hold up the VM's view.
    brief: dict[str, Any] = {"within": VIEW_TIMEOUT_SECONDS, "wait_while_busy": False}
    with contextlib.suppress(VmError):
        for disk in writable_disks(running):
            if not await has_thread(guest, disk, **brief):
                why = io_threads.why_none(disk, pools, await _version(guest, **brief))
                names.setdefault(why or "the next start adds it", []).append(disk.name)
    return "; ".join(f"no I/O thread for {', '.join(disks)}: {why}" for why, disks in names.items())


async def _version(guest: Guest, **options: Any) -> tuple[int, int]:
    """The package may have been upgraded since this QEMU started."""
    version = (await guest.execute("query-version", **options))["qemu"]
    return version["major"], version["minor"]
