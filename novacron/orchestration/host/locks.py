"""QEMU's image locks on a VM's volumes, which keep out a second writer."""

from __future__ import annotations

import logging
from typing import Final

import trio

from novacron.orchestration.frame.containment import contained
from novacron.orchestration.host import run_state
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.run_table import RunTable
from novacron.pacing.retry import backoff_delays
from novacron.tasks.queue import Tasks
from novacron.vm.devices.registry import drive_of, state_files, writable_disks
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import Volume, owned_pools

log = logging.getLogger("novacron.vm")

RETRY_SECONDS: Final = 5.0
MAX_RETRY_SECONDS: Final = 300.0


async def locked_volume(pools: Pools, vm: Vm) -> Volume | None:
    """Return a volume of *vm* that a QEMU on any host has locked, if any. Raises VmError."""
    for pool in sorted(owned_pools(vm)):
        driver = driver_for(pools, pool)
        names = [*await driver.list_vm_volumes(vm.id)]
        names += [file.file for file in state_files(vm) if file.pool == pool]
        for name in names:
            if await driver.is_volume_locked(name):
                return Volume(pool, name)
    return None


async def acquire_locks(pools: Pools, vm: Vm, guest: Guest) -> bool:
    """Lock the images of a VM started without locks; False if one is held. Raises VmError."""
    nodes = [(disk.pool, drive_of(disk).node_name) for disk in writable_disks(vm)]
    nodes += [(file.pool, file.node) for file in state_files(vm)]
    for pool in sorted({pool for pool, _ in nodes}):
        own = [node for its_pool, node in nodes if its_pool == pool]
        if not await driver_for(pools, pool).acquire_qemu_image_locks(guest, own):
            return False
    return True


class MissingLocks:
    """Acquires the locks that a fail-over has skipped, once the former QEMU's are gone."""

    def __init__(self, inventory: Inventory, pools: Pools, tasks: Tasks, states: RunTable) -> None:
        self._inventory = inventory
        self._pools = pools
        self._tasks = tasks
        self._states = states

    async def acquire_when_free(self, guest: Guest) -> None:
        delays = backoff_delays(RETRY_SECONDS, MAX_RETRY_SECONDS)
        while True:
            with trio.move_on_after(next(delays)):
                await guest.ended.wait()
                return
            with contained("restore the image locks of a VM", guest.name):
                if await self._try_acquire(guest):
                    return
                # Back off only after an error, so that errors do not flood the log.
                delays = backoff_delays(RETRY_SECONDS, MAX_RETRY_SECONDS)

    async def _try_acquire(self, guest: Guest) -> bool:
        vm = self._inventory.vms.get(guest.id)
        if vm is None or vm.taken is None or vm.taken.locks:
            return True
        if self._tasks.busy(vm.id) or self._states.get(vm.id).is_acquiring_locks:
            return False
        # A QEMU frozen by fencing shows as paused, but does not respond.
        if vm.is_migrating or guest.freeze_reason or guest.state not in ("running", "paused"):
            return False
        with self._states.during(
            vm.id, run_state.begin_acquiring_locks, run_state.end_acquiring_locks
        ):
            if not await acquire_locks(self._pools, vm, guest):
                return False
            await self._inventory.update(vm.id, taken=vm.taken.model_copy(update={"locks": True}))
        log.info("VM reacquired its image locks", extra={"vm": vm.name})
        return True
