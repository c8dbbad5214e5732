"""The operator's power commands: start, stop, restart, pause and resume."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Sequence
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING

import trio

from novacron.files.stored import Stored
from novacron.orchestration.host import Host
from novacron.orchestration.host.power import check_not_handed_over
from novacron.orchestration.host.promises import Change
from novacron.orchestration.vms.disk_guard import DiskGuard
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.stalled_guests import StalledGuests
from novacron.pacing import stalls
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError
from novacron.vm.qemu.allowances import scaled_seconds
from novacron.vm.qemu.guest import MAX_START_SECONDS, Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.backup_chains import check_not_halted
from novacron.vm.storage.pool import PoolUnavailableError, copy_error

if TYPE_CHECKING:
    from novacron.orchestration.frame.requests import OfVm, RestartVm, StopVm

START_DEADLINE_SECONDS = MAX_START_SECONDS + 120.0
"""For a start task, including its time in the queue; scaled up for a large guest."""
RESTART_SHUTDOWN_SECONDS = 60.0


class StartTask(TaskArguments):
    KIND = "vm.start"
    TRAITS = Traits(
        title="Starting {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="start",
            pools="all",
            needs_whole_disks=False,
            displaces_view=True,
            failover="stays",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId


class StopTask(TaskArguments):
    KIND = "vm.stop"
    TRAITS = Traits(
        title="Stopping {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="stop",
            pools="none",
            needs_whole_disks=False,
            displaces_view=True,
            failover="stays",
            is_brief=False,
            despite_rollback=True,
        ),
    )
    id: VmId
    force: bool
    within: float
    """Seconds that the guest has to shut down."""


class RestartTask(TaskArguments):
    KIND = "vm.restart"
    TRAITS = Traits(
        title="Restarting {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="restart",
            pools="all",
            needs_whole_disks=False,
            displaces_view=True,
            failover="stays",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    force: bool


class _MaybeForced(Stored):
    """The argument that stop, restart and delete tasks share. A delete is always forced."""

    force: bool = True


class VmPowerCommands:
    """Sets a VM's desired power state and brings the VM into it."""

    def __init__(
        self, host: Host, overlays: Overlays, disk_guard: DiskGuard, stalled: StalledGuests
    ) -> None:
        self._stalled = stalled
        self._disk_guard = disk_guard
        self._inventory = host.inventory
        self._admission = host.admission
        self._power = host.power
        self._tasks = host.tasks
        self._overlays = overlays
        self._fence = overlays.fence
        host.tasks.register(StartTask, self._run_start_task)
        host.tasks.register(StopTask, self._run_stop_task)
        host.tasks.register(RestartTask, self._run_restart_task)

    async def start(self, request: OfVm, caller: str) -> Task:
        vm = self._inventory.get(request.vm)
        ahead = self._tasks.active(vm.id)
        await self._check_stopped(vm)
        # The deadline includes the time in the queue, and a guest may get an hour to shut down.
        deadline = None if ahead else scaled_seconds(START_DEADLINE_SECONDS, vm.memory_bytes)
        return await self._enqueue_power_task(
            StartTask(id=vm.id), vm, caller, deadline_seconds=deadline
        )

    async def _check_stopped(self, vm: Vm) -> None:
        if all(task.kind != StopTask.KIND for task in self._tasks.active(vm.id)):
            await self._power.check_no_qemu(vm)

    def plan_start(self, request: OfVm) -> Change:
        vm = self._inventory.get(request.vm)

        async def check() -> None:
            await self._check_stopped(vm)
            await self._power.check_start(vm)

        return Change(edited=[_as_started(vm)], check=check)

    def plan_stop(self, request: StopVm) -> Change:
        vm = self._inventory.get(request.vm)
        has_qemu = self._power.state(vm.id).has_qemu

        async def check() -> None:
            if request.force:
                self._check_no_handover(vm.id)
            elif has_qemu:
                check_not_handed_over(vm)

        return Change(
            edited=[vm.model_copy(update={"wanted": "stopped"})],
            power={vm.id: "stops"} if has_qemu else {},
            check=check,
        )

    def plan_restart(self, request: RestartVm) -> Change:
        vm = self._inventory.get(request.vm)
        if not self._power.state(vm.id).has_qemu:
            return Change(edited=[_as_started(vm)], check=partial(self._power.check_start, vm))
        check = partial(self._check_restart, vm)
        return Change(edited=[_as_started(vm)], power={vm.id: "restarts"}, check=check)

    async def _check_restart(self, vm: Vm) -> None:
        """Raise VmError if the running *vm* could not start again."""
        try:
            await self._power.check_start(vm)
        except VmError as exc:
            remedy = "; ".join(filter(None, (f"{vm.name} was not stopped", exc.remedy)))
            if isinstance(exc, PoolUnavailableError):  # It may be the pool's own status.
                raise copy_error(exc, remedy) from exc
            exc.remedy = remedy
            raise

    def plan_pause(self, request: OfVm) -> Change:
        async def check() -> None:
            self._power.guest_of(self._inventory.get(request.vm))

        return Change(check=check)

    def plan_resume(self, request: OfVm) -> Change:
        async def check() -> None:
            self._guest_to_resume(self._inventory.get(request.vm))

        return Change(check=check)

    async def stop(self, request: StopVm, caller: str) -> Task:
        vm = self._inventory.get(request.vm)
        stop = StopTask(id=vm.id, force=request.force, within=request.timeout)
        return await self._enqueue_power_task(stop, vm, caller, overtakes=request.force)

    async def restart(self, request: RestartVm, caller: str) -> Task:
        vm = self._inventory.get(request.vm)
        return await self._enqueue_power_task(
            RestartTask(id=vm.id, force=request.force), vm, caller
        )

    async def pause(self, request: OfVm) -> None:
        await self._power.guest_of(self._inventory.get(request.vm)).pause()

    async def resume(self, request: OfVm) -> None:
        vm = self._inventory.get(request.vm)
        await self._stalled.resume(vm, self._guest_to_resume(vm))

    def _guest_to_resume(self, vm: Vm) -> Guest:
        guest = self._power.guest_of(vm)
        check_not_handed_over(vm)
        check_not_halted(vm, f"cannot resume {vm.name}")
        if vm.move is not None and vm.move.is_arriving:
            raise VmConflictError(
                f"cannot resume {vm.name}",
                why=f"the VM is still migrating here from {vm.move.node_name}",
                remedy="wait for the migration: novacron task list",
            )
        self._disk_guard.check_may_resume(vm)
        return guest

    async def _enqueue_power_task(
        self,
        arguments: TaskArguments,
        vm: Vm,
        caller: str,
        *,
        overtakes: bool = False,
        deadline_seconds: float | None = None,
    ) -> Task:
        return await self._tasks.enqueue(
            arguments,
            vm.name,
            caller=caller,
            holds=[vm.id],
            overtakes=overtakes,
            deadline_seconds=deadline_seconds,
            # If the node goes down meanwhile, it resumes the task when it restarts.
            resumes=True,
        )

    async def _run_start_task(self, context: TaskContext, start: StartTask) -> None:
        vm = self._inventory.get(start.id)
        if not context.task.caller and vm.wanted != "running":
            # A rollback queued this start, and an operator's stop came in between.
            await context.commit(result={"id": vm.id, "name": vm.name})
            return
        async with self._undo_on_cancel(context, vm):
            if not self._power.state(vm.id).has_qemu:
                self._power.forget_restarts(vm.id)
                await self._power.start(vm)
            await self._save_desired_power_state(context, vm, "running")

    async def _run_stop_task(self, context: TaskContext, stop: StopTask) -> None:
        if context.task.overtakes:
            await self._force_stop(context, stop.id)
            return
        vm = self._inventory.get(stop.id)
        await self._shut_down_vm(context, vm, force=stop.force, timeout_seconds=stop.within)
        await self._save_desired_power_state(context, vm, "stopped")

    async def _run_restart_task(self, context: TaskContext, restart: RestartTask) -> None:
        vm = self._inventory.get(restart.id)
        async with contextlib.AsyncExitStack() as stack:
            if self._power.state(vm.id).has_qemu:
                await self._check_restart(vm)
                # Or another VM could take its room between the stop and the start.
                stack.enter_context(self._admission.reserving(self._power.at_committed_size(vm)))
            await stack.enter_async_context(self._undo_on_cancel(context, vm))
            await self._shut_down_vm(
                context, vm, force=restart.force, timeout_seconds=RESTART_SHUTDOWN_SECONDS
            )
            await self._power.start(self._inventory.get(vm.id))
            await self._save_desired_power_state(context, vm, "running")

    @contextlib.asynccontextmanager
    async def _undo_on_cancel(self, context: TaskContext, vm: Vm) -> AsyncIterator[None]:
        """Return *vm* to its previous desired state if the task is cancelled.

        Not a stored undo step: a task resumed after a node stop must keep its guest running.
        """
        was_running = self._power.state(vm.id).has_qemu
        try:
            yield
        except BaseException:
            if context.cancelled and context.task.state != "done":
                with trio.CancelScope(shield=True):
                    if not was_running or not self._power.state(vm.id).has_qemu:
                        # Also stops an unsupervised QEMU whose launch was interrupted.
                        await self._power.stop(vm, force=True, timeout_seconds=0)
                    if vm.wanted == "running":
                        await self._enqueue_power_task(StartTask(id=vm.id), vm, caller="")
            raise

    async def _shut_down_vm(
        self, context: TaskContext, vm: Vm, *, force: bool, timeout_seconds: float
    ) -> None:
        def is_forced_stop_queued() -> bool:
            return any(
                task.holding.ends_guest and _MaybeForced.model_validate(task.arguments).force
                for task in self._tasks.active(vm.id)
            )

        if not force:
            # If the guest stays paused, the stop says so.
            with contextlib.suppress(VmError), stalls.move_on_after(timeout_seconds):
                await self._overlays.resume_after_merge(vm.id)
        context.progress("" if force else "waiting for the guest to shut down")
        await self._power.stop(
            vm, force=force, timeout_seconds=timeout_seconds, should_force=is_forced_stop_queued
        )

    async def _force_stop(self, context: TaskContext, id: VmId) -> None:
        """Terminate QEMU immediately, without waiting for the task that holds the VM.

        The record is written after earlier tasks, which write it too; later tasks wait for this.
        """
        self._check_no_handover(id)
        earlier = list(takewhile(lambda task: task.id != context.task.id, self._tasks.active(id)))
        await self._cancel_start_tasks([task for task in earlier if task.state == "waiting"])
        # A launch cancelled midway could leave a QEMU that appears after the stop.
        await self._power.wait_launched(id)
        await self._cancel_start_tasks(earlier)
        await self._terminate_qemu(id)
        for task in earlier:
            context.progress(f"stopped; waiting for {task.kind} to finish")
            with contextlib.suppress(KeyError):  # already ended and pruned
                await self._tasks.wait_ended(task.id)
        await self._power.wait_automatic_start(id)
        await self._terminate_qemu(id)
        if vm := self._inventory.vms.get(id):
            await self._save_desired_power_state(context, vm, "stopped")
        elif any(task.holding.hands_over for task in earlier):
            raise VmConflictError(
                f"{context.task.subject} has migrated to another node and may be running there",
                remedy=f"repeat the stop: novacron vm stop --force {context.task.subject}",
            )
        elif not any(task.holding.may_lack_files for task in earlier):
            raise VmConflictError(
                f"{context.task.subject} has left this node and may be running on another",
                why="it has failed over, unless it was deleted",
                remedy=f"repeat the stop: novacron vm stop --force {context.task.subject}",
            )
        else:
            await context.commit(result={"id": id, "name": context.task.subject})

    async def _cancel_start_tasks(self, tasks: Sequence[Task]) -> None:
        async def cancel_task_if_active(task: Task) -> None:
            with contextlib.suppress(VmConflictError, VmNotFoundError):  # it has ended
                await self._tasks.cancel(task.id)

        async with trio.open_nursery() as nursery:
            for task in tasks:
                if task.holding.starts_guest:
                    nursery.start_soon(cancel_task_if_active, task)

    async def _terminate_qemu(self, id: VmId) -> None:
        self._check_no_handover(id)
        if vm := self._inventory.vms.get(id):
            await self._power.stop(vm, force=True, timeout_seconds=0)

    def _check_no_handover(self, id: VmId) -> None:
        """Refuse a forced stop during a migration hand-over: the VM may run on the destination."""
        vm = self._inventory.vms.get(id)
        if vm is not None and any(task.holding.hands_over for task in self._tasks.active(id)):
            check_not_handed_over(vm)

    async def _save_desired_power_state(
        self, context: TaskContext, vm: Vm, desired_state: str
    ) -> None:
        if self._inventory.get(vm.id).on_node_loss == "restart":
            await self._fence.share(await self._inventory.update(vm.id, wanted=desired_state))
        async with context.committing({"id": vm.id, "name": vm.name}) as commit:
            await self._inventory.modify(
                vm.id, lambda current: current.model_copy(update={"wanted": desired_state}), commit
            )


def _as_started(vm: Vm) -> Vm:
    return vm.model_copy(update={"wanted": "running", "restart_needed": False})
