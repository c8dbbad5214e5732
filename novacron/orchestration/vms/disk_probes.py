"""Finds disks that fail before their guests do, by reading through QEMU's own descriptors.

A fresh open works after NFS has lost a host's locks, and an idle guest would go on without them.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import Any, Final
from weakref import WeakSet

import trio

from novacron.orchestration.frame.controller import UNLIMITED, WHOLE, Controller
from novacron.orchestration.host import Host
from novacron.pacing import stalls
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmError
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import block_nodes
from novacron.vm.storage.drivers import driver_for

INTERVAL_SECONDS: Final = 30.0
FIRST_SECONDS: Final = 2.0
READ_SECONDS: Final = 5.0
POLL_SECONDS: Final = 0.1
_FAILURES: Final = ("failed_rd_operations", "failed_wr_operations", "failed_flush_operations")
_BAD_RESPONSES: Final = (VmError, OSError, AttributeError, LookupError, TypeError, ValueError)


class DiskProbes:
    def __init__(self, host: Host) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._tasks = host.tasks
        self._known: WeakSet[Guest] = WeakSet()
        self.controller = Controller(
            "check the open disks of VMs",
            self._check,
            keys=self._keys,
            after=partial(trio.sleep, FIRST_SECONDS),
            resync=INTERVAL_SECONDS,
            workers=UNLIMITED,
        )

    def _is_due(self, guest: Guest) -> bool:
        is_busy = self._tasks.busy(guest.id) or guest.freeze_reason or guest.disk_errors.failed
        return guest.state == "running" and not is_busy and self._power.is_in_use(guest)

    def _keys(self) -> list[str]:
        pools = self._pools.all() if self._power.all_guests() else ()
        return [
            WHOLE,
            *(one.name for one in pools if one.shared and one.capabilities.on_file_system),
        ]

    def _due_guests(self) -> list[tuple[Vm, Guest]]:
        vms = self._inventory.vms
        return [
            (vms[guest.id], guest)
            for guest in self._power.all_guests()
            if guest.id in vms and self._is_due(guest)
        ]

    async def _check(self, key: str) -> None:
        """The key is a shared directory, or :data:`WHOLE` for the guests that are new to the node."""
        async with trio.open_nursery() as nursery:
            if key == WHOLE:
                for vm, guest in self._due_guests():
                    if guest not in self._known:
                        nursery.start_soon(self._meet, vm, guest)
            elif self._disks_in(key) and await self._responds(key):
                for guest, disk in self._disks_in(key):
                    nursery.start_soon(_probe, guest, disk)

    async def _meet(self, vm: Vm, guest: Guest) -> None:
        with contextlib.suppress(*_BAD_RESPONSES):  # The next pass tries again.
            await _note_earlier_errors(vm, guest)
            self._known.add(guest)

    def _disks_in(self, pool: str) -> list[tuple[Guest, Disk]]:
        return [
            (guest, disk)
            for vm, guest in self._due_guests()
            for disk in writable_disks(vm)
            if disk.pool == pool and not disk.restoring
        ]

    async def _responds(self, pool: str) -> bool:
        """A read that hangs would hold up its guest's next pause. Other checks report the pool."""
        with contextlib.suppress(VmError, OSError):
            if not self._pools.absence_error([pool]):
                return not await driver_for(self._pools, pool).why_unreachable(writes=False)
        return False


async def _blocks(guest: Guest) -> dict[str, Any]:
    blocks = await guest.execute("query-blockstats", wait_while_busy=False)
    return {block_nodes.disk_name(one): one for one in blocks}


async def _note_earlier_errors(vm: Vm, guest: Guest) -> None:
    """Name the errors that a QEMU of an earlier release has passed on while no node listened.

    They may be months old, so they are no reason for a repair, which can be a restart.
    """
    blocks = await _blocks(guest)
    for disk in writable_disks(vm):
        if (block := blocks.get(disk.name)) and any(block["stats"][name] for name in _FAILURES):
            device = {"path": block["qdev"], "property": "rerror"}
            if await guest.execute("qom-get", device, wait_while_busy=False) != "stop":
                guest.disk_errors.reported.add(disk.name)
                guest.set_disk_outlook(guest.disk_errors.outlook)


async def _probe(guest: Guest, disk: Disk) -> None:
    with contextlib.suppress(*_BAD_RESPONSES):  # The next pass tries again.
        if await _fails_to_read(guest, disk):
            guest.disk_errors.failed.setdefault(disk.name, False)
            guest.set_disk_outlook(guest.disk_errors.outlook)


async def _fails_to_read(guest: Guest, disk: Disk) -> bool:
    """Read the disk's first block beside the guest's requests. QEMU only counts the outcome."""
    block = (await _blocks(guest))[disk.name]
    line = {"command-line": f'qemu-io -d {block["qdev"]} "aio_read -q 0 4096"'}
    await guest.execute("human-monitor-command", line, wait_while_busy=False)
    with stalls.move_on_after(READ_SECONDS):
        while True:
            await trio.sleep(POLL_SECONDS)
            stats = (await _blocks(guest))[disk.name]["stats"]
            if stats["failed_rd_operations"] > block["stats"]["failed_rd_operations"]:
                return True
            if stats["rd_operations"] > block["stats"]["rd_operations"]:
                break
    return False
