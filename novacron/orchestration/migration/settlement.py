"""Settles a migration on its source: removes the VM that has left, or resumes the one that stays.

After the hand-over, the VM resumes here only once the destination can never run it: because that
confirms it, or because this node has spent the token for which the destination competes.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

import trio

from novacron.database.host_records import Remove
from novacron.errors import NovaCronError
from novacron.orchestration.fence.handovers import Outcome
from novacron.orchestration.fence.migrations import MigrationFence
from novacron.orchestration.host import Host
from novacron.orchestration.host.power import VmPower
from novacron.orchestration.host.task_plans import as_notes
from novacron.orchestration.migration import metrics
from novacron.orchestration.migration.history import VmHistoryTransfer
from novacron.orchestration.migration.messages import Lack
from novacron.orchestration.migration.records import Settle, Stay
from novacron.orchestration.migration.routes import Routes
from novacron.orchestration.nodes.vm_catalog.pool_records import read_pool_records
from novacron.orchestration.vms.power_commands import StartTask
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.pacing import clock, stalls
from novacron.tasks.queue import TaskContext
from novacron.vm.errors import VmConflictError, VmError, VmUnresponsiveError
from novacron.vm.hypervisor import START_TIMEOUT_SECONDS
from novacron.vm.live import migration, mirroring, overlays
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move, Vm, next_generation
from novacron.vm.storage import bitmaps, transfer

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.vm")

RETRY_SECONDS = 2.0
OWNER_POLL_SECONDS = 0.5
EXIT_SECONDS = 2.0
"""QEMU closes its monitor a moment before it exits."""


def taken_over_error(name: str) -> VmConflictError:
    return VmConflictError(
        f"the migration of {name} was overtaken by a fail-over",
        why="this node had lost its lease, and another node has taken the VM over",
        remedy="find the VM with `novacron vm list`",
    )


@contextlib.asynccontextmanager
async def unless_fenced(power: VmPower, vm: Vm, guest: Guest) -> AsyncIterator[None]:
    """Enclose the commands that resume a guest. A QEMU that exits is left to its restart policy.

    For one that the watchdog has frozen, or that hangs, raise VmError, so that the step is
    repeated: nothing else resumes the guest once QEMU responds again.
    """
    if guest.is_frozen:
        power.fence.deadline(vm.id, vm.name)
    try:
        yield
    except VmUnresponsiveError:
        power.fence.deadline(vm.id, vm.name)
        with stalls.move_on_after(EXIT_SECONDS):
            await guest.ended.wait()
        if guest.is_alive:
            raise


class Settlement:
    def __init__(
        self,
        host: Host,
        provisioner: VmProvisioner,
        history: VmHistoryTransfer,
        routes: Routes,
        fence: MigrationFence,
    ) -> None:
        self._fence = fence
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._tasks = host.tasks
        self._provisioner = provisioner
        self._history = history
        self._routes = routes
        host.tasks.register(Settle, self._resolve_handover)
        host.tasks.register_undo(Stay, self._roll_back_migration)

    async def remove_copy(
        self,
        task: TaskContext,
        vm: Vm,
        move: Move,
        result: responses.MigrationResult,
        lacks: Sequence[Lack] | None = None,
        *,
        with_plan: bool = True,
    ) -> None:
        """Remove the source's copy of a migrated VM; the record goes even if a pool is missing."""
        with trio.CancelScope(shield=True):
            if not move.site:
                await self._history.send_rest(vm, move)
            if guest := self._power.state(vm.id).guest:
                guest.migrated_to = move.node_name
            await self._power.stop(vm, force=True, timeout_seconds=0)
            if move.site:
                plan = await self._routes.of_site(move).plan(vm, lacks)
                if with_plan:
                    result["plan"] = plan
                if notes := [*filter(None, [result.get("warning")]), *as_notes(plan)]:
                    result["warning"] = "; ".join(notes)
                # The site's record keeps it from starting, and has it moved to the trash.
                await self._routes.of_site(move).record_departure(vm.id, move)
                gone, store = (
                    {"move": None, "wanted": "stopped"},
                    partial(task.commit, result=result),
                )
                await self._inventory.modify(vm.id, lambda now: now.model_copy(update=gone), store)
                return
            await self._fence.forget(vm.id)
            try:
                copied = transfer.owned_pools(vm).difference(move.shared)
                await self._pools.require_present(copied)
                await self._provisioner.remove_files(vm, move.shared)
            except (VmError, OSError) as exc:
                text = "cannot delete the old disks of a migrated VM; run `novacron pool check`: %s"
                log.error(text, exc, extra={"vm": vm.name})
            await task.commit(Remove("machine", vm.id), result=result)
            self._inventory.uncache(vm.id)

    async def _roll_back_migration(self, step: Stay) -> None:
        """Resume the VM here, or, after a handover, queue a task that asks the destination."""
        vm = self._inventory.vms.get(step.id)
        if vm is None:
            return  # It has failed over. The destination asks, and finds the migration ended.
        if vm.is_leaving:
            # An offline migration has two of these steps.
            if all(one.kind != Settle.KIND for one in self._tasks.active(step.id)):
                settle = Settle(id=step.id, stopped=step.stopped)
                await self._tasks.enqueue(settle, vm.name, holds=[step.id], resumes=True)
            return
        # The destination also times out on its own.
        with contextlib.suppress(NovaCronError), trio.move_on_after(RETRY_SECONDS):
            await self._routes.of(step.move).call_off(step.id, step.move)
        # The guest may have shut down before the migration could record that.
        has_shut_down = step.offline and not self._power.state(vm.id).has_qemu
        await self._resume_vm_on_source(vm, stopped=step.stopped or has_shut_down)

    async def _resume_vm_on_source(self, vm: Vm, *, stopped: bool) -> None:
        if stopped:
            await self._power.fence.deadline_for_start(vm.id, vm.name)  # Or the start would fail.
            # QEMU was started only to serve the disks.
            await self._power.stop(vm, force=True, timeout_seconds=0)
            if self._inventory.get(vm.id).wanted == "running":
                start = StartTask(id=vm.id)
                await self._tasks.enqueue(start, vm.name, holds=[vm.id], resumes=True)
            return
        guest = self._power.state(vm.id).guest
        if guest is None:
            return
        async with unless_fenced(self._power, vm, guest):
            await guest.wait_connected(START_TIMEOUT_SECONDS)
            await overlays.recover_guest(guest)
            await mirroring.cancel_mirrors(guest)
            await bitmaps.store_again(guest)
            await migration.reset_capabilities(guest)

    async def _resolve_handover(self, task: TaskContext, arguments: Settle) -> None:
        """Find out whether the destination took the VM over, from the owner key or from that node.

        Cancelling the wait for that node asserts that it never will, and the VM resumes here.
        """
        vm = self._inventory.vms.get(arguments.id)
        move = vm.move if vm is not None else None
        if vm is None or move is None or not move.is_leaving:
            await task.commit()  # An earlier task has settled it.
            return
        try:
            outcome = await self._compete(task, vm, move)
            if outcome == "withdrawn":
                taken = await self._ask_if_destination_has_vm(task, vm, move)
            else:
                # For its clean-up, or for this node's: the owner key has decided.
                taken = await self._ask_briefly(vm, move) and outcome == "lost"
        except trio.Cancelled:
            if task.cancelled and vm.id in self._inventory.vms:
                with trio.CancelScope(shield=True):
                    await self._end_wait(task, arguments, vm, move)
            raise
        metrics.MIGRATIONS.inc("done" if taken else "failed")
        if outcome == "lost" and not taken:
            with trio.CancelScope(shield=True):
                await self._fence.drop(vm.id)
            raise VmConflictError(
                f"{vm.name} has left this node, but {move.node_name} has not confirmed its migration",
                why="another node owns the VM, and restarts it unless the guest has arrived",
                remedy="find the VM with `novacron vm list`",
            )
        if taken:
            result: responses.MigrationResult = {
                "id": vm.id,
                "name": vm.name,
                "node": move.node_name,
            }
            # A settlement's result has no plan: its warning names the same losses.
            await self.remove_copy(task, vm, move, result, with_plan=False)
            return
        # If the lease lapses now, the rollback resumes the VM once it is back.
        await task.record_undo(Stay(id=vm.id, move=move, stopped=arguments.stopped))
        vm, stopped = await self._reclaim_vm(arguments)
        await self._resume_vm_on_source(vm, stopped=stopped)
        await task.commit(result={"id": vm.id, "name": vm.name, "node": ""})

    async def _compete(self, task: TaskContext, vm: Vm, move: Move) -> Outcome:
        """Take the VM back by its owner key, unless the destination or a taker was first."""
        while vm.id in self._inventory.vms:
            if not self._fence.is_contested(vm.id):
                return "withdrawn"
            if outcome := await self._fence.take_back(vm.id):
                return outcome
            task.progress(f"waiting for a quorum to tell whether {move.node_name} has the VM")
            await trio.sleep(OWNER_POLL_SECONDS)
        return "lost"

    async def _ask_briefly(self, vm: Vm, move: Move) -> bool:
        with contextlib.suppress(NovaCronError), trio.move_on_after(RETRY_SECONDS):
            return await self._routes.of(move).has_taken(vm.id, move)
        return False

    async def _end_wait(self, task: TaskContext, arguments: Settle, vm: Vm, move: Move) -> None:
        if self._fence.is_contested(vm.id):
            # An operator can vouch for the destination, but not for a node that took the VM from it.
            await self._tasks.enqueue(arguments, vm.name, holds=[vm.id], resumes=True)
            return
        metrics.MIGRATIONS.inc("cancelled")
        vm, stopped = await self._reclaim_vm(arguments, overrule=True)
        try:
            await self._resume_vm_on_source(vm, stopped=stopped)
        except VmError:
            await task.record_undo(Stay(id=vm.id, move=move, stopped=stopped))
            raise

    async def _ask_if_destination_has_vm(self, task: TaskContext, vm: Vm, move: Move) -> bool:
        since = time.strftime("%H:%M:%S", time.localtime(clock.wall()))
        while True:
            task.progress(
                f"waiting since {since} for {move.node_name} to report whether it runs the VM"
            )
            with contextlib.suppress(NovaCronError):
                return await self._routes.of(move).has_taken(vm.id, move)
            await trio.sleep(RETRY_SECONDS)

    async def _reclaim_vm(self, arguments: Settle, *, overrule: bool = False) -> tuple[Vm, bool]:
        """Record that a VM stays after a failed handover; return it, and whether it must start anew.

        *overrule* raises its generation above any that the destination assigned. Use it only when
        needed: it also outranks a `vm recover` done while this node was down.
        """
        vm = self._inventory.get(arguments.id)
        recovered = overrule and (
            await self._was_recovered(vm) or not await self._routes.reclaim(vm)
        )
        generation = vm.generation
        if overrule and not recovered:
            generation = next_generation(vm.current_generation() + 1)
        vm = await self._inventory.update(arguments.id, move=None, generation=generation)
        # QEMU may have exited, e.g. if this host rebooted.
        stopped = arguments.stopped or recovered or not self._power.state(vm.id).has_qemu
        return vm, stopped

    async def _was_recovered(self, vm: Vm) -> bool:
        """Return whether to check ownership: the VM's pool shows a later owner or is unreadable."""
        if not any(pool.name == vm.pool and pool.shared for pool in self._pools.all()):
            return False
        try:
            await self._pools.require_present([vm.pool])
            found = await read_pool_records(self._pools, vm.id, vm.pool)
            newer = [one for one in found if one.generation > vm.current_generation()]
            takeovers = [taken for one in newer if (taken := one.vm().last_takeover())]
        except VmError:
            return True
        # Cancelling asserts only that the destination does not run the VM.
        if vm.move is not None and any(one.node != vm.move.node for one in newer):
            return True
        known = vm.last_takeover()
        return any(known is None or taken.at != known.at for taken in takeovers)
