"""The agent: holds this node's machines to what their operators want, from READY on."""

from __future__ import annotations

import contextlib
import logging
from functools import partial
from itertools import takewhile

import trio

from novacron.config.schema import OrchestrationSettings
from novacron.database.host_records import HostRecords
from novacron.orchestration.containment import contained
from novacron.orchestration.tasks.queue import BeforeTask, Task, Tasks
from novacron.orchestration.vms.autostart import Autostart
from novacron.orchestration.vms.fence import Fence
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power
from novacron.units import MIB
from novacron.vm.errors import VmError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu import console_log, error_log
from novacron.vm.qemu.command_line import CONSOLE_LOG
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools, pools_of

log = logging.getLogger("novacron.agent")

LOOK = 2.0
"""Seconds between two looks at machines that wait for space."""
ROOM = 64 * MIB
"""Bytes that must be free before a VM that ran out of space resumes, or a twentieth of a small
pool; doubled each time it does so again, so that a disk that stays nearly full does not make it stop
and go."""
MOST_DOUBLINGS = 6
TRIM_INTERVAL_SECONDS = 10.0

WITHOUT_POOL = frozenset({"vm.stop", "vm.settle"})
"""The tasks that run on a VM although one of its pools is absent."""


class Agent:
    def __init__(
        self,
        pools: Pools,
        inventory: Inventory,
        hypervisor: Hypervisor,
        power: Power,
        tasks: Tasks,
        records: HostRecords,
        settings: OrchestrationSettings,
        fence: Fence,
    ) -> None:
        self._pools = pools
        self._inventory = inventory
        self._hypervisor = hypervisor
        self._power = power
        self._tasks = tasks
        self._fence = fence
        self._autostart = Autostart(inventory, hypervisor, power, tasks, records, settings, fence)
        self._full: dict[str, tuple[float, int]] = {}
        """Machine id to when it last ran out of space, and how often it has."""

    async def run(self, nursery: trio.Nursery, before_task: BeforeTask) -> None:
        """Start what is to run, then keep looking after it."""
        # Before tasks run: an interrupted one may want a VM that is about to be started.
        missing = await self._autostart.plan()
        await self._tasks.run(nursery, partial(self._before_task, before_task), self._confirm_owner)
        nursery.start_soon(self._autostart.start_all, missing)
        nursery.start_soon(self._give_space_back)
        nursery.start_soon(self._trim_logs)

    async def _before_task(self, then: BeforeTask, task: Task) -> None:
        """Keep *task* behind what works on its VM without holding it in the queue."""
        if task.overtakes:
            return
        for id in task.holds:
            for earlier in takewhile(lambda one: one.id != task.id, self._tasks.active(id)):
                if earlier.overtakes:
                    with contextlib.suppress(KeyError):  # ended and forgotten meanwhile
                        await self._tasks.ended(earlier.id)
            await self._power.wait_automatic_start(id)
            if (vm := self._inventory.machines.get(id)) and task.kind not in WITHOUT_POOL:
                await self._pools.require_present(pools_of(vm, self._inventory.images))
        await self._confirm_owner(task)
        await then(task)

    async def _confirm_owner(self, task: Task) -> None:
        for id in task.holds:
            await self._fence.confirm_owner(id)

    # --- Full disks ------------------------------------------------------------------------------

    async def _give_space_back(self) -> None:
        """Resume the VMs that a full pool paused, once it has space."""
        while True:
            await trio.sleep(LOOK)
            for id, guest in list(self._power.guests.items()):
                if guest.full is None:
                    continue
                machine = self._inventory.machines.get(id)
                # One that is being handed over may be running on the other node.
                if machine is not None and not (machine.move and machine.move.state == "leaving"):
                    with contained("resume a VM that ran out of space", machine.name):
                        await self._try_again(machine, guest)

    async def _try_again(self, machine: Vm, guest: Guest) -> None:
        name = guest.full
        disk = next((disk for disk in machine.disks if disk.name == name), None)
        if disk is None:
            return
        since, times = self._full.get(machine.id, (0.0, 0))
        if guest.full_since != since:
            times = min(times + 1, MOST_DOUBLINGS)
            self._full[machine.id] = guest.full_since, times
            log.warning(
                "VM paused: no space left for its disk %s in the pool %s",
                name,
                disk.pool,
                extra={"vm": machine.name},
            )
        try:
            size, free = await self._pools.space(self._pools.get(disk.pool))
        except VmError:
            return
        if free >= min(ROOM, size // 20) * 2 ** (times - 1):
            with contextlib.suppress(VmError):
                await guest.resume()
                log.info("VM resumed: its pool has space again", extra={"vm": machine.name})

    # --- Consoles --------------------------------------------------------------------------------

    async def _trim_logs(self) -> None:
        """A guest decides how much its console and its QEMU print."""
        while True:
            await trio.sleep(TRIM_INTERVAL_SECONDS)
            for id in list(self._power.guests):
                for name in (CONSOLE_LOG, error_log.NAME):
                    path = self._hypervisor.directory(id) / name
                    with contextlib.suppress(OSError):
                        await trio.to_thread.run_sync(console_log.trim, path)
