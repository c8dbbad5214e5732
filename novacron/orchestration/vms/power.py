"""The running VMs: started, adopted after a restart of the node, stopped, restarted by their policy."""

from __future__ import annotations

import contextlib
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterator

import trio

from novacron.config.schema import OrchestrationSettings
from novacron.errors import NovaCronError
from novacron.orchestration.containment import contained
from novacron.orchestration.events import Events
from novacron.orchestration.tasks.queue import Tasks
from novacron.orchestration.vms.admission import Admission, Purpose
from novacron.orchestration.vms.fence import Fence
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.locks import acquire_locks, locked_volume
from novacron.orchestration.vms.ports import check_forwarding
from novacron.vm.errors import VmConflictError, VmError, VmUnavailableError, VmUnresponsiveError
from novacron.vm.hypervisor import START_DEADLINE, Hypervisor
from novacron.vm.qemu.guest import BEAT, BEAT_DEADLINE, Guest
from novacron.vm.qemu.machine_types import bootable_machine_type
from novacron.vm.qemu.processes import Process
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools, PoolUnavailableError, pools_of

log = logging.getLogger("novacron.vm")

LONGEST_DELAY_SECONDS = 300.0
"""Between two starts of a VM that keeps failing."""
STEADY_SECONDS = 600.0
"""Of running, after which earlier failures are forgotten."""
POLL_INTERVAL_SECONDS = 0.25
LOCK_INTERVAL_SECONDS = 5.0
"""Between two attempts to get the image locks that a lost node's QEMU still held at a fail-over."""
PRESS_INTERVAL_SECONDS = 5.0
"""Between two presses of the power button: a guest that is still booting misses the first."""


