"""The operator's power commands: start, stop, restart, pause and resume."""

from __future__ import annotations

from novacron.orchestration.requests import OfVm, RestartVm, StopVm
from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.tasks.record import TaskArguments
from novacron.orchestration.vms.fence import Fence
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power, check_here
from novacron.vm.errors import VmConflictError
from novacron.vm.qemu.allowances import scaled_seconds
from novacron.vm.qemu.guest import LONGEST_START_SECONDS
from novacron.vm.spec import Vm

START_DEADLINE_SECONDS = LONGEST_START_SECONDS + 120.0
"""For a start task, its time in the queue included; more for a large guest."""
RESTART_SHUTDOWN_SECONDS = 60.0


class StartTask(TaskArguments):
    KIND = "vm.start"
    id: str


class StopTask(TaskArguments):
    KIND = "vm.stop"
    id: str
    force: bool
    within: float
    """Seconds that the guest has to shut down."""


class RestartTask(TaskArguments):
    KIND = "vm.restart"
    id: str
    force: bool


class PowerCommands:
    """Changes which state a VM is wanted in, and brings it there."""

    def __init__(
        self,
        inventory: Inventory,
        power: Power,
        tasks: Tasks,
        fence: Fence,
    ) -> None:
        self._inventory = inventory
        self._power = power
        self._tasks = tasks
        self._fence = fence
        tasks.register(StartTask, self._start)
        tasks.register(StopTask, self._stop, despite_rollback=True)
        tasks.register(RestartTask, self._restart)

    async def start(self, request: OfVm, caller: str) -> Task:
        vm = self._inventory.machine(request.vm)
        if vm.id in self._power.guests:
            raise VmConflictError(f"{vm.name} runs already")
        deadline_seconds = scaled_seconds(START_DEADLINE_SECONDS, vm.memory_bytes)
        return await self._enqueue(StartTask(id=vm.id), vm, caller, deadline_seconds)

    async def stop(self, request: StopVm, caller: str) -> Task:
        vm = self._inventory.machine(request.vm)
        stop = StopTask(id=vm.id, force=request.force, within=request.timeout)
        return await self._enqueue(stop, vm, caller)

    async def restart(self, request: RestartVm, caller: str) -> Task:
        vm = self._inventory.machine(request.vm)
        return await self._enqueue(RestartTask(id=vm.id, force=request.force), vm, caller)

    async def pause(self, request: OfVm) -> None:
        await self._power.guest_of(self._inventory.machine(request.vm)).pause()

    async def resume(self, request: OfVm) -> None:
        vm = self._inventory.machine(request.vm)
        guest = self._power.guest_of(vm)
        check_here(vm)
        await guest.resume()

    async def _enqueue(
        self, arguments: TaskArguments, vm: Vm, caller: str, deadline_seconds: float | None = None
    ) -> Task:
        return await self._tasks.enqueue(
            arguments,
            vm.name,
            caller=caller,
            holds=[vm.id],
            deadline_seconds=deadline_seconds,
            # A node that went down meanwhile does it when it is back.
            resumes=True,
        )

    async def _start(self, context: TaskContext, start: StartTask) -> None:
        vm = self._inventory.machine(start.id)
        if vm.id not in self._power.guests:
            self._power.restarts.pop(vm.id, None)
            self._power.last_exit.pop(vm.id, None)
            await self._power.start(vm)
        await self._commit(context, vm, "running")

    async def _stop(self, context: TaskContext, stop: StopTask) -> None:
        vm = self._inventory.machine(stop.id)
        context.progress("" if stop.force else "waiting for the guest")
        await self._power.stop(vm, force=stop.force, within=stop.within)
        await self._commit(context, vm, "stopped")

    async def _restart(self, context: TaskContext, restart: RestartTask) -> None:
        vm = self._inventory.machine(restart.id)
        context.progress("" if restart.force else "waiting for the guest")
        await self._power.stop(vm, force=restart.force, within=RESTART_SHUTDOWN_SECONDS)
        await self._power.start(vm)
        await self._commit(context, vm, "running")

    async def _commit(self, context: TaskContext, vm: Vm, wanted: str) -> None:
        changed = self._inventory.machine(vm.id).model_copy(update={"wanted": wanted})
        if changed.on_node_loss == "restart":
            await self._fence.share(await self._inventory.save(changed))
        await context.commit(
            self._inventory.to_record(changed), result={"id": changed.id, "name": changed.name}
        )
        self._inventory.cache(changed)
