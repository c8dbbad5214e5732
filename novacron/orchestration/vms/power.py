"""The machines that run: started, found again after a restart of the node, ended, started again by
their policy."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable

import trio

from novacron.config.schema import OrchestrationSettings
from novacron.errors import NovaCronError
from novacron.orchestration.events import Events
from novacron.orchestration.vms.admission import Admission, Purpose, check_forwarding
from novacron.orchestration.vms.fence import Fence
from novacron.orchestration.vms.inventory import Inventory
from novacron.vm.errors import VmConflictError, VmUnavailableError, VmUnresponsiveError
from novacron.vm.hypervisor import START_DEADLINE, Hypervisor
from novacron.vm.qemu.guest import BEAT_DEADLINE, Guest
from novacron.vm.qemu.machine_types import bootable_machine_type
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.vm")

LONGEST_DELAY = 300.0
"""Seconds between two starts of a machine that keeps failing."""
STEADY = 600.0
"""Seconds of running after which earlier failures are forgotten."""
EARLY = 1.0
"""Seconds in which an end is a start that failed: QEMU did not like its command line, or its files."""

BUSY_LOOK = 0.5


class Power:
    """Which machines run, and why those that do not, do not.

    Args:
      busy: what a task is doing to a machine, by its id: then nobody else meddles.
    """

    def __init__(
        self,
        inventory: Inventory,
        hypervisor: Hypervisor,
        admission: Admission,
        events: Events,
        settings: OrchestrationSettings,
        busy: Callable[[str], str],
        fence: Fence,
    ) -> None:
        self._fence = fence
        self._inventory = inventory
        self._hypervisor = hypervisor
        self._admission = admission
        self._events = events
        self._settings = settings
        self._busy = busy
        self._nursery: trio.Nursery | None = None
        self.guests: dict[str, Guest] = {}
        self.last_exit: dict[str, str] = {}
        """Machine id to how it last ended, as a sentence."""
        self.crashed_at: dict[str, float] = {}
        """Machine id to when it last ended without shutting down, and without being told to."""
        self.restarts: dict[str, int] = {}
        """Machine id to restarts by policy since its operator started it."""
        self._returning: set[str] = set()
        """Machines that are being started again: a start that fails at once is no second end."""
        self._launching: dict[str, trio.Event] = {}
        """VMs whose QEMU is being launched and is not yet in :attr:`guests`; set when that is over."""
        self._only_disks: set[str] = set()
        """Machines whose QEMU has no guest that runs."""

    def running(self) -> list[Vm]:
        """Those that have memory and ports of this host."""
        machines = self._inventory.machines
        return [machines[id] for id in self.guests if id in machines and id not in self._only_disks]

    def guest_of(self, vm: Vm) -> Guest:
        """Raises VmConflictError: *vm* is not running."""
        guest = self.guests.get(vm.id)
        if guest is None:
            raise VmConflictError(f"{vm.name} does not run", remedy=f"novacron vm start {vm.name}")
        return guest

    # --- Starting --------------------------------------------------------------------------------

    async def find(self, nursery: trio.Nursery) -> None:
        """Take over every machine that runs, whoever started it. From here on *nursery* is where
        machines are attended."""
        self._nursery = nursery
        found = await self._hypervisor.find()
        for id, process in found.items():
            machine = self._inventory.machines.get(id)
            ours = await self._hypervisor.is_ours(process)
            # What moves between two nodes of one host has a QEMU at each: the other's is not to be ended.
            moves = machine and machine.move and machine.move.state != "arrived"
            if machine is not None and (ours or (machine.on_node_loss == "wait" and not moves)):
                self._attend(self._hypervisor.adopt(machine, process))
            elif machine is not None:
                # Another node of this host has taken it.
                log.warning(
                    "a machine runs that this node has not started", extra={"vm": machine.name}
                )
            elif ours:
                log.warning(
                    "a machine runs that is not on record; it is left alone",
                    extra={"vm": id, "pid": process.pid},
                )

    async def start(self, machine: Vm, *, incoming: bool = False, paused: bool = False) -> Guest:
        """Start *machine*; it runs when this returns, unless it waits for its state or is *paused*.

        Raises:
          VmConflictError: it runs, or a port is taken.
          VmCapacityError: there is no room.
          VmUnavailableError: QEMU is missing, or refused it; says why.
        """
        if machine.id in self.guests:
            raise VmConflictError(f"{machine.name} runs already")
        check_here(machine)
        await self._admission.admit(machine, Purpose.START, saved_memory=incoming)
        if not incoming:
            machine = await self.make_bootable(machine)
        return await self._start(machine, incoming=incoming, paused=paused)

    async def make_bootable(self, machine: Vm) -> Vm:
        """*machine* with a machine type that this host's QEMU has, which is saved. Only for a guest that
        is about to boot: saved memory fits no other type."""
        qemu = (await self._hypervisor.facts()).qemu
        machine_type = bootable_machine_type(qemu, machine.machine_type)
        if machine_type == machine.machine_type:
            return machine
        log.warning(
            "QEMU %s lacks the machine type %s; the VM has %s from now on",
            qemu.text,
            machine.machine_type,
            machine_type,
            extra={"vm": machine.name},
        )
        change = {"machine_type": machine_type}
        saved = self._inventory.machines.get(machine.id)
        if saved is machine:
            return await self._inventory.save(machine.model_copy(update=change))
        if saved is not None:
            await self._inventory.save(saved.model_copy(update=change))
        return machine.model_copy(update=change)

    async def open_disks(self, machine: Vm, *, incoming: bool = False) -> Guest:
        """Start a QEMU for the disks of *machine* alone: its guest does not run, and takes neither memory
        nor ports. *incoming*: they are to be written from outside.

        Raises as :meth:`start`, but for what it does not take.
        """
        if machine.id in self.guests:
            raise VmConflictError(f"{machine.name} runs already")
        check_here(machine)
        qemu = (await self._hypervisor.facts()).qemu
        self._only_disks.add(machine.id)
        # No guest sees this hardware, and this QEMU may lack the VM's own.
        machine_type = bootable_machine_type(qemu, machine.machine_type)
        machine = machine.model_copy(
            update={"nics": (), "machine_type": machine_type, "cpu_model": ""}
        )
        return await self._start(machine, incoming=incoming, paused=True)

    async def _start(self, machine: Vm, *, incoming: bool = False, paused: bool = False) -> Guest:
        if machine.id in self._launching or machine.id in self.guests:
            raise VmConflictError(f"{machine.name} is already being started")
        launched = self._launching[machine.id] = trio.Event()
        try:
            guest = await self._hypervisor.start(
                machine,
                self._inventory.images,
                incoming=incoming,
                paused=paused,
                deadline=self._fence.deadline(machine.id, machine.name),
            )
            self._attend(guest)
        finally:
            del self._launching[machine.id]
            launched.set()
        await guest.started(START_DEADLINE)
        if guest.ended.is_set():
            why = await trio.to_thread.run_sync(self._hypervisor.failure, machine.id)
            check_forwarding(machine, why)
            raise VmUnavailableError(
                f"QEMU does not start {machine.name}",
                why=why or self.last_exit.get(machine.id, "it ended at once"),
                remedy="look at what it was given with `novacron vm show`",
            )
        if machine.restart_needed and self._inventory.machines.get(machine.id) is machine:
            await self._inventory.save(machine.model_copy(update={"restart_needed": False}))
        return guest

    def _attend(self, guest: Guest) -> None:
        assert self._nursery is not None
        self.guests[guest.id] = guest
        self._nursery.start_soon(self._supervise, guest)

    async def _supervise(self, guest: Guest) -> None:
        """For as long as it runs, and then see what its policy says."""
        began = trio.current_time()
        await guest.attend()
        status = await self._hypervisor.how_it_ended(guest.id)
        lasted = trio.current_time() - began
        clean = (status == "exit 0" or guest.shut_down) and not guest.panicked
        self.last_exit[guest.id] = _sentence(guest, status)
        del self.guests[guest.id]
        self._only_disks.discard(guest.id)
        guest.settled.set()
        self.publish_state(guest)
        while True:
            if not self._busy(guest.id):
                break
            # Its task ended it, or has to deal with its end first.
            await trio.sleep(BUSY_LOOK)
        if guest.id in self.guests or guest.id in self._returning:
            return
        machine = self._inventory.machines.get(guest.id)
        if machine is not None and machine.wanted == "running":
            if not clean:
                self.crashed_at[machine.id] = time.time()
            log.info("a machine ended: %s", self.last_exit[guest.id], extra={"vm": machine.name})
            await self.ended_by_itself(machine, clean=clean, lasted=lasted)

    def publish_state(self, guest: Guest) -> None:
        """Pass on that the state of *guest* is another one."""
        ended = guest.ended.is_set()
        self._events.publish(
            "vm",
            guest.id,
            guest.name,
            state="stopped" if ended else guest.state,
            why=self.last_exit.get(guest.id, "") if ended else guest.why,
        )

    def renamed(self, id: str, name: str) -> None:
        """A running machine has another name from now on."""
        if id in self.guests:
            self.guests[id].name = name

    # --- Policy ----------------------------------------------------------------------------------

    async def ended_by_itself(self, machine: Vm, *, clean: bool, lasted: float) -> None:
        """Start it again if its policy says so, after a delay that doubles each time."""
        again = machine.restart == "always" or (machine.restart == "on-failure" and not clean)
        if not again:
            await self._inventory.save(machine.model_copy(update={"wanted": "stopped"}))
            return
        if lasted > STEADY:
            self.restarts.pop(machine.id, None)
        self._returning.add(machine.id)
        try:
            await self._start_again(machine)
        finally:
            self._returning.discard(machine.id)

    async def _start_again(self, machine: Vm) -> None:
        while True:
            count = self.restarts[machine.id] = self.restarts.get(machine.id, 0) + 1
            delay = min(LONGEST_DELAY, self._settings.restart_delay * 2 ** min(count - 1, 20))
            await trio.sleep(delay)
            current = self._inventory.machines.get(machine.id)
            if (
                current is None
                or current.wanted != "running"
                or machine.id in self.guests
                or self._busy(machine.id)
            ):
                return
            try:
                await self.start(current)
            except NovaCronError as exc:
                self.last_exit[machine.id] = f"it could not be started again: {exc}"
                log.warning("cannot start a machine again: %s", exc, extra={"vm": current.name})
                if machine.id in self.guests:
                    return
            else:
                log.info(
                    "a machine was started again by its policy",
                    extra={"vm": current.name, "restarts": count},
                )
                return

    # --- Ending ----------------------------------------------------------------------------------

    async def stop(self, machine: Vm, *, force: bool, within: float) -> None:
        """Returns once it has ended. Harmless for one that does not run.

        Raises VmUnresponsiveError: the guest did not shut down in time; it runs on.
        """
        guest = await self._guest_to_stop(machine)
        if guest is None:
            return
        if not force:
            await guest.ask_to_shut_down()
            with trio.move_on_after(within):
                await guest.ended.wait()
            if not guest.ended.is_set():
                raise VmUnresponsiveError(
                    f"{machine.name} has not shut down",
                    why=f"its guest was asked {within:g} s ago",
                    remedy=f"wait and look again, or end it: novacron vm stop --force {machine.name}",
                )
        else:
            await guest.end()
        await guest.settled.wait()

    async def _guest_to_stop(self, machine: Vm) -> Guest | None:
        """Asks the host too, so that no stop is reported while QEMU runs: a start that was cancelled may
        have left one that nobody attends."""
        while True:
            if launched := self._launching.get(machine.id):
                await launched.wait()
                continue
            if guest := self.guests.get(machine.id):
                return guest
            process = await self._hypervisor.find_own(machine.id)
            if machine.id in self._launching or machine.id in self.guests:
                continue
            if process is None:
                return None
            guest = self._hypervisor.adopt(machine, process)
            self._attend(guest)
            with contextlib.suppress(VmUnresponsiveError):
                await guest.reached(BEAT_DEADLINE)
            return guest


def check_here(machine: Vm) -> None:
    """Raises VmConflictError: another node may run it, and two must never."""
    move = machine.move
    if move is not None and move.state == "leaving":
        raise VmConflictError(
            f"{machine.name} may run on {move.node_name} already",
            why="it was handed over, and that node has not said yet whether it runs there",
            remedy=f"start {move.node_name}, or mend the way to it: then this node asks, and goes on. If it "
            "is gone for good, cancel the task vm.settle (`novacron task`)",
        )


def _sentence(guest: Guest, status: str) -> str:
    when = time.strftime("%Y-%m-%d %H:%M:%S")
    if guest.panicked:
        return f"its guest's kernel panicked at {when}"
    if guest.shut_down:
        return f"its guest shut down at {when}"
    if status == "exit 0":
        return f"it was ended at {when}"
    if status.startswith("signal"):
        return f"its QEMU was killed by {status} at {when}"
    return f"its QEMU ended with {status or 'an unknown status'} at {when}"
