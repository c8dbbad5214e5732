"""Running VMs: start, adoption after a node restart, stop, and the restart policy."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import AsyncIterator, Callable, Iterator

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import assumed
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.host import cold_starts, run_state
from novacron.orchestration.host.admission import Purpose, VmAdmission
from novacron.orchestration.host.claims import DiskClaims
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.failover_waits import Wait
from novacron.orchestration.host.fence import Fence, guard_of
from novacron.orchestration.host.guest_networks import Ports
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.lesser_cpu import for_boot
from novacron.orchestration.host.locks import MissingLocks, locked_volume
from novacron.orchestration.host.owed_starts import OwedStarts
from novacron.orchestration.host.ports import check_forwarding, check_ports
from novacron.orchestration.host.run_state import Phase, RunState
from novacron.orchestration.host.run_table import RunTable
from novacron.orchestration.host.seed_passwords import SeedPasswords
from novacron.orchestration.host.shutdown_hold import HOLD_REASON, ShutdownHold
from novacron.orchestration.host.state_saver import StateSaver
from novacron.orchestration.host.supervision import Supervision
from novacron.pacing import clock, stalls
from novacron.tasks.queue import Tasks
from novacron.units import VmId
from novacron.vm.devices import state_files
from novacron.vm.errors import VmConflictError, VmError, VmUnavailableError, VmUnresponsiveError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import disk_setup
from novacron.vm.qemu import volume_switch
from novacron.vm.qemu.guest import HEARTBEAT_SECONDS, HEARTBEAT_TIMEOUT_SECONDS, Guest
from novacron.vm.qemu.launch_attempts import check_not_ending
from novacron.vm.qemu.machine_types import bootable_machine_type
from novacron.vm.qemu.processes import Process
from novacron.vm.spec import Vm
from novacron.vm.storage.backup_chains import imported_disks, restoring_disks
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.pools import Pools, pools_of

log = logging.getLogger("novacron.vm")

POLL_INTERVAL_SECONDS = 0.25
SETTLE_SECONDS = 10.0
"""How long a cancellation waits for the clean-up after QEMU's exit, which a lost pool can block."""
PRESS_INTERVAL_SECONDS = 5.0
"""The power button is pressed repeatedly: a guest that is still booting misses the first press."""
LATE_SHUTDOWN_SECONDS = 3600.0
"""How long a guest may still obey the power button that a failed task has pressed."""


