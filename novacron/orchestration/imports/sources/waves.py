"""The task that imports one or many VMs of a source, a few at a time, in their start order.

It leaves the VMs that need something at the source, and has other nodes import those that were
placed there. It keeps no state. After a restart, each VM's own task and record tell how far it
has come.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Final, cast

import trio

from novacron.errors import NovaCronError
from novacron.files.stored import new_id
from novacron.orchestration.host import Host
from novacron.orchestration.imports.sources.originals import Originals
from novacron.orchestration.imports.sources.planner import Plan
from novacron.orchestration.imports.sources.plans import Plans, describe_needs
from novacron.orchestration.imports.sources.pool_moves import PoolMoves, copy_step
from novacron.orchestration.imports.sources.registry import SourceRegistry
from novacron.orchestration.imports.sources.requests import ImportFromSource
from novacron.orchestration.imports.sources.shares import Shares
from novacron.orchestration.imports.sources.takeovers import TakeTask
from novacron.orchestration.imports.sources.wave_records import WaveTask, WaveVm
from novacron.orchestration.vms.live_copies.imports import ImportCopies
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.parsing.text import format_count
from novacron.tasks.children import run_child
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import check_done
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmNotFoundError

if TYPE_CHECKING:
    from novacron import responses

MAX_LISTED_NEEDS: Final = 5

Progress = Callable[..., None]


class Waves:
    def __init__(
        self,
        host: Host,
        registry: SourceRegistry,
        plans: Plans,
        originals: Originals,
        copies: ImportCopies,
        provisioner: VmProvisioner,
        moves: PoolMoves,
        shares: Shares,
    ) -> None:
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._power = host.power
        self._registry = registry
        self._plans = plans
        self._originals = originals
        self._copies = copies
        self._provisioner = provisioner
        self._moves = moves
        self._shares = shares
        host.tasks.register(WaveTask, self._run)

    async def begin(self, request: ImportFromSource, caller: str) -> Task:
        """Queue an import of the VMs that pass their plans. Raises VmError or StateError."""
        request = request.model_copy(update={"source": request.source.lower()})
        plans = await self._plans.make(request)
        _check_possible(plans, request.source)
        vms = tuple(map(self._entry, plans))
        arguments = WaveTask(request=request, vms=vms)
        return await self._tasks.enqueue(arguments, request.source, caller=caller, resumes=True)

    def _entry(self, plan: Plan) -> WaveVm:
        needs, node = tuple(describe_needs(plan)), None if plan.needs else plan.node
        return WaveVm(
            id=new_id(),
            name=plan.vm.name if plan.vm else self._plans.imported_as(plan) or "",
            source_id=plan.original.id,
            source_name=plan.original.name,
            start_order=plan.original.start_order,
            is_skipped=plan.vm is None and not needs,
            needs=needs,
            node=node.id if node and node.id != self._originals.node.id else "",
            node_name=node.name if node else "",
        )

    async def _run(self, task: TaskContext, wave: WaveTask) -> None:
        request = wave.request
        outcomes = {vm.id: _outcome(vm) for vm in wave.vms}
        errors: dict[str, NovaCronError] = {}
        uncancelled: dict[str, str] = {}
        left = {vm.id for vm in wave.vms if vm.is_taken}
        slots, total = trio.Semaphore(request.parallel), len(left)

        async def import_vm(vm: WaveVm, taken: trio.Event) -> None:
            def report(text: str, done: int = 0, size: int = 0, unit: str = "") -> None:
                if len(wave.vms) > 1:
                    text, done, size, unit = f"{vm.name}: {text}", total - len(left), total, "VMs"
                task.progress(text, done, size, unit)

            outcome = outcomes[vm.id]
            try:
                if vm.node:
                    if not request.runs:
                        taken.set()  # It does not start, so no later VM waits for it.
                    outcome.update(await self._shares.run(task, request, vm, report, uncancelled))
                else:
                    await self._take(task, request, vm, outcome, report)
                    if not request.runs:
                        taken.set()
                        await self._wait_copied(task, vm, outcome, report)
            except NovaCronError as exc:
                errors[vm.id] = exc
                outcome.update({"state": "failed", "why": str(exc)})
                outcome["id"] = vm.id if vm.id in self._inventory.vms else None
            taken.set()
            left.discard(vm.id)
            if not left:
                nursery.cancel_scope.cancel()
            elif request.live and vm.id not in errors:
                # Its copy would slow down the boot of the next.
                with contextlib.suppress(NovaCronError):
                    await self._shares.wait_until_copied(vm, report)
            slots.release()

        async with trio.open_nursery() as nursery:
            waiting = [vm for vm in wave.vms if vm.is_taken]
            for _, group in groupby(waiting, key=lambda vm: vm.start_order):
                begun = []
                for vm in group:
                    await slots.acquire()
                    begun.append(trio.Event())
                    nursery.start_soon(import_vm, vm, begun[-1])
                for taken in begun:
                    await taken.wait()
        if len(wave.vms) == 1 and errors:
            raise errors[wave.vms[0].id]
        result: responses.SourceImportResult = {
            "source": request.source,
            "vms": [*outcomes.values()],
            "failed": [
                f"{one['source_vm']}: {one['why']}"
                for one in outcomes.values()
                if one["state"] == "failed"
            ],
        }
        await task.commit(result=result)

    async def _take(
        self,
        task: TaskContext,
        request: ImportFromSource,
        vm: WaveVm,
        outcome: responses.SourceVmOutcome,
        report: Progress,
    ) -> None:
        """Take a VM over and start it, or pick that up. An error says what became of the original."""
        take = self._earlier_take(vm.id) if task.task.attempts > 1 else None
        if take is None and vm.id not in self._inventory.vms:
            arguments = TakeTask(id=vm.id, source_id=vm.source_id, request=request)
            take = await self._tasks.enqueue(
                arguments, vm.name, caller=task.task.caller, holds=[vm.id]
            )
        if take is not None:
            try:
                ended = await run_child(self._tasks, take, task, report)
                check_done(ended)
                result = cast("responses.SourceTakeResult", ended.result)
                outcome["not_carried_over"] = result["not_carried_over"]
                outcome["warnings"] = [*result["warnings"]]
                if result["start"] is not None:
                    report(f"starting {vm.name}")
                    await self._wait_started(task, vm, result["start"], outcome)
            except NovaCronError as exc:
                report("undoing the import")
                note = await self._describe_original(task, request, vm)
                exc.why = "; ".join(filter(None, (exc.why, note)))
                raise
        if request.trial:
            record = self._originals.of_vm(vm.id)
            outcome["id"], outcome["state"] = vm.id, "trial"
            outcome["expires_at"] = record.expires_at if record else None
            return
        if vm.id not in self._inventory.vms:
            raise VmNotFoundError(
                f"{vm.name} was imported, but is no longer on this node",
                remedy="see `novacron vm list`",
                missing="vm",
            )
        outcome["id"] = vm.id
        outcome["state"] = "running" if self._power.state(vm.id).has_qemu else "stopped"
        gaps = await self._read_guard(request.source, vm)
        outcome["warnings"] += [gap for gap in gaps if gap not in outcome["warnings"]]

    def _earlier_take(self, vm_id: VmId) -> Task | None:
        for view in self._tasks.list():
            if view["kind"] == TakeTask.KIND and vm_id in self._tasks.holds(view["id"]):
                return self._tasks.matching(view["id"])[0]
        return None

    async def _wait_started(
        self, task: TaskContext, vm: WaveVm, start_id: str, outcome: responses.SourceVmOutcome
    ) -> None:
        """Delete a VM that has failed to start, if its guest has certainly not run, and raise."""
        if not self._tasks.has(start_id):
            return
        start = await self._tasks.wait_ended(start_id)
        try:
            check_done(start)
        except NovaCronError as exc:
            current = self._inventory.vms.get(vm.id)
            origin = current and current.importing
            if current and origin and start.attempts <= 1 and not self._power.state(vm.id).has_qemu:
                # Refused in its turn if the guest has run after all.
                deletion = await self._provisioner.delete(
                    current, caller=task.task.caller, force=False
                )
                await self._tasks.wait_ended(deletion.id)
            if vm.id not in self._inventory.vms:
                raise
            outcome["warnings"].append(f"{vm.name} did not start: {exc}")

    async def _describe_original(
        self, task: TaskContext, request: ImportFromSource, vm: WaveVm
    ) -> str:
        """Wait until a failed import is undone, and say so if it had changed the original."""
        record = self._originals.of_vm(vm.id)
        was_changed = task.task.attempts > 1 if record is None else record.startup is not None
        problem = await self._originals.wait_settled(vm.id)
        if request.trial or not was_changed:
            return ""
        where = f"{vm.source_name} at {request.source}"
        if problem:
            return f"{where} is not back as it was yet ({problem}); this is retried, and `novacron source show {request.source}` follows it"
        return f"{where} is as it was before"

    async def _read_guard(self, source: str, vm: WaveVm) -> list[str]:
        """Return how the original can still start. Some guards are complete only once it is off."""
        try:
            async with self._registry.connected(source) as driver:
                guard = await driver.read_guard(vm.source_id)
        except NovaCronError as exc:
            return [f"cannot check that {vm.source_name} is unable to start at {source}: {exc}"]
        notes = []
        if guard.startup.autostart:
            notes.append(f"{vm.source_name} still starts with its host at {source}; turn that off")
        if guard.startup.ha:
            notes.append(f"HA still manages {vm.source_name} at {source}; turn that off")
        current = self._inventory.vms.get(vm.id)
        if current is None or current.importing is None:
            return notes
        if not guard.prevents_start and not guard.not_enforced:
            notes.append(
                f"nothing keeps {vm.source_name} from starting at {source} during the copy"
            )
        return [*notes, *guard.not_enforced]

    async def _wait_copied(
        self, task: TaskContext, vm: WaveVm, outcome: responses.SourceVmOutcome, report: Progress
    ) -> None:
        try:
            await self._copies.wait_copied(
                vm.id, lambda view: report(copy_step(view), view["percent"], 100, "percent")
            )
        except trio.Cancelled:
            if task.cancelled and (current := self._inventory.vms.get(vm.id)) and current.importing:
                with self._tasks.shielded():
                    # Refused if the operator has started it meanwhile.
                    deletion = await self._provisioner.delete(
                        current, caller=task.task.caller, force=False
                    )
                    await self._tasks.wait_ended(deletion.id)
            raise
        if problem := await self._originals.wait_settled(vm.id):
            outcome["warnings"].append(
                f"{vm.source_name} cannot start at its source yet: {problem}"
            )
        if (move := self._moves.task_of(vm.id)) is not None:
            check_done(await run_child(self._tasks, move, task, report))


def _outcome(vm: WaveVm) -> responses.SourceVmOutcome:
    why = f"it has been imported already, as {vm.name}" if vm.is_skipped else "; ".join(vm.needs)
    return {
        "source_vm": vm.source_name,
        "name": vm.name,
        "id": None,
        "node": vm.node_name or None,
        "state": "failed" if vm.needs else "skipped",
        "why": why,
        "needs": [*vm.needs],
        "not_carried_over": [],
        "warnings": [],
        "expires_at": None,
    }


def _check_possible(plans: Sequence[Plan], source: str) -> None:
    """Raise VmError if a VM needs something, and none can be imported."""
    if any(plan.vm is not None and not plan.needs for plan in plans):
        return
    needs = [(plan, line) for plan in plans for line in describe_needs(plan)]
    if len(needs) == 1 and len(plans) == 1:
        raise plans[0].needs[0]
    if needs:
        lines = [
            f"{plan.original.name}: {line}" if len(plans) > 1 else line for plan, line in needs
        ]
        if len(lines) > MAX_LISTED_NEEDS:
            lines[MAX_LISTED_NEEDS:] = [f"and {len(lines) - MAX_LISTED_NEEDS} more"]
        subject = plans[0].original.name if len(plans) == 1 else format_count(len(plans), "VM")
        raise VmConflictError(
            f"cannot import {subject} from {source}",
            why="; ".join(lines),
            remedy="nothing was changed; --dry-run lists all that is needed",
        )
