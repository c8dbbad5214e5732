"""The agent: holds this node's machines to what their operators want, from READY on."""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Sequence
from pathlib import Path

import trio

from novacron.config.schema import OrchestrationSettings
from novacron.database.host_records import HostRecords, Put
from novacron.errors import NovaCronError
from novacron.orchestration.tasks.queue import BeforeTask, Tasks
from novacron.orchestration.vms.admission import Admission
from novacron.orchestration.vms.fence import Fence
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power
from novacron.units import MIB
from novacron.vm.errors import VmError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.command_line import CONSOLE_LOG
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Stored, Vm

log = logging.getLogger("novacron.agent")

LOOK = 2.0
"""Seconds between two looks at machines that wait for space."""
ROOM = 64 * MIB
"""Bytes that must be free before a machine that ran out of space goes on, or a twentieth of a small
pool; doubled each time it does so again, so that a disk that stays nearly full does not make it stop
and go."""
MOST_DOUBLINGS = 6
CONSOLE_BYTES = 4 * MIB
"""At least this much of a console's log is kept; at twice that its beginning goes."""
TRIM = 60.0
READY_LOOK = 0.25

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


class _HostBoot(Stored):
    id: str


class Agent:
    def __init__(
        self,
        inventory: Inventory,
        hypervisor: Hypervisor,
        power: Power,
        admission: Admission,
        tasks: Tasks,
        records: HostRecords,
        settings: OrchestrationSettings,
        fence: Fence,
    ) -> None:
        self._inventory = inventory
        self._hypervisor = hypervisor
        self._power = power
        self._admission = admission
        self._tasks = tasks
        self._records = records
        self._settings = settings
        self._fence = fence
        self._interrupted: set[str] = set()
        """VMs that ran before the reboot and on which a task was working, such as the drain's migration."""
        self._full: dict[str, tuple[float, int]] = {}
        """Machine id to when it last ran out of space, and how often it has."""

    async def run(self, nursery: trio.Nursery, before_task: BeforeTask) -> None:
        """Start what is to run, then keep looking after it."""
        missing = await self._missing()
        # Before tasks: one that was cut off may want the machine that is about to be started.
        await self._tasks.run(nursery, before_task)
        nursery.start_soon(self._start_all, missing)
        nursery.start_soon(self._give_space_back)
        nursery.start_soon(self._trim_consoles)

    # --- With the node ---------------------------------------------------------------------------

    async def _missing(self) -> Sequence[Vm]:
        """Machines that do not run and should.

        After a restart of the host each is asked for its ``autostart``. After one of the node alone, a
        machine that ended meanwhile is treated by its ``restart``, as if the node had seen it.
        """
        boot = (await trio.to_thread.run_sync(_BOOT_ID.read_text)).strip()
        kept = [_HostBoot.model_validate_json(one) for one in await self._records.load("host_boot")]
        rebooted = not kept or kept[0].id != boot
        if rebooted:
            await self._records.apply(
                Put("host_boot", "host", None, _HostBoot(id=boot).model_dump_json())
            )
        found = []
        for machine in list(self._inventory.machines.values()):
            if machine.id in self._power.guests:
                continue
            if self._tasks.busy(machine.id):
                if rebooted and machine.wanted == "running" and machine.autostart != "never":
                    self._interrupted.add(machine.id)
                    found.append(machine)
                continue
            if rebooted:
                wanted = machine.autostart == "always" or (
                    machine.autostart == "last" and machine.wanted == "running"
                )
            elif machine.wanted != "running":
                wanted = False
            else:
                status = await self._hypervisor.how_it_ended(machine.id)
                wanted = machine.restart == "always" or (
                    machine.restart == "on-failure" and status != "exit 0"
                )
            if wanted:
                found.append(machine)
            elif machine.wanted == "running":
                await self._inventory.save(machine.model_copy(update={"wanted": "stopped"}))
        return found

    async def _start_all(self, machines: Sequence[Vm]) -> None:
        """Each once those it names in ``after`` are ready, a few at a time."""
        if not machines:
            return
        log.info("starting %d virtual machines", len(machines))
        ready = {machine.name: trio.Event() for machine in machines}
        slots = trio.CapacityLimiter(self._settings.parallel_starts)

        async def start(machine: Vm) -> None:
            try:
                await self._wait_for(machine, ready)
                if machine.id in self._interrupted:
                    after_task = await self._after_task(machine.id)
                    if after_task is None or after_task.wanted != "running":
                        return
                    machine = after_task
                await self._fence.wait_settled(machine.id)
                async with slots:
                    if (
                        machine.id not in self._inventory.machines
                        or machine.id in self._power.guests
                        or self._tasks.busy(machine.id)
                    ):
                        return
                    await self._power.start(machine)
                current = self._inventory.machines.get(machine.id, machine)
                if current.wanted != "running":
                    await self._inventory.save(current.model_copy(update={"wanted": "running"}))
                await self._until_ready(machine)
            except NovaCronError as exc:
                self._power.last_exit[machine.id] = f"it was not started with the node: {exc}"
                log.error(
                    "a machine is not started with the node: %s", exc, extra={"vm": machine.name}
                )
            finally:
                ready[machine.name].set()

        async with trio.open_nursery() as nursery:
            for machine in machines:
                nursery.start_soon(start, machine)

    async def _after_task(self, id: str) -> Vm | None:
        """The VM once its task is rolled back or finished, which may have stopped, moved or deleted it."""
        while True:
            if not self._tasks.busy(id):
                return self._inventory.machines.get(id)
            await trio.sleep(READY_LOOK)

    async def _wait_for(self, machine: Vm, ready: dict[str, trio.Event]) -> None:
        """A circle, or one that never gets ready, ends with the time-out: it is started all the same."""
        with trio.move_on_after(self._settings.ready_timeout) as scope:
            for name in machine.after:
                if name in ready and name != machine.name:
                    await ready[name].wait()
        if scope.cancelled_caught:
            log.warning(
                "a machine is started although those before it are not ready after %g s",
                self._settings.ready_timeout,
                extra={"vm": machine.name, "after": list(machine.after)},
            )

    async def _until_ready(self, machine: Vm) -> None:
        guest = self._power.guests.get(machine.id)
        if guest is None or machine.ready == "started":
            return
        with trio.move_on_after(self._settings.ready_timeout):
            while True:
                if guest.ended.is_set() or await self._is_ready(machine, guest):
                    return
                await trio.sleep(READY_LOOK)

    async def _is_ready(self, machine: Vm, guest: Guest) -> bool:
        if machine.ready == "agent":
            return await guest.agent.answers()
        port = int(machine.ready.removeprefix("tcp:"))
        with contextlib.suppress(VmError, OSError):
            stream = await guest.port(port)
            await stream.aclose()
            return True
        return False

    # --- Full disks ------------------------------------------------------------------------------

    async def _give_space_back(self) -> None:
        """Let machines that were paused for want of space go on, once there is some."""
        while True:
            await trio.sleep(LOOK)
            for id, guest in list(self._power.guests.items()):
                if guest.full is None:
                    continue
                machine = self._inventory.machines.get(id)
                if machine is not None:
                    await self._try_again(machine, guest)

    async def _try_again(self, machine: Vm, guest: Guest) -> None:
        name = guest.full
        disk = next((disk for disk in machine.disks if disk.name == name), None)
        if disk is None:
            return
        path = self._hypervisor.path(disk)
        since, times = self._full.get(machine.id, (0.0, 0))
        if guest.full_since != since:
            times = min(times + 1, MOST_DOUBLINGS)
            self._full[machine.id] = guest.full_since, times
            log.warning(
                "a machine is paused: no space left for its disk %s in %s",
                name,
                path.parent,
                extra={"vm": machine.name},
            )
        try:
            status = await trio.to_thread.run_sync(os.statvfs, path)
        except OSError:
            return
        free, size = status.f_bavail * status.f_frsize, status.f_blocks * status.f_frsize
        if free >= min(ROOM, size // 20) * 2 ** (times - 1):
            with contextlib.suppress(VmError):
                await guest.resume()
                log.info("a machine goes on: there is space again", extra={"vm": machine.name})

    # --- Consoles --------------------------------------------------------------------------------

    async def _trim_consoles(self) -> None:
        while True:
            await trio.sleep(TRIM)
            for id in list(self._power.guests):
                path = self._hypervisor.directory(id) / CONSOLE_LOG
                with contextlib.suppress(OSError):
                    await trio.to_thread.run_sync(_trim, path)


def _trim(path: Path) -> None:
    """Keep the end of a log that QEMU appends to. What it writes in the same moment may be lost."""
    with path.open("r+b") as file:
        size = file.seek(0, os.SEEK_END)
        if size <= 2 * CONSOLE_BYTES:
            return
        file.seek(size - CONSOLE_BYTES)
        end = file.read()
        file.seek(0)
        file.truncate()
        file.write(end)