class Power:
    """Which VMs are running, and why the others are not."""

    def __init__(
        self,
        inventory: Inventory,
        hypervisor: Hypervisor,
        admission: Admission,
        events: Events,
        settings: OrchestrationSettings,
        tasks: Tasks,
        pools: Pools,
        fence: Fence,
    ) -> None:
        self._fence = fence
        self._inventory = inventory
        self._hypervisor = hypervisor
        self._admission = admission
        self._events = events
        self._settings = settings
        self._tasks = tasks
        self._pools = pools
        self._nursery: trio.Nursery | None = None
        self.guests: dict[str, Guest] = {}
        self.last_exit: dict[str, str] = {}
        """Machine id to how it last ended, as a sentence."""
        self.crashed_at: dict[str, float] = {}
        """Machine id to when it last ended without shutting down, and without being told to."""
        self.restarts: dict[str, int] = {}
        """Machine id to restarts by policy since its operator started it."""
        self.waiting: dict[str, str] = {}
        """VM id to what its automatic start waits for."""
        self._runs: Counter[str] = Counter()
        """VM id to the number of its QEMUs so far. Only the end of the latest one leads to a restart."""
        self._launching: dict[str, trio.Event] = {}
        """VMs that are being started and are not yet in :attr:`guests`; set when that is over."""
        self._automatic_starts: dict[str, trio.Event] = {}
        """VMs that the node is starting outside of a task; set when that is over."""
        self._locking: dict[str, trio.Event] = {}
        """VMs whose QEMU is taking its image locks; set when that is over."""
        self._only_disks: set[str] = set()
        """Machines whose QEMU has no guest that runs."""
        inventory.observers.append(self._forget_departed)

    def _forget_departed(self, before: Vm | None, after: Vm | None) -> None:
        """A VM that returns brings its own history."""
        if before is not None and after is None:
            for by_vm in (self.last_exit, self.crashed_at, self.restarts):
                by_vm.pop(before.id, None)

    def running(self) -> list[Vm]:
        """Those that have memory and ports of this host."""
        machines = self._inventory.machines
        return [machines[id] for id in self.guests if id in machines and id not in self._only_disks]

    def running_guest(self, id: str) -> Guest | None:
        """None also while a QEMU has only opened the VM's disks."""
        return None if id in self._only_disks else self.guests.get(id)

    def is_in_use(self, guest: Guest) -> bool:
        """Whether it runs the VM, as opposed to waiting for it, holding its disks or being left behind."""
        vm = self._inventory.machines.get(guest.id)
        in_transit = vm is not None and vm.move is not None and vm.move.state != "arrived"
        return not in_transit and self.running_guest(guest.id) is guest

    def guest_of(self, vm: Vm) -> Guest:
        """Raises VmConflictError: *vm* is not running."""
        guest = self.running_guest(vm.id)
        if guest is None:
            raise VmConflictError(
                f"{vm.name} is not running", remedy=f"novacron vm start {vm.name}"
            )
        return guest

    # --- Starting --------------------------------------------------------------------------------

    async def find(self, nursery: trio.Nursery) -> None:
        """Take over every machine that runs, whoever started it. From here on *nursery* is where
        machines are attended."""
        self._nursery = nursery
        found = await self._hypervisor.find()
        for id, process in found.items():
            with contained("adopt a running VM", id):
                await self._adopt(id, process)

    async def _adopt(self, id: str, process: Process) -> None:
        machine = self._inventory.machines.get(id)
        ours = await self._hypervisor.is_ours(process)
        # What moves between two nodes of one host has a QEMU at each: the other's is not to be ended.
        moves = machine and machine.move and machine.move.state != "arrived"
        if machine is not None and (ours or (machine.on_node_loss == "wait" and not moves)):
            self._attend(self._hypervisor.adopt(machine, process))
        elif machine is not None:
            # Another node of this host has taken it.
            log.warning("another node started this VM", extra={"vm": machine.name})
        elif ours:
            log.warning(
                "a running VM has no record; it is left running",
                extra={"vm": id, "pid": process.pid},
            )

    async def start(self, machine: Vm, *, incoming: bool = False, paused: bool = False) -> Guest:
        """Start *machine*; it runs when this returns, unless it waits for its state or is *paused*.

        Raises:
          VmConflictError: it runs, or a port is taken.
          VmCapacityError: there is no room.
          VmUnavailableError: QEMU is missing, or refused it; says why.
        """
        with self._launch(machine), contextlib.ExitStack() as reserved:
            machine = await self._confirmed(machine)
            await self._admission.admit(machine, Purpose.START, saved_memory=incoming)
            reserved.enter_context(self._admission.reserving(machine))
            if not incoming:
                machine = await self.make_bootable(machine)
            guest = await self._start_qemu(machine, incoming=incoming, paused=paused)
            self._runs[machine.id] += 1
            self._attend(guest)
        await self._until_started(machine, guest)
        saved = self._inventory.machines.get(machine.id)
        if machine.restart_needed and saved is machine:
            await self._inventory.update(machine.id, restart_needed=False)
        return guest

    async def _confirmed(self, vm: Vm) -> Vm:
        """*vm* once it is known to be this node's, with its image locks back if a fail-over left them off."""
        saved = self._inventory.machines.get(vm.id)
        await self._fence.confirm_owner(vm.id, starting=True)
        if saved is not None:
            # It raises if the VM was given up meanwhile.
            current = self._inventory.machine(vm.id)
            vm = current if saved is vm else vm
        if vm.taken is None or vm.taken.locks or await locked_volume(self._pools, vm):
            return vm
        taken = vm.taken.model_copy(update={"locks": True})
        is_saved = self._inventory.machines.get(vm.id) is vm
        updated = await self._inventory.update(vm.id, taken=taken)
        return updated if is_saved else vm.model_copy(update={"taken": taken})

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
        with self._launch(machine):
            machine = await self._confirmed(machine)
            qemu = (await self._hypervisor.facts()).qemu
            # No guest sees this hardware, and this QEMU may lack the VM's own.
            machine_type = bootable_machine_type(qemu, machine.machine_type)
            machine = machine.model_copy(
                update={"nics": (), "machine_type": machine_type, "cpu_model": ""}
            )
            guest = await self._start_qemu(machine, incoming=incoming, paused=True)
            self._only_disks.add(machine.id)
            self._attend(guest)
        await self._until_started(machine, guest)
        return guest

    @contextlib.contextmanager
    def _launch(self, vm: Vm) -> Iterator[None]:
        if vm.id in self.guests:
            raise VmConflictError(f"{vm.name} is already running")
        if vm.id in self._launching:
            raise VmConflictError(f"{vm.name} is already being started")
        check_here(vm)
        with _announced(self._launching, vm.id):
            yield

    async def _start_qemu(self, vm: Vm, *, incoming: bool, paused: bool) -> Guest:
        return await self._hypervisor.start(
            vm,
            self._inventory.images,
            incoming=incoming,
            paused=paused,
            deadline=self._fence.deadline(vm.id, vm.name),
        )

    async def _until_started(self, machine: Vm, guest: Guest) -> None:
        await guest.started(START_DEADLINE)
        if guest.ended.is_set():
            why = await trio.to_thread.run_sync(self._hypervisor.failure, machine.id)
            check_forwarding(machine, why)
            raise VmUnavailableError(
                f"QEMU does not start {machine.name}",
                why=why or guest.exit_reason or "it ended at once",
                remedy="look at what it was given with `novacron vm show`",
            )

    def _attend(self, guest: Guest) -> None:
        assert self._nursery is not None
        self.guests[guest.id] = guest
        self._nursery.start_soon(self._supervise, guest, self._runs[guest.id])
        vm = self._inventory.machines.get(guest.id)
        if vm is not None and vm.taken is not None and not vm.taken.locks:
            self._nursery.start_soon(self._restore_locks, guest)

    async def _restore_locks(self, guest: Guest) -> None:
        """Give a QEMU that a fail-over started without image locks its locks, once the old one is gone."""
        delay_seconds = LOCK_INTERVAL_SECONDS
        while True:
            with trio.move_on_after(delay_seconds):
                await guest.ended.wait()
                return
            # Only a failure waits longer, so that it does not fill the log.
            delay_seconds = min(2 * delay_seconds, LONGEST_DELAY_SECONDS)
            with contained("restore the image locks of a VM", guest.name):
                if await self._try_locks(guest):
                    return
                delay_seconds = LOCK_INTERVAL_SECONDS

    async def _try_locks(self, guest: Guest) -> bool:
        vm = self._inventory.machines.get(guest.id)
        if vm is None or vm.taken is None or vm.taken.locks:
            return True
        if self._tasks.busy(vm.id) or vm.id in self._locking:
            return False
        migrating = vm.move is not None and vm.move.state != "arrived"
        # A QEMU that the fence has frozen shows as paused, but answers nothing.
        if migrating or guest.held or guest.state not in ("running", "paused"):
            return False
        with _announced(self._locking, vm.id):
            if not await acquire_locks(self._pools, vm, guest):
                return False
            await self._inventory.update(vm.id, taken=vm.taken.model_copy(update={"locks": True}))
        log.info("the VM has its image locks again", extra={"vm": vm.name})
        return True

    async def _supervise(self, guest: Guest, run: int) -> None:
        """Watch *guest* for as long as it runs, then apply its restart policy."""
        began = trio.current_time()
        while not guest.ended.is_set():
            with contained("watch a VM", guest.name):
                await guest.attend()
                break
            await trio.sleep(BEAT)
        status = ""
        with contained("learn how a VM ended", guest.name):
            status = await self._hypervisor.how_it_ended(guest.id)
        crashed = guest.panicked or guest.internal_error
        clean = (status == "exit 0" or guest.shut_down) and not crashed
        only_disks = guest.id in self._only_disks
        guest.exit_reason = _sentence(guest, status)
        if not only_disks:
            self.last_exit[guest.id] = guest.exit_reason
        del self.guests[guest.id]
        self._only_disks.discard(guest.id)
        guest.settled.set()
        ran_seconds = trio.current_time() - began + guest.earlier_seconds
        if ran_seconds > STEADY_SECONDS and not only_disks:
            self.restarts.pop(guest.id, None)
        with contained("apply the restart policy of a VM", guest.name):
            self.publish_state(guest)
            if not only_disks:
                await self._apply_policy(guest.id, run, clean=clean)

    def publish_state(self, guest: Guest) -> None:
        """Pass on that the state of *guest* is another one."""
        ended = guest.ended.is_set()
        if guest.migrated_to:
            # The VM does not stop: only its copy here does.
            if guest.settled.is_set():
                self._events.publish("vm", guest.id, guest.name, migrated_to=guest.migrated_to)
            return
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

    async def _apply_policy(self, id: str, run: int, *, clean: bool) -> None:
        while True:
            # A task may have ended it, and has to record first which state is wanted.
            if not self._tasks.busy(id):
                break
            await trio.sleep(POLL_INTERVAL_SECONDS)
        vm = self._down(id, run)
        if vm is None:
            return
        if not clean:
            self.crashed_at[id] = time.time()
        log.info("a VM ended: %s", self.last_exit.get(id, ""), extra={"vm": vm.name})
        if restarts_after(vm, clean=clean):
            await self._restart(id, run)
        else:
            await self._inventory.update(id, wanted="stopped")

    def retry_start(self, id: str) -> None:
        """Treat an automatic start that failed before QEMU was launched as a crash."""
        assert self._nursery is not None
        vm = self._down(id, 0)
        if vm is not None and restarts_after(vm, clean=False):
            self._nursery.start_soon(self._restart, id, 0)

    async def _restart(self, id: str, run: int) -> None:
        """Start the VM after a delay that doubles with each failure. Once a QEMU is launched, further
        restarts are up to that one's supervisor."""
        while (vm := self._down(id, run)) is not None:
            count = self.restarts[id] = self.restarts.get(id, 0) + 1
            delay_seconds = self._settings.restart_delay * 2 ** min(count - 1, 20)
            await trio.sleep(min(LONGEST_DELAY_SECONDS, delay_seconds))
            with contained("restart a VM", vm.name):
                try:
                    if await self._start_when_possible(id, run, trio.CapacityLimiter(1)):
                        extra = {"vm": vm.name, "restarts": count}
                        log.info("a VM was restarted by its policy", extra=extra)
                except NovaCronError as exc:
                    self.last_exit[id] = f"it could not be started again: {exc}"
                    raise

    async def start_when_possible(self, id: str, slots: trio.CapacityLimiter) -> None:
        """Start a VM that has not run since the node started, as soon as no task, rollback or absent pool
        stands in the way, unless it is started or stopped meanwhile. Raises as :meth:`start`."""
        await self._start_when_possible(id, 0, slots)

    async def _start_when_possible(self, id: str, run: int, slots: trio.CapacityLimiter) -> bool:
        try:
            while True:
                async with slots:
                    vm = self._down(id, run)
                    if vm is None:
                        return False
                    if not self._note_obstacle(vm):
                        # The pool may have gone since it was polled.
                        with (
                            _announced(self._automatic_starts, id),
                            contextlib.suppress(PoolUnavailableError),
                        ):
                            await self._pools.require_present(pools_of(vm, self._inventory.images))
                            await self.start(self._inventory.machine(id))
                            return True
                await trio.sleep(POLL_INTERVAL_SECONDS)
        finally:
            self.waiting.pop(id, None)

    def _down(self, id: str, run: int) -> Vm | None:
        """The VM if it should be running, and has not been started since its QEMU number *run*."""
        vm = self._inventory.machines.get(id)
        started = self._runs[id] != run or (id in self.guests and id not in self._only_disks)
        return None if vm is None or vm.wanted != "running" or started else vm

    def _note_obstacle(self, vm: Vm) -> bool:
        """Whether *vm* cannot be started now; :attr:`waiting` then says why."""
        if absent := self._pools.absent(pools_of(vm, self._inventory.images)):
            why = f"waiting for its pool: {absent.what}"
        elif kind := self._tasks.busy(vm.id):
            why = f"waiting for the task {kind}"
        elif task := self._tasks.pending_rollback(vm.id):
            why = f"waiting for the rollback of {task.kind}"
        elif vm.id in self._launching or vm.id in self.guests:
            why = "waiting for another QEMU that has its disks open"
        else:
            self.waiting.pop(vm.id, None)
            return False
        if self.waiting.get(vm.id) != why:
            self.waiting[vm.id] = why
            self._events.publish("vm", vm.id, vm.name, state="stopped", why=why)
        return True

    async def wait_automatic_start(self, id: str) -> None:
        """Return once the node is not starting the VM by itself, nor restoring its image locks: a task
        must not begin beside that."""
        while (over := self._automatic_starts.get(id, self._locking.get(id))) is not None:
            await over.wait()

    async def wait_launched(self, id: str) -> None:
        """Return once no QEMU of the VM is on its way into :attr:`guests`."""
        while id in self._launching:
            await self._launching[id].wait()

    # --- Ending ----------------------------------------------------------------------------------

    async def stop(
        self, vm: Vm, *, force: bool, within: float, hurry: Callable[[], bool] = lambda: False
    ) -> None:
        """Return once QEMU has ended. Harmless for a VM that is not running.

        Args:
          within: Seconds that the guest has to shut down, unless *force*.
          hurry: Polled meanwhile; true ends QEMU as *force* does.

        Raises VmUnresponsiveError: the guest did not shut down in time, and is still running.
        """
        guest = await self._guest_to_stop(vm)
        if guest is None:
            return
        if not force and vm.id not in self._only_disks:
            # Asking resumes a paused guest, which must not run here and on another node.
            check_here(vm)
            await _shut_down(guest, within, hurry)
        if not guest.ended.is_set():
            await guest.end()
        await guest.settled.wait()

    async def _guest_to_stop(self, machine: Vm) -> Guest | None:
        """Asks the host too, so that no stop is reported while QEMU runs: a start that was cancelled may
        have left one that nobody attends."""
        while True:
            await self.wait_launched(machine.id)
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


