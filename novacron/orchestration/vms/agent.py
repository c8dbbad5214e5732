"""The VM agent: keeps this node's VMs in their desired state once the node is READY."""

from __future__ import annotations

import contextlib
import logging
from functools import partial
from itertools import takewhile

import trio

from novacron.config.schema import OrchestrationSettings
from novacron.orchestration.frame.controller import Controller, leave_loop
from novacron.orchestration.host import Host, unfinished_disks
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.vm_tag import check_task
from novacron.orchestration.vms.autostart import Autostart
from novacron.orchestration.vms.disk_guard import DiskGuard, current_task
from novacron.orchestration.vms.stalled_guests import StalledGuests
from novacron.tasks.queue import Task
from novacron.tasks.record import ENDED
from novacron.units import MIB, VmId
from novacron.vm.errors import VmError
from novacron.vm.qemu import console_log, error_log
from novacron.vm.qemu.command_line import CONSOLE_LOG
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.given_up import give_up_if_scrapped
from novacron.vm.storage.pools import pools_of
from novacron.vm.storage.volumes import owned_pools

log = logging.getLogger("novacron.agent")

SPACE_POLL_SECONDS = 2.0
MIN_FREE_BYTES = 64 * MIB
"""Free space needed to resume a VM that ran out of space (at most 5 % of the pool).
Doubles on each repeat, so that a nearly full pool does not make the VM flap."""
MAX_DOUBLINGS = 6
TRIM_INTERVAL_SECONDS = 10.0


class Agent:
    def __init__(
        self,
        host: Host,
        settings: OrchestrationSettings,
        fence: Fence,
        disk_guard: DiskGuard,
        stalled: StalledGuests,
    ) -> None:
        self._stalled = stalled
        self._disk_guard = disk_guard
        self._pools = host.pools
        self._inventory = host.inventory
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._tasks = host.tasks
        self._fence = fence
        self.autostart = Autostart(host, settings, fence)
        self._out_of_space: dict[str, tuple[float, int]] = {}
        """By VM id: when the VM last ran out of space, and how many times."""
        self.space_controller = Controller(
            "resume VMs that ran out of space",
            self._resume_out_of_space_vm,
            keys=lambda: [
                guest.id for guest in host.power.all_guests() if guest.full_disk is not None
            ],
            resync=SPACE_POLL_SECONDS,
        )
        self.log_controller = Controller(
            "trim the logs of VMs",
            self._trim_logs,
            after=partial(trio.sleep, TRIM_INTERVAL_SECONDS),
        )

    async def start(self, nursery: trio.Nursery) -> None:
        """Roll back interrupted tasks, then run tasks and automatic starts in *nursery*."""
        # Plan before tasks run: an interrupted task may need a VM that is about to be started.
        missing = await self.autostart.plan()
        await self._tasks.run(nursery, self._before_task, self._confirm_vm_ownership)
        nursery.start_soon(self.autostart.start_all, missing)

    async def _before_task(self, task: Task) -> None:
        """Delay *task* until overtaking tasks and automatic starts of its VMs have finished."""
        leave_loop()
        current_task.set(task.id)
        if task.if_match and task.state not in ENDED:
            await check_task(task, self._inventory)
        if task.overtakes:
            return
        for id in map(VmId, task.holds):
            for earlier in takewhile(lambda one: one.id != task.id, self._tasks.active(id)):
                if earlier.overtakes:
                    with contextlib.suppress(KeyError):  # already ended and pruned
                        await self._tasks.wait_ended(earlier.id)
            await self._power.wait_automatic_start(id)
            # Also that of a fail-over: the task would change the disks as those of a stopped VM.
            await self._power.wait_launched(id)
            if (vm := self._inventory.vms.get(id)) and task.holding.pools != "none":
                unfinished_disks.check_task(task, vm)
                if task.holding.pools == "not scrapped":
                    await self._give_up_scrapped_pools(vm)
                needed = pools_of(vm, self._inventory.images)
                if task.holding.pools != "all":
                    needed -= self._pools.given_up
                if task.state in ENDED and (absent := self._pools.absence_error(needed)):
                    # A rollback's retries must not hold the VM while a hung pool times out.
                    raise absent.with_traceback(None)
                await self._pools.require_present(needed)
                await self._stalled.check_task(task, vm)
        await self._confirm_vm_ownership(task)
        await self._fence.before_task(task)

    async def _give_up_scrapped_pools(self, vm: Vm) -> None:
        pools, inventory = self._pools, self._inventory
        for name in owned_pools(vm) - {*pools.configured(), *pools.given_up}:
            await give_up_if_scrapped(pools, name, list(inventory.vms.values()), inventory.images)

    async def _confirm_vm_ownership(self, task: Task) -> None:
        for id in map(VmId, task.holds):
            await self._fence.confirm_owner(id)

    async def _resume_out_of_space_vm(self, id: VmId) -> None:
        """Resume a VM that was paused by a full pool once that has free space."""
        vm, guest = self._inventory.vms.get(id), self._power.state(id).guest
        # A VM in migration hand-over may already be running on the destination.
        if vm is not None and guest is not None and not vm.is_leaving:
            await self._resume_if_space_free(vm, guest)

    async def _resume_if_space_free(self, vm: Vm, guest: Guest) -> None:
        name = guest.full_disk
        disk = next((disk for disk in vm.disks if disk.name == name), None)
        if disk is None:
            return
        since, times = self._out_of_space.get(vm.id, (0.0, 0))
        if guest.full_since != since:
            times = min(times + 1, MAX_DOUBLINGS)
            self._out_of_space[vm.id] = guest.full_since, times
            log.warning(
                "VM paused: no space left for disk %s in pool %s",
                name,
                disk.pool,
                extra={"vm": vm.name},
            )
        try:
            space = await self._pools.space(self._pools.get(disk.pool))
        except VmError:
            return
        if self._disk_guard.holds_back(vm):
            return
        if space.free_bytes >= min(MIN_FREE_BYTES, space.size_bytes // 20) * 2 ** (times - 1):
            with contextlib.suppress(VmError):
                await guest.resume()
                log.info("VM resumed: the storage pool has free space again", extra={"vm": vm.name})

    async def _trim_logs(self, key: str) -> float:
        """Trim console and QEMU logs, which a guest can grow without limit."""
        for guest in self._power.all_guests():
            for name in (CONSOLE_LOG, error_log.FILE_NAME):
                path = self._hypervisor.directory(guest.id) / name
                with contextlib.suppress(OSError):
                    await trio.to_thread.run_sync(console_log.trim, path)
        return TRIM_INTERVAL_SECONDS
