"""Cancelling an unfinished import, and ending a trial. Both delete the VM here."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from novacron.orchestration.host import Host
from novacron.orchestration.host.promises import Change
from novacron.orchestration.imports.sources.originals import Originals
from novacron.orchestration.imports.sources.requests import CancelImport
from novacron.orchestration.imports.sources.takeovers import TakeTask
from novacron.orchestration.vms.live_copies.imports import ImportCopies
from novacron.orchestration.vms.protection import (
    check_no_import_writes,
    check_unprotected,
    may_have_written,
)
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.tasks.children import run_child
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, check_done
from novacron.tasks.traits import Resource, Traits
from novacron.units import VmId
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron import responses


class CancelTask(TaskArguments):
    KIND = "source.cancel"
    TRAITS = Traits(
        title="Cancelling the import of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    id: VmId
    discards_writes: bool
    preview: dict[str, Any]
    """The result, if the VM is gone when the task runs."""


class Cancellations:
    def __init__(
        self, host: Host, originals: Originals, copies: ImportCopies, provisioner: VmProvisioner
    ) -> None:
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._power = host.power
        self._originals = originals
        self._copies = copies
        self._provisioner = provisioner
        host.tasks.register(CancelTask, self._run)

    def preview(self, id: VmId) -> responses.ImportCancellation:
        return self._describe(self._inventory.get(id))

    def _describe(self, vm: Vm) -> responses.ImportCancellation:
        if (view := self._copies.view(vm)) is None:
            raise VmConflictError(
                f"{vm.name} has no import to cancel",
                why="it has its whole disks",
                remedy="to go back after an import, stop or delete the VM, and start the original at its source",
            )
        has_written = may_have_written(view, is_running=self._power.state(vm.id).has_qemu)
        return {
            "id": vm.id,
            "name": vm.name,
            "source": view["source"],
            "source_vm": view["vm"],
            "trial": view["trial"],
            "has_written": has_written,
            "written_bytes": (view["written_bytes"] or None) if has_written else 0,
            "going_back": self._originals.describe_going_back(vm),
        }

    async def cancel(self, request: CancelImport, caller: str) -> Task:
        vm = self._inventory.get(request.vm)
        preview = await self._check(vm, request)
        arguments = CancelTask(
            id=vm.id, discards_writes=request.discard_writes, preview={**preview}
        )
        return await self._tasks.enqueue(arguments, vm.name, caller=caller, resumes=True)

    def plan_cancel(self, request: CancelImport) -> Change:
        vm = self._inventory.get(request.vm)
        self._describe(vm)
        return Change(
            vms={vm.id: None},
            power={vm.id: "stops"} if self._power.state(vm.id).has_qemu else {},
            check=partial(self._check, vm, request),
        )

    async def _check(self, vm: Vm, request: CancelImport) -> responses.ImportCancellation:
        preview = self._describe(vm)
        check_unprotected(vm, f"cancel the import of {vm.name}")
        if not request.discard_writes:
            try:
                await check_no_import_writes(self._power, vm)
            except VmConflictError as exc:
                remedy = "to give that up, confirm with --yes, or set discard_writes"
                what = f"cannot cancel the import of {vm.name}"
                raise VmConflictError(what, why=exc.why, remedy=remedy) from None
        return preview

    async def _run(self, task: TaskContext, arguments: CancelTask) -> None:
        result = {**arguments.preview}
        for take in self._tasks.active(arguments.id):
            if take.kind == TakeTask.KIND:
                await self._tasks.cancel(take.id)
        if (vm := self._inventory.vms.get(arguments.id)) is not None:
            result = {**self._describe(vm)}  # Raises if the copy has ended meanwhile.
            task.progress(f"deleting {vm.name}")
            deletion = await self._provisioner.delete(
                vm, caller=task.task.caller, discards_writes=arguments.discards_writes
            )
            check_done(await run_child(self._tasks, deletion, task))
        task.progress("putting the original back")
        if (problem := await self._originals.wait_settled(arguments.id)) and not result["trial"]:
            result["going_back"] = (
                f"{result['source_vm']} at source {result['source']} is not back as it was yet: {problem}; "
                f"this is retried, and `novacron source show {result['source']}` follows it"
            )
        await task.commit(result=result)