async def _shut_down(guest: Guest, within_seconds: float, hurry: Callable[[], bool]) -> None:
    """Ask *guest* to shut down until it has, or until *hurry* says so."""

    async def keep_asking() -> None:
        while True:
            next_press = trio.current_time() + PRESS_INTERVAL_SECONDS
            with contextlib.suppress(VmError):
                await guest.reached(PRESS_INTERVAL_SECONDS)
                await guest.ask_to_shut_down()
            await trio.sleep_until(next_press)

    with trio.move_on_after(within_seconds):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_asking)
            while not (guest.ended.is_set() or hurry()):
                with trio.move_on_after(POLL_INTERVAL_SECONDS):
                    await guest.ended.wait()
            nursery.cancel_scope.cancel()
        return
    raise VmUnresponsiveError(
        f"{guest.name} has not shut down",
        why=guest.why or f"its guest was asked for {within_seconds:g} s",
        remedy=f"wait and look again, or end it: novacron vm stop --force {guest.name}",
    )


@contextlib.contextmanager
def _announced(under_way: dict[str, trio.Event], id: str) -> Iterator[None]:
    over = under_way[id] = trio.Event()
    try:
        yield
    finally:
        del under_way[id]
        over.set()


def restarts_after(vm: Vm, *, clean: bool) -> bool:
    """Whether the restart policy starts *vm* again after it has ended by itself."""
    return vm.restart == "always" or (vm.restart == "on-failure" and not clean)


def check_here(machine: Vm) -> None:
    """Raises VmConflictError: another node may run it, and two must never."""
    move = machine.move
    if move is not None and move.state == "leaving":
        raise VmConflictError(
            f"{machine.name} may run on {move.node_name} already",
            why="it was handed over, and that node has not said yet whether it runs there",
            remedy=f"start {move.node_name}, or restore connectivity: then this node asks it. If it "
            "is gone for good, cancel the task vm.settle (`novacron task`)",
        )


def _sentence(guest: Guest, status: str) -> str:
    when = time.strftime("%Y-%m-%d %H:%M:%S")
    if guest.panicked:
        return f"its guest's kernel panicked at {when}"
    if guest.internal_error:
        return f"KVM reported an internal error at {when}; see its qemu.log"
    if guest.shut_down:
        return f"its guest shut down at {when}"
    if status == "exit 0":
        return f"it was ended at {when}"
    if status.startswith("signal"):
        return f"its QEMU was killed by {status} at {when}"
    return f"its QEMU ended with {status or 'an unknown status'} at {when}"