class VmPower:
    """Starts, stops and supervises the QEMU processes of this node's VMs.

    Other features ask :meth:`state` about a VM. Only this class launches a QEMU or records its exit.
    """

    def __init__(
        self,
        context: NodeContext,
        inventory: Inventory,
        tasks: Tasks,
        pools: Pools,
        hypervisor: Hypervisor,
        admission: VmAdmission,
        owed_starts: OwedStarts,
    ) -> None:
        self.owed_starts = owed_starts
        self.fence = Fence(context.hooks)
        self.passwords = SeedPasswords(context.cluster)
        self._live_restores = context.hooks.live_restores
        self._check_primary_site = context.hooks.check_primary_site
        self.live_imports = context.hooks.live_imports
        self._inventory = inventory
        self._hypervisor = hypervisor
        self._admission = admission
        self._events = tasks.events
        self._settings = context.settings
        self._tasks = tasks
        self._pools = pools
        self.state_saver = StateSaver(inventory, pools, self.fence)
        self._nursery: trio.Nursery | None = None
        self.connect_port = Ports(context.hooks).connect
        self._states = RunTable()
        self._supervision = Supervision()
        self.hold = ShutdownHold(self._states)
        self.claims = DiskClaims(inventory, tasks, context.hooks, self._states)
        self._missing_locks = MissingLocks(inventory, pools, tasks, self._states)
        inventory.observers.append(self._forget_former_stay)

    def _forget_former_stay(self, before: Vm | None, after: Vm | None) -> None:
        if before is not None and after is None:
            self._states.apply(before.id, run_state.departed)
        elif before is None and after is not None:
            self._states.apply(after.id, run_state.registered)

    def _stay_of(self, id: VmId) -> object:
        self._states.apply(id, run_state.staying, object())
        return self.state(id).stay

    def state(self, id: VmId) -> RunState:
        """Return the run state of a VM. One that this node does not know is stopped."""
        if (taken := assumed()) and taken.is_stopped and taken.vm_with(id):
            return RunState()
        return self._states.get(id)

    def all_guests(self) -> list[Guest]:
        """Return every supervised QEMU, also those that have only opened a VM's disks."""
        return self._states.guests()

    def running(self) -> list[Vm]:
        """Return the VMs that use memory and ports on this host, each at its committed size."""
        vms = self._inventory.vms
        return [
            self.at_committed_size(vms[guest.id])
            for guest in self.all_guests()
            if guest.id in vms and self.state(guest.id).phase is Phase.RUNNING
        ]

    def report_waiting(self, id: VmId, why: str, wait: Wait | None = None) -> None:
        """Show what the automatic start of a VM waits for; empty if it no longer waits."""
        self._states.apply(id, run_state.waiting_for, why, wait)

    def report_failed_start(self, id: VmId, reason: str) -> None:
        """Show why an automatic start failed, as the VM's last exit."""
        self._states.apply(id, run_state.start_failed, reason)

    def forget_restarts(self, id: VmId) -> None:
        """Forget the restarts and the last exit of a VM that a task is about to start."""
        self._states.apply(id, run_state.started_by_task)

    def inherit_history(
        self, id: VmId, restarts: int, last_exit: str | None, crashed_at: float | None
    ) -> None:
        """Take over the restarts and exits of a VM from the source of its migration."""
        self._states.apply(id, run_state.arrived, restarts, last_exit, crashed_at)

    def at_committed_size(self, vm: Vm) -> Vm:
        """Return *vm* with the larger of the size that it runs with and that of its next start."""
        now = self.state(vm.id).running_guest or vm
        cpus, memory = max(vm.cpus, now.cpus), max(vm.memory_bytes, now.memory_bytes)
        is_same = (cpus, memory) == (vm.cpus, vm.memory_bytes)
        return vm if is_same else vm.model_copy(update={"cpus": cpus, "memory_bytes": memory})

    def is_in_use(self, guest: Guest) -> bool:
        """Return whether *guest* is the VM's active QEMU: not migrating, disk-only or stale."""
        vm = self._inventory.vms.get(guest.id)
        is_migrating = vm is not None and vm.is_migrating
        return not is_migrating and self.state(guest.id).running_guest is guest

    def guest_of(self, vm: Vm) -> Guest:
        """Return the running guest of *vm*. Raises VmConflictError if it is not running."""
        guest = self.state(vm.id).running_guest
        if guest is None:
            raise VmConflictError(
                f"{vm.name} is not running", remedy=f"novacron vm start {vm.name}"
            )
        return guest

    async def adopt_running(self, nursery: trio.Nursery) -> None:
        """Adopt every running VM, whoever started it, and supervise VMs in *nursery* from now on."""
        self._nursery = nursery
        found = await self._hypervisor.find_all()

        async def adopt(id: VmId, process: Process) -> None:
            with contained("adopt a running VM", id):
                await self._adopt_qemu_process(id, process)

        # Together, so that one QEMU that does not answer holds up no other.
        async with trio.open_nursery() as adopting:
            for id, process in found.items():
                adopting.start_soon(adopt, VmId(id), process)
        await self.owed_starts.open(
            lambda id: id in self._inventory.vms and not self.state(id).has_qemu
        )
        if self.all_guests():
            nursery.start_soon(self._separate_adopted_vms)
        for vm in self._inventory.vms.values():
            for copy in () if self.state(vm.id).has_qemu else state_files.working_copies(vm):
                nursery.start_soon(self.state_saver.catch_up, copy)

    async def _separate_adopted_vms(self) -> None:
        """Keep VMs of an earlier release from each other's monitors, before the next start would."""
        with contained("close the VMs' run directories to each other"):
            await self._hypervisor.launcher.close_run_root()

    async def _adopt_qemu_process(self, id: VmId, process: Process) -> None:
        vm = self._inventory.vms.get(id)
        ours = await self._hypervisor.is_ours(process)
        # A VM migrating between two nodes on one host has two QEMUs: leave the other node's alone.
        alien = (
            vm
            and not ours
            and (vm.is_migrating or await self._hypervisor.has_other_files(vm, process))
        )
        if vm is not None and (ours or (vm.on_node_loss == "wait" and not alien)):
            guest = self._hypervisor.adopt(vm, process, await self._hypervisor.hardware(vm))
            self._start_supervising_guest(guest, run_state.adopted)
            assert self._nursery is not None
            self._nursery.start_soon(disk_setup.resume_start, self._hypervisor, guest, vm)
        elif vm is not None:
            # Another node on this host has taken it over.
            log.warning("VM was started by another node", extra={"vm": vm.name})
        elif ours:
            log.warning(
                "running VM has no database record; leaving it running",
                extra={"vm": id, "pid": process.pid},
            )

    async def start(self, vm: Vm, *, incoming: bool = False, paused: bool = False) -> Guest:
        """Start *vm* and wait until it runs, unless it awaits *incoming* state or is *paused*.

        Raises:
          VmConflictError: the VM is already running, or a port is in use.
          VmCapacityError: not enough memory or vCPUs.
          VmUnavailableError: QEMU is missing or failed to start.
        """
        async with self._exclusive_launch(vm), contextlib.AsyncExitStack() as reserved:
            vm, saved = await self._confirm_owner(vm)
            await self._admission.admit(vm, Purpose.START, saved_memory=incoming)
            reserved.enter_context(self._admission.reserving(vm))
            if restoring_disks(vm):
                copies = self.live_imports if imported_disks(vm) else self._live_restores
                vm = await (await copies.use()).prepare_start(vm.id)
            if not incoming:
                vm = await self._save_cold_start_changes(vm)
            launched = vm if incoming else await for_boot(self._hypervisor, vm)
            guest = await self._start_qemu(launched, saved, incoming=incoming, paused=paused)
            self._start_supervising_guest(guest, run_state.launched)
        await self._wait_for_qemu_start(vm, guest)
        await self.owed_starts.settle(vm.id)
        if vm.restart_needed and self._inventory.vms.get(vm.id) is vm:
            await self._inventory.update(vm.id, restart_needed=False)
        return guest

    async def check_start(self, vm: Vm) -> None:
        """Raise what :meth:`start` would refuse *vm* with, once its present guest has stopped."""
        await self.check_may_launch(vm)
        await self._admission.admit(vm, Purpose.START)

    async def check_may_launch(self, vm: Vm) -> None:
        """Like :meth:`check_start`, for a caller whose own admission has checked that *vm* fits."""
        self._check_not_held(vm)
        # With late writes, confirming a start would already shut them out, which can take hours.
        await self.fence.confirm_owner(vm.id, starting=not vm.has_late_writes)
        await self._check_primary_site(vm)
        await self.fence.deadline_for_start(vm.id, vm.name)
        if vm.published_ports() and self.state(vm.id).running_guest is not None:
            # Admission takes the ports of a running VM's spec for its own, even if they are new.
            await check_ports(
                vm, self.running(), vm.with_hardware(await self._hypervisor.hardware(vm))
            )

    def _check_not_held(self, vm: Vm) -> None:
        check_not_handed_over(vm)
        self.hold.check_start(vm.name)

    async def _confirm_owner(self, vm: Vm) -> tuple[Vm, Vm | None]:
        """Confirm that this node owns *vm*, and re-enable its image locks after a fail-over.

        Returns the VM to launch, and its record as it was stored when the owner was confirmed.
        """
        saved = current = self._inventory.vms.get(vm.id)
        await self.fence.confirm_owner(vm.id, starting=True)
        if saved is not None:
            # Raises if the VM was given up meanwhile.
            current = self._inventory.get(vm.id)
            vm = current if saved is vm else vm
        if vm.taken is None or vm.taken.locks or await locked_volume(self._pools, vm):
            return vm, current
        taken = vm.taken.model_copy(update={"locks": True})
        is_saved = self._inventory.vms.get(vm.id) is vm
        updated = await self._inventory.update(vm.id, taken=taken)
        return (updated if is_saved else vm.model_copy(update={"taken": taken})), current

    async def make_bootable(self, vm: Vm) -> Vm:
        """Return *vm* as :meth:`start` would boot it on this host."""
        return await for_boot(self._hypervisor, await self._save_cold_start_changes(vm))

    async def _save_cold_start_changes(self, vm: Vm) -> Vm:
        """Apply and save the hardware changes that wait for the VM's next cold start."""
        qemu = (await self._hypervisor.capabilities()).qemu
        if (changed := cold_starts.for_cold_start(vm, qemu)) is vm:
            return vm
        for change in cold_starts.describe_changes(vm, changed, qemu):
            log.warning("%s", change, extra={"vm": vm.name})
        saved = self._inventory.vms.get(vm.id)
        if saved is vm:
            return await self._inventory.save(changed)
        if saved is not None:
            await self._inventory.save(cold_starts.for_cold_start(saved, qemu))
        return changed

    async def open_disks(self, vm: Vm, *, incoming: bool = False) -> Guest:
        """Start a QEMU that only opens the disks of *vm*, using no guest memory or ports.

        With *incoming*, a migration writes the disks. Raises the errors of :meth:`start`, except
        those for capacity and ports.
        """
        async with self._exclusive_launch(vm):
            vm, saved = await self._confirm_owner(vm)
            qemu = (await self._hypervisor.capabilities()).qemu
            # Nothing may replace a state file once QEMU has opened it.
            await state_files.flush(self._pools, vm)
            await self._pools.working_copies.discard(*state_files.working_copies(vm))
            # No guest sees this hardware, and this QEMU may lack the VM's own.
            machine_type = bootable_machine_type(qemu, vm.machine_type, vm.chipset)
            unplugged = {"nics": (), "pci_devices": (), "cpu_flags": ""}
            vm = vm.model_copy(update={**unplugged, "machine_type": machine_type, "cpu_model": ""})
            # The other node of the migration has the disks open too.
            guest = await self._start_qemu(vm, saved, incoming=incoming, disks_only=True)
            self._start_supervising_guest(guest, run_state.opened_disks)
        await self._wait_for_qemu_start(vm, guest)
        return guest

    async def check_no_qemu(self, vm: Vm) -> None:
        """Raise VmConflictError if *vm* has a QEMU. Otherwise this is no checkpoint."""
        if not self.state(vm.id).has_qemu:
            return
        # The launcher's response only chooses the message, so the refusal does not depend on it.
        with (
            stalls.move_on_after(HEARTBEAT_TIMEOUT_SECONDS),
            contextlib.suppress(VmUnavailableError, VmUnresponsiveError),
        ):
            await check_not_ending(self._hypervisor.launcher, vm.id, vm.name)
        raise VmConflictError(f"{vm.name} is already running")

    @contextlib.asynccontextmanager
    async def _exclusive_launch(self, vm: Vm) -> AsyncIterator[None]:
        """Keep other launches of *vm* out. No other task runs between these checks and the mark."""
        await self.check_no_qemu(vm)
        if self.state(vm.id).is_launching:
            raise VmConflictError(f"{vm.name} is already being started")
        self._check_not_held(vm)
        with self._states.during(vm.id, run_state.begin_launch, run_state.end_launch):
            yield

    async def _start_qemu(
        self,
        vm: Vm,
        saved: Vm | None,
        *,
        incoming: bool,
        paused: bool = True,
        disks_only: bool = False,
    ) -> Guest:
        seed = b"" if disks_only else await self.passwords.seed_for_launch(vm, incoming=incoming)
        await self.claims.end_view(vm.id, "a start")
        deadline = await self.fence.deadline_at_launch(vm, saved, self._inventory)
        mode = {"incoming": incoming, "paused": paused, "disks_only": disks_only}
        images, guard = self._inventory.images, guard_of(self._pools, vm)
        return await self._hypervisor.start(
            vm, images, deadline=deadline, guard=guard, secret_seed=seed, **mode
        )

    async def _wait_for_qemu_start(self, vm: Vm, guest: Guest) -> None:
        await disk_setup.finish_start(self._hypervisor, guest, vm)
        if guest.ended.is_set():
            why = await trio.to_thread.run_sync(self._hypervisor.last_error, vm.id)
            check_forwarding(vm, why)
            raise VmUnavailableError(
                f"QEMU failed to start {vm.name}",
                why=why or guest.exit_reason or "QEMU exited immediately",
                remedy="check the VM's configuration with `novacron vm show`",
            )

    def _start_supervising_guest(
        self, guest: Guest, step: Callable[[RunState, Guest], RunState]
    ) -> None:
        assert self._nursery is not None
        state = self._states.apply(guest.id, step, guest)
        self._nursery.start_soon(self._supervision.run, self._supervise, guest, state.launches)
        vm = self._inventory.vms.get(guest.id)
        if vm is not None and vm.taken is not None and not vm.taken.locks:
            self._nursery.start_soon(self._missing_locks.acquire_when_free, guest)
        if vm is not None and (copies := state_files.working_copies(vm)):
            self._nursery.start_soon(self.state_saver.follow, guest, copies)

    async def _supervise(self, guest: Guest, run: int) -> None:
        """Supervise *guest* until it exits, then apply its restart policy."""
        began, first_stay = trio.current_time(), self._stay_of(guest.id)
        while not guest.ended.is_set():
            with contained("supervise a VM", guest.name):
                await guest.supervise()
                break
            await trio.sleep(HEARTBEAT_SECONDS)
        status = ""
        with contained("read the exit status of a VM", guest.name):
            status = await self._hypervisor.exit_status(guest.id)
        with contained("release the pools of a VM", guest.name):
            await self._hypervisor.pool_access.after_exit(guest.id, guest.directory)
        await self.state_saver.wait_saved(guest)
        crashed = guest.panicked or guest.internal_error
        clean = guest.exited_cleanly = (status == "exit 0" or guest.shut_down) and not crashed
        only_disks = self.state(guest.id).phase is Phase.DISKS_ONLY
        guest.exit_reason = _describe_exit(guest, status)
        ran_seconds = trio.current_time() - began + guest.earlier_seconds
        self._states.apply(guest.id, run_state.exited, guest.exit_reason, ran_seconds)
        guest.settled.set()
        with contained("apply the restart policy of a VM", guest.name):
            self.publish_state(guest)
            if only_disks or self.state(guest.id).is_held or guest.id not in self._inventory.vms:
                return
            if self._stay_of(guest.id) is first_stay:
                await self._apply_restart_policy(guest, run, clean=clean)
            else:
                # The VM has left and is back. This QEMU may have kept it from starting.
                await self._restart(guest.id, run)

    def publish_state(self, guest: Guest) -> None:
        """Publish an event with the current state of *guest*."""
        ended = guest.ended.is_set()
        if guest.migrated_to:
            # The VM has not stopped: only its source QEMU has.
            if guest.settled.is_set():
                self._events.publish("vm", guest.id, guest.name, migrated_to=guest.migrated_to)
            return
        why = guest.why_with_pool(self._inventory.vms.get(guest.id))
        self._events.publish(
            "vm",
            guest.id,
            guest.name,
            state="stopped" if ended else guest.state,
            why=(self.state(guest.id).last_exit or "") if ended else why,
        )

    def rename_guest(self, id: VmId, name: str) -> None:
        if guest := self.state(id).guest:
            guest.name = name

    async def _apply_restart_policy(self, guest: Guest, run: int, *, clean: bool) -> None:
        id, stay = guest.id, self._stay_of(guest.id)
        is_in_task = bool(self._tasks.busy(id))
        while True:
            # A task may have stopped the VM. It, or its rollback, must decide the VM's state first.
            if not (self._tasks.busy(id) or (is_in_task and self._tasks.pending_rollback(id))):
                break
            await trio.sleep(POLL_INTERVAL_SECONDS)
        vm = self._vm_needing_start(id, run)
        # A VM that has left meanwhile may be back, as by a fail-over after a failed migration.
        if vm is None or self.state(id).stay is not stay:
            return
        if not clean:
            self._states.apply(id, run_state.crashed, clock.wall())
        log.info("VM exited: %s", self.state(id).last_exit or "", extra={"vm": vm.name})
        if run_state.restarts_after(vm, clean=clean) or trio.current_time() < guest.restart_until:
            await self._restart(id, run)
        else:
            await self._inventory.update(id, wanted="stopped")

    @contextlib.contextmanager
    def retrying_start(self, id: VmId, *, always: bool = False) -> Iterator[None]:
        """Retry an automatic start that fails before QEMU launches, as if the VM had crashed.

        *always*: whatever its restart policy says.
        """
        assert self._nursery is not None
        run = self.state(id).launches
        try:
            yield
        except NovaCronError:
            vm = self._vm_needing_start(id, run)
            if vm is not None and (always or run_state.restarts_after(vm, clean=False)):
                self._nursery.start_soon(self._restart, id, run)
            raise

    async def _restart(self, id: VmId, run: int) -> None:
        """Restart the VM with exponential back-off until a QEMU launches."""
        while (vm := self._vm_needing_start(id, run)) is not None:
            state = self._states.apply(id, run_state.restarting)
            await trio.sleep(run_state.restart_delay_seconds(state, self._settings.restart_delay))
            with contained("restart a VM", vm.name):
                try:
                    if await self._start_vm_once_unblocked(id, run, trio.CapacityLimiter(1)):
                        extra = {"vm": vm.name, "restarts": state.restarts}
                        log.info("VM restarted by its restart policy", extra=extra)
                except NovaCronError as exc:
                    self.report_failed_start(id, f"automatic restart failed: {exc}")
                    raise

    async def start_when_possible(
        self, id: VmId, slots: trio.CapacityLimiter, again: bool = False
    ) -> None:
        """Autostart a VM, if still needed, once no task, rollback or unavailable pool blocks it."""
        await self._start_vm_once_unblocked(id, self.state(id).launches if again else 0, slots)

    async def _start_vm_once_unblocked(
        self, id: VmId, run: int, slots: trio.CapacityLimiter
    ) -> bool:
        """Start a VM once nothing blocks it; return False if it no longer needs starting."""
        had_turn: Vm | None = None
        try:
            while True:
                if (vm := self._vm_needing_start(id, run)) is not None:
                    # Without a slot: an unreachable Ceph takes seconds to be recognized.
                    await self._pools.probe_new_servers(pools_of(vm, self._inventory.images))
                    if vm.has_late_writes and not self._report_if_blocked(vm):
                        await self.fence.shut_out_late_writes(id)  # It can take hours.
                    elif self._awaits_turn(vm, had_turn) and not self._report_if_blocked(vm):
                        await self.fence.wait_for_start_order(id)
                        had_turn = vm
                async with slots:
                    vm = self._vm_needing_start(id, run)
                    if vm is None:
                        return False
                    is_early = vm.has_late_writes or self._awaits_turn(vm, had_turn)
                    if not (self._report_if_blocked(vm) or is_early):
                        # The pool may have become unavailable since it was polled.
                        with (
                            self._states.during(
                                id, run_state.begin_automatic_start, run_state.end_automatic_start
                            ),
                            contextlib.suppress(PoolUnavailableError),
                        ):
                            await self._pools.require_present(pools_of(vm, self._inventory.images))
                            await self.start(self._inventory.get(id))
                            return True
                await trio.sleep(POLL_INTERVAL_SECONDS)
        finally:
            self.report_waiting(id, "")

    def _awaits_turn(self, vm: Vm, had_turn: Vm | None) -> bool:
        """Return whether this start may complete a fail-over, whose own start a restart has lost."""
        if had_turn is not None and had_turn.generation == vm.generation:
            return False
        return self.keeps_order_across_nodes(vm)

    def keeps_order_across_nodes(self, vm: Vm) -> bool:
        """Return whether an automatic start of *vm* waits for its ``after`` on whichever node."""
        return bool(vm.after) and vm.on_node_loss == "restart" and not self.state(vm.id).has_run

    def _vm_needing_start(self, id: VmId, run: int) -> Vm | None:
        """Return the VM if it should be running and has not started since launch number *run*."""
        vm = self._inventory.vms.get(id)
        return vm if vm is not None and run_state.needs_start(self.state(id), vm, run) else None

    def _report_if_blocked(self, vm: Vm) -> bool:
        """Return whether the start of *vm* is blocked, and publish why."""
        if self.hold.is_active:
            why = HOLD_REASON
        elif absent := self._pools.absence_error(pools_of(vm, self._inventory.images)):
            why = f"waiting for a storage pool: {absent.what}"
        elif self._admission.networks.is_down_for(vm):
            why = "waiting for the component guest_networks"
        elif kind := self._tasks.busy(vm.id):
            why = f"waiting for task {kind}"
        elif task := self._tasks.pending_rollback(vm.id):
            why = f"waiting for the rollback of {task.kind}"
        elif not self.state(vm.id).is_stopped:
            why = "waiting for another QEMU that has the VM's disks open"
        else:
            self.report_waiting(vm.id, "")
            return False
        if self.state(vm.id).waiting != why:
            self.report_waiting(vm.id, why)
            self._events.publish("vm", vm.id, vm.name, state="stopped", why=why)
        return True

    async def wait_automatic_start(self, id: VmId) -> None:
        """Wait until the node is neither autostarting the VM nor restoring its image locks."""
        await self._states.wait_while(id, lambda state: state.has_automatic_work)

    async def wait_launched(self, id: VmId) -> None:
        """Wait until no QEMU is being launched for the VM."""
        await self._states.wait_while(id, lambda state: state.is_launching)

    async def stop(
        self,
        vm: Vm,
        *,
        force: bool,
        timeout_seconds: float,
        should_force: Callable[[], bool] = lambda: False,
    ) -> None:
        """Stop the VM, if it is running, and wait until QEMU has exited.

        Unless *force*, the guest has *timeout_seconds* to shut down; *should_force* is polled
        meanwhile. Raises VmUnresponsiveError on timeout, and the VM keeps running.
        """
        guest = await self._guest_to_stop(vm)
        if guest is None:
            return
        if not force and self.state(vm.id).phase is not Phase.DISKS_ONLY:
            # The request resumes a paused guest, which must not run on two nodes.
            check_not_handed_over(vm)
            if guest.state == "paused":
                await volume_switch.wait_ended(guest.directory, vm.name, to_stop=True)
            await _shut_down(guest, timeout_seconds, should_force)
        await trio.lowlevel.checkpoint_if_cancelled()
        # A rollback would take a QEMU that is still exiting for a running VM, and not start it.
        async with self._supervision.wait(vm.name, shield=True):
            if guest.is_frozen:
                try:
                    self.fence.deadline(vm.id, vm.name)
                except VmUnavailableError:
                    # Fenced, even if that is not reported yet: it must not flush its disks.
                    await guest.kill()
            if not guest.ended.is_set():
                await guest.terminate()
            with stalls.move_on_after(SETTLE_SECONDS):
                await guest.settled.wait()
        async with self._supervision.wait(vm.name):
            await guest.settled.wait()

    async def _guest_to_stop(self, vm: Vm) -> Guest | None:
        """Return the guest to stop, adopting any unsupervised QEMU left by a cancelled start."""
        while True:
            await self.wait_launched(vm.id)
            if guest := self.state(vm.id).guest:
                return guest
            process = await self._hypervisor.find_own(vm.id)
            if not self.state(vm.id).is_stopped:
                continue
            if process is None:
                return None
            guest = self._hypervisor.adopt(vm, process)
            self._start_supervising_guest(guest, run_state.adopted)
            with contextlib.suppress(VmUnresponsiveError):
                await guest.wait_connected(HEARTBEAT_TIMEOUT_SECONDS)
            return guest


