"""Gives a running VM the vCPUs and memory of its edited spec, within the maxima of its start.

The spec is saved first, as an edit that needs a restart, so a failure at any step leaves that.
The task then hot-plugs what it can, while it keeps migrations and snapshots away.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host import Host
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.lesser_cpu import fitted_here
from novacron.orchestration.vms.blueprint import needs_restart
from novacron.orchestration.vms.growth_report import failed_result, growth_result, growth_view
from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.placement.default_cpu import with_cpu_of
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import Task, TaskArguments, UndoStep
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.errors import GuestEjectedError, VmConflictError, VmError
from novacron.vm.hypervisor import START_TIMEOUT_SECONDS
from novacron.vm.live import ejections, growth
from novacron.vm.live.growth_plan import plan_growth
from novacron.vm.live.memory_growth import MemoryOutcome, grow_memory
from novacron.vm.qemu import balloon
from novacron.vm.qemu.guest import ONLINING_ATTEMPTS, Guest
from novacron.vm.qemu.onlining import ONLINE_SECONDS, bring_online
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.spec import Hardware, Vm

if TYPE_CHECKING:
    from novacron import responses
    from novacron.vm.qemu.onlining import Online

RESPONSE_SECONDS: Final = hang_timeout(20.0)
"""How long an edit waits for its task; less than another node waits for the edit."""
AGENT_POLL_SECONDS: Final = 3.0
VIEW_SECONDS: Final = 1.0
"""A QEMU that hangs must not keep the operator from seeing its VM."""


class GrowTask(TaskArguments):
    KIND = "vm.grow"
    TRAITS = Traits(
        title="Adding vCPUs or memory to {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=False,
            displaces_view=False,
            failover="stays",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    was_current: bool = False
    """Whether only the edit's new size keeps the VM from running as its spec says."""
    from_memory_bytes: int | None = None
    """What the guest had at the edit, by which a resumed task knows that it has taken a step."""


class RecordPlugged(UndoStep):
    """Nothing can be unplugged, so the rollback records what QEMU has of this size."""

    KIND = "record_plugged"
    id: VmId
    cpus: int
    dimms: tuple[int, ...]


