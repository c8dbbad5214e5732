"""Keeps a VM that another host has surrendered from using files which that host may still write."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable
from weakref import WeakValueDictionary

import trio

from novacron.orchestration.host import Host
from novacron.vm.devices.registry import state_files, writable_disks
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools

log = logging.getLogger("novacron.failover")


def exposed_volumes(pools: Pools, vm: Vm) -> dict[str, list[str]]:
    """Return what the VM's QEMU writes, by the pools that cannot lock a former QEMU out."""
    written = [(disk.pool, disk.file) for disk in writable_disks(vm)]
    written += [(file.pool, file.file) for file in state_files(vm)]
    found = defaultdict(list)
    for pool, name in written:
        if not pools.get(pool).capabilities.fences_writers:
            found[pool].append(name)
    return found


class LateWrites:
    """*confirm_lease* takes a VM's id and name, and raises VmError if another node may have it."""

    def __init__(self, host: Host, confirm_lease: Callable[[str, str], Awaitable[None]]) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._hypervisor = host.hypervisor
        self._confirm_lease = confirm_lease
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()

    def _exposed_vm(self, id: str) -> Vm | None:
        vm = self._inventory.vms.get(id)
        return vm if vm and vm.taken and vm.taken.late_writes else None

    async def shut_out(self, id: str) -> None:
        """Make the VM's volumes safe from its former host, if necessary. Raises VmError."""
        if self._exposed_vm(id) is None:
            return
        async with self._locks.setdefault(id, trio.Lock()):
            if (vm := self._exposed_vm(id)) is None:
                return
            try:
                await self._replace_volumes(vm)
            finally:
                self._power.waiting.pop(id, None)
            await self._inventory.modify(id, lambda now: _without_late_writes(now, vm))

    async def _replace_volumes(self, vm: Vm) -> None:
        assert vm.taken is not None

        async def confirm() -> None:
            await self._confirm_lease(vm.id, vm.name)
            _check_same_stay(self._inventory.vms.get(vm.id), vm)

        await confirm()
        if await self._hypervisor.find_own(vm.id) is not None:
            # It would go on writing to the files that are replaced.
            raise VmConflictError(
                f"{vm.name} is already running",
                remedy=f"stop it first: novacron vm stop --force {vm.name}",
            )
        for pool, names in exposed_volumes(self._pools, vm).items():
            why = f"copying the VM's disks in pool {pool}, since {vm.taken.node_name} may still write to them"
            self._power.waiting[vm.id] = why
            log.warning("%s", why, extra={"vm": vm.name})
            await driver_for(self._pools, pool).shut_out_late_writes(vm.id, names, confirm)


def _check_same_stay(now: Vm | None, before: Vm) -> None:
    if now is None or now.generation != before.generation:
        raise VmConflictError(
            f"{before.name} is no longer on this node",
            why="it has failed over to another node",
            remedy="find the VM with `novacron vm list`",
        )


def _without_late_writes(now: Vm, before: Vm) -> Vm:
    _check_same_stay(now, before)
    taken = now.taken and now.taken.model_copy(update={"late_writes": False})
    return now.model_copy(update={"taken": taken})