async def _shut_down(
    guest: Guest, timeout_seconds: float, should_force: Callable[[], bool]
) -> None:
    """Ask *guest* repeatedly to shut down until it does or *should_force* returns true."""

    async def keep_pressing_power_button() -> None:
        """Send the guest ACPI shutdown requests at intervals until cancelled."""
        while True:
            next_press = trio.current_time() + PRESS_INTERVAL_SECONDS
            with contextlib.suppress(VmError):
                await guest.wait_connected(PRESS_INTERVAL_SECONDS)
                await guest.request_shutdown()
            await trio.sleep_until(next_press)

    with stalls.move_on_after(timeout_seconds):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_pressing_power_button)
            while not (guest.ended.is_set() or should_force()):
                with trio.move_on_after(POLL_INTERVAL_SECONDS):
                    await guest.ended.wait()
            nursery.cancel_scope.cancel()
        return
    raise VmUnresponsiveError(
        f"{guest.name} did not shut down",
        why=guest.why or f"timed out after {timeout_seconds:g} s",
        remedy=f"wait and check again, or force it off: novacron vm stop --force {guest.name}, or novacron vm restart --force {guest.name}",
    )


def _describe_exit(guest: Guest, status: str) -> str:
    when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(clock.wall()))
    if reason := guest.disk_errors.restart_reason:
        return f"QEMU was killed at {when} to restart the VM after an {reason}"
    if guest.panicked:
        return f"the guest kernel panicked at {when}"
    if guest.internal_error:
        return f"KVM reported an internal error at {when}; see the VM's qemu.log"
    if guest.shut_down:
        return f"the guest shut down at {when}"
    if status == "exit 0":
        return f"the VM was powered off at {when}"
    if status.startswith("signal"):
        return f"QEMU was killed by {status} at {when}"
    return f"QEMU terminated with {status or 'an unknown status'} at {when}"


def check_not_handed_over(vm: Vm) -> None:
    """Raise VmConflictError if *vm* was handed over and may be running on another node."""
    migration = vm.move
    if migration is not None and migration.is_leaving:
        raise VmConflictError(
            f"{vm.name} may already be running on {migration.node_name}",
            why="the migration handed the VM over, and the destination has not yet confirmed the result",
            remedy=f"start {migration.node_name} or restore connectivity, so that this node can query it. If it is permanently lost, `novacron vm list` says what ends the wait",
        )