class VmGrowth:
    """The part of ``vm edit`` that changes the size of a running guest."""

    def __init__(self, host: Host, fence: Fence) -> None:
        self._inventory = host.inventory
        self._hypervisor = host.hypervisor
        self._admission = host.admission
        self._power = host.power
        self._tasks = host.tasks
        self._fence = fence
        # It is brief, and must not wait for a slot behind the copies of other VMs.
        host.tasks.register(GrowTask, self._run_task)
        host.tasks.register_undo(RecordPlugged, self._record_plugged)
        self.controller = Controller(
            "bring the hot-plugged vCPUs and memory of guests online",
            self._bring_online_later,
            keys=lambda: [guest.id for guest in host.power.all_guests() if guest.onlining_attempts],
            resync=AGENT_POLL_SECONDS,
            workers=4,
        )

    async def _growable(self, vm: Vm) -> Hardware | None:
        """Return the running hardware of *vm*, if it has a maximum or has ejected a vCPU."""
        guest = self._power.state(vm.id).running_guest
        if guest is None or not self._power.is_in_use(guest):
            return None
        running = await self._hypervisor.hardware(vm)
        has_room = running.max_cpus or running.max_memory_bytes or running.missing_cpus
        return running if has_room else None

    async def check_capacity(self, edited: Vm) -> None:
        """Raise VmCapacityError if this host lacks the room for what the guest would get at once."""
        if (running := await self._growable(edited)) is not None:
            self._check_room(edited, running, plan_growth(running, edited).target)

    async def leaves_restart(self, before: Vm, edited: Vm) -> bool:
        """Return whether part of an edit waits for a restart even after the guest has grown."""
        is_resized = (before.cpus, before.memory_bytes) != (edited.cpus, edited.memory_bytes)
        if is_resized and (running := await self._growable(edited)) is not None:
            target = plan_growth(running, edited).target
            size = {"cpus": target.cpus, "memory_bytes": target.memory_bytes}
            before = before.model_copy(update=size)
        return needs_restart(before, edited)

    def _check_room(self, vm: Vm, running: Hardware, target: Hardware) -> None:
        # Each by itself, as a host may be full of the one and have room for the other.
        cpus = target.cpus if target.cpus > running.cpus else 0
        memory_bytes = target.memory_bytes if target.dimms != running.dimms else 0
        if cpus or memory_bytes:
            grown = vm.model_copy(update={"cpus": cpus, "memory_bytes": memory_bytes})
            self._admission.capacity.check_free(grown, self._admission.holders())

    async def apply(
        self, before: Vm, saved: Vm, caller: str
    ) -> responses.GrowthResult | Task | None:
        """Grow the guest after an edit, if it can grow. Return the result, or the task if it lasts."""
        if (running := await self._growable(saved)) is None:
            return None
        resized = before.model_copy(update={"cpus": saved.cpus, "memory_bytes": saved.memory_bytes})
        was_current = not (before.restart_needed or needs_restart(resized, saved))
        arguments = GrowTask(
            id=saved.id, was_current=was_current, from_memory_bytes=running.memory_bytes
        )
        try:
            task = await self._tasks.enqueue(
                arguments, saved.name, caller=caller, holds=[saved.id], resumes=True
            )
        except NovaCronError as exc:
            return failed_result(saved, running, running, str(exc))
        with trio.move_on_after(RESPONSE_SECONDS):
            task = await self._tasks.wait_ended(task.id)
        if task.state == "done":
            return cast("responses.GrowthResult", dict(task.result))
        if task.state not in ("failed", "cancelled"):
            return task
        why = ": ".join(filter(None, map((task.error or {}).get, ("what", "why"))))
        now = await self._growable(saved) or running
        return failed_result(saved, running, now, why or "it was cancelled")

    async def _run_task(self, context: TaskContext, arguments: GrowTask) -> None:
        vm = self._inventory.get(arguments.id)
        if (guest := self._power.state(vm.id).running_guest) is None:
            raise VmConflictError(f"cannot grow {vm.name}", why="it has stopped meanwhile")
        await guest.wait_connected(START_TIMEOUT_SECONDS)
        before = await ejections.follow_in_task(self._hypervisor, guest, vm)
        has_begun = before.memory_bytes > (arguments.from_memory_bytes or before.memory_bytes)
        whole = await ejections.plug_again(self._hypervisor, guest, vm, before)
        memory, refusals = await self._plug(context, guest, vm, whole, has_begun=has_begun)
        running = await self._hypervisor.hardware(vm)
        await self._update_restart_needed(vm, running, was_current=arguments.was_current)
        if returned := {*before.missing_cpus} - {*running.missing_cpus}:
            guest.returned_vcpus |= returned
            guest.onlining_attempts = ONLINING_ATTEMPTS
        online = await self._bring_online(guest, running)
        result = growth_result(vm, before, running, online, refusals, memory, has_begun=has_begun)
        await context.commit(result=result)

    async def _plug(
        self, context: TaskContext, guest: Guest, vm: Vm, running: Hardware, *, has_begun: bool
    ) -> tuple[MemoryOutcome, list[str]]:
        """Hot-plug what the spec of *vm* adds to *running*; also return which vCPUs QEMU refused."""
        target = plan_growth(running, vm).target
        if target != running:
            _check_pluggable(guest)
            self._check_room(vm, running, target)

        async def plug_dimm(running: Hardware, size_bytes: int) -> Hardware:
            _check_pluggable(guest)
            if (await ejections.observe(guest, running)).missing_dimms:
                # The new one would take its address, which no other QEMU could reproduce.
                raise GuestEjectedError(
                    f"cannot grow {vm.name}",
                    why="the guest has ejected a DIMM meanwhile",
                    remedy="repeat the edit",
                )
            grown = running.with_plugged(memory_bytes=size_bytes)
            plug = partial(growth.plug_dimm, self._hypervisor, guest, vm, size_bytes)
            return await self._plug_recorded(context, vm, grown, plug)

        refusals = []
        grown = vm.model_copy(update={"cpus": target.cpus, "memory_bytes": target.memory_bytes})
        with self._admission.reserving(grown):
            if added_cpus := target.cpus - running.cpus:
                plug = partial(growth.plug_vcpus, self._hypervisor, guest, vm, target.cpus)
                try:
                    await self._plug_recorded(context, vm, running.with_plugged(added_cpus), plug)
                except QmpError as exc:
                    refusals.append(f"QEMU refused the vCPUs: {exc.why}")
                running = await self._hypervisor.hardware(vm)
            wanted_bytes = min(target.memory_bytes, vm.memory_bytes)
            try:
                memory = await grow_memory(
                    guest, running, wanted_bytes, plug_dimm, has_begun=has_begun
                )
            except QmpError as exc:
                memory = MemoryOutcome(why_stopped=f"QEMU refused the memory: {exc.why}")
        return memory, refusals

    async def _plug_recorded(
        self, context: TaskContext, vm: Vm, grown: Hardware, plug: Callable[[], Awaitable[None]]
    ) -> Hardware:
        """Call *plug* to get to *grown*, and record what QEMU then has, also if it refuses."""
        step = RecordPlugged(id=vm.id, cpus=grown.cpus, dimms=grown.dimms)
        await context.record_undo(step)
        try:
            await plug()
        except QmpError:
            await self._record_plugged(step)
            raise
        await self._record_plugged(step)
        return await self._hypervisor.hardware(vm)

    async def _record_plugged(self, step: RecordPlugged) -> None:
        vm, guest = self._inventory.vms.get(step.id), self._power.state(step.id).running_guest
        if vm is None or guest is None:
            return
        await guest.wait_connected(START_TIMEOUT_SECONDS)
        if not guest.ended.is_set():
            await growth.record_plugged(self._hypervisor, guest, vm, step.cpus, step.dimms)
            self._power.publish_state(guest)

    async def _update_restart_needed(self, vm: Vm, running: Hardware, *, was_current: bool) -> None:
        # The hardware does not show whether QEMU was started for fail-over.
        is_current = was_current or not self._fence.exposed(vm)
        # The flags that a guest lacks since its boot on a lesser host are no edit that waits.
        due = with_cpu_of(running, vm) if was_current else await fitted_here(self._hypervisor, vm)
        if vm.restart_needed and is_current and not needs_restart(vm.with_hardware(running), due):
            await self._inventory.update(vm.id, restart_needed=False)

    async def _bring_online(self, guest: Guest, running: Hardware) -> Online | None:
        """Return what the guest has online, or None if nothing was ever hot-plugged."""
        if not (running.has_plugged or guest.returned_vcpus):
            return None
        # Counted first, so that a change of the count shows a reboot or a growth meanwhile.
        left = guest.onlining_attempts = max(0, guest.onlining_attempts - 1)
        online = await bring_online(
            guest, running, ONLINE_SECONDS, returned_vcpus=guest.returned_vcpus
        )
        if guest.onlining_attempts == left:
            if not online.was_asked:
                guest.onlining_attempts += 1
            elif (online.cpus, online.memory_bytes) == (
                running.present_cpus,
                running.present_memory_bytes,
            ):
                guest.onlining_attempts = 0
        return online

    async def _bring_online_later(self, id: VmId) -> None:
        """Catch up once the agent runs: after a pause, the guest's own reboot, or a slow growth."""
        vm, guest = self._inventory.vms.get(id), self._power.state(id).running_guest
        if vm is None or guest is None or guest.state != "running" or self._tasks.busy(id):
            return
        with contextlib.suppress(VmError):
            if self._power.is_in_use(guest) and await guest.has_agent():
                await self._bring_online(guest, await self._hypervisor.hardware(vm))

    async def view(self, vm: Vm) -> responses.GrowthView | None:
        """Return how far the running guest can grow, or None unless it or the spec has a maximum."""
        if (guest := self._power.state(vm.id).running_guest) is None:
            return None
        running = await self._hypervisor.hardware(vm)
        if not any(one.max_cpus or one.max_memory_bytes for one in (vm, running)):
            return None
        report = None
        if running.dimms:
            with contextlib.suppress(VmError), stalls.move_on_after(VIEW_SECONDS):
                report = await balloon.last_report(guest)
        return growth_view(running, vm, report.total_bytes if report else None)


def _check_pluggable(guest: Guest) -> None:
    if guest.freeze_reason or guest.state not in ("running", "paused"):
        raise VmConflictError(
            f"cannot grow {guest.name} now", why=guest.why or f"the VM is {guest.state}"
        )
