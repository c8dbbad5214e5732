"""The task that takes one VM over from its source: from the last check to just before its boot.

Until it commits, the guest has not run here. So its undo only deletes the new VM, and
:mod:`novacron.orchestration.imports.sources.originals` then puts the original back.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

import trio

from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.imports.sources import firmware
from novacron.orchestration.imports.sources.originals import Originals
from novacron.orchestration.imports.sources.planner import Plan, Planner
from novacron.orchestration.imports.sources.pool_moves import PoolMoves, as_it_arrives
from novacron.orchestration.imports.sources.records import Import
from novacron.orchestration.imports.sources.registry import SourceRegistry
from novacron.orchestration.imports.sources.requests import ImportFromSource
from novacron.orchestration.imports.variables import final_losses, notes_on_decision, read_imported
from novacron.orchestration.storage.archive_imports import RemoveImport
from novacron.orchestration.vms.live_copies.imports import ImportCopies
from novacron.orchestration.vms.live_copies.overlays import create_overlays
from novacron.orchestration.vms.power_commands import StartTask
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.orchestration.vms.secure_boot import notes_on_secure_boot
from novacron.pacing import clock
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices.registry import create_files
from novacron.vm.errors import VmConflictError, VmUnresponsiveError
from novacron.vm.sources.driver import Driver
from novacron.vm.sources.errors import SourceError
from novacron.vm.sources.model import Firmware
from novacron.vm.spec import Vm, VmImport
from novacron.vm.storage.volumes import new_name

if TYPE_CHECKING:
    from novacron import responses


class TakeTask(TaskArguments):
    KIND = "source.take"
    TRAITS = Traits(
        title="Taking {} over from its source",
        report="plain",
        resource=Resource("vm", id_at="id", makes="vm"),
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=False,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: str
    source_id: str
    request: ImportFromSource


class RemoveTakenVm(UndoStep):
    KIND = "remove_taken_vm"
    id: VmId


class Takeovers:
    def __init__(
        self,
        host: Host,
        registry: SourceRegistry,
        planner: Planner,
        originals: Originals,
        copies: ImportCopies,
        provisioner: VmProvisioner,
        reservations: Reservations,
        moves: PoolMoves,
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._admission = host.admission
        self._tasks = host.tasks
        self._registry = registry
        self._planner = planner
        self._originals = originals
        self._copies = copies
        self._provisioner = provisioner
        self._reservations = reservations
        self._moves = moves
        # It mostly waits for the source, and must not keep the start of another VM waiting.
        host.tasks.register(TakeTask, self._run)
        host.tasks.register_undo(RemoveTakenVm, self._remove, safe_later=True)

    async def _run(self, task: TaskContext, arguments: TakeTask) -> None:
        request = arguments.request
        runs = request.runs
        source = await self._registry.find(request.source)
        task.progress(f"checking the VM at {source.name}")
        async with self._registry.connected(source.name) as driver:
            plan = await self._planner.examine(source, driver, arguments.source_id, request)
            await self._planner.build([plan], request)
            await self._planner.admit(plan, request)
            if plan.needs:
                raise plan.needs[0]
            assert plan.vm is not None
            vm = _with_id(as_it_arrives(self._pools, plan.vm, request), arguments.id)
            record = self._new_record(source.name, plan, vm, request)
            await self._originals.claim(record)
            task.progress("creating the VM")
            vm = await self._create(task, plan, vm, record, request)
            await self._copies.connect(vm.id)
            await self._admission.admit(vm, Purpose.START if runs else Purpose.IMPORT)
            # No other VM may take its memory while it runs nowhere.
            with self._admission.reserving(vm) if runs else contextlib.nullcontext():
                if not request.trial:
                    await self._stop_original(task, driver, plan, record, request)
                vm = await self._open_original(driver, plan, vm)
                plan.warnings += await notes_on_secure_boot(self._pools, vm)
                if request.trial:
                    expires_at = clock.wall() + request.trial_seconds
                    await self._originals.change(record, expires_at=expires_at)
                elif vm.pool != plan.vm.pool:
                    # If this task fails after all, that one ends with the VM.
                    await self._moves.begin(vm, plan.vm.pool, task.task.caller)
                await self._commit(task, plan, vm, starts=runs)

    def _new_record(self, source: str, plan: Plan, vm: Vm, request: ImportFromSource) -> Import:
        return Import(
            source=source,
            origin=plan.origin,
            source_id=plan.original.id,
            source_name=plan.original.name,
            vm_id=vm.id,
            vm_name=vm.name,
            node=self._originals.node.id,
            node_name=self._originals.node.name,
            state="trial" if request.trial else "preparing",
        )

    async def _create(
        self, task: TaskContext, plan: Plan, vm: Vm, record: Import, request: ImportFromSource
    ) -> Vm:
        origin = VmImport(
            source=record.source,
            vm_id=record.source_id,
            vm_name=record.source_name,
            holder="" if request.trial else vm.id,
            limit_bytes_per_second=request.limit_bytes_per_second,
            trial=request.trial,
        )
        await task.record_undo(RemoveImport(id=vm.id, pool=vm.pool))
        async with self._pools.changing(self._pools.get(vm.pool)):
            vm = await create_overlays(self._pools, vm, origin, plan.disks)
            await create_files(self._pools, vm)
        vm = await self._reservations.adopt(vm, exactly=True)
        async with self._admission.claiming(vm, Purpose.IMPORT):
            with trio.CancelScope(shield=True):
                await task.record_undo(RemoveTakenVm(id=vm.id), self._inventory.to_record(vm))
                self._inventory.cache(vm)
        return vm

    async def _stop_original(
        self,
        task: TaskContext,
        driver: Driver,
        plan: Plan,
        record: Import,
        request: ImportFromSource,
    ) -> None:
        id, was_running = record.source_id, plan.original.state == "running"
        await self._originals.change(record, startup=plan.original.startup, restarts=was_running)
        task.progress(f"keeping {record.source_name} from starting at {record.source}")
        if (await driver.guard(id, record.vm_id)).holder != record.vm_id:
            raise SourceError(
                plan.what,
                why=f"{record.source} has not kept the change that stops it from starting there",
                remedy="check that nothing else changes the VM there, and try again",
            )
        if not was_running:
            return
        until = clock.wall() + request.shutdown_seconds
        await self._originals.change(record, shutdown_until=until)
        task.progress(f"shutting {record.source_name} down at {record.source}")
        try:
            await driver.shut_down(id, request.shutdown_seconds, force=request.power_off)
        except VmUnresponsiveError as exc:
            exc.remedy = (
                "give it longer with --shutdown-timeout, or add --power-off; "
                f"if the guest shuts down after all, nothing starts it again at {record.source}"
            )
            raise

    async def _open_original(self, driver: Driver, plan: Plan, vm: Vm) -> Vm:
        """Serve the disks of the stopped original, and give *vm* its final firmware state."""
        mark = await driver.mark(plan.original.id, plan.disks)
        if any(plan.firmware_state):
            vm = await self._take_firmware(plan, vm, await driver.read_firmware(plan.original.id))
        await self._copies.begin(vm.id, mark)
        return vm

    async def _take_firmware(self, plan: Plan, vm: Vm, final: Firmware) -> Vm:
        """A guest may change its variables up to its shutdown, as an update of its loader does."""
        assert plan.foreign is not None
        variables = plan.variables
        if final.uefi_variables != plan.firmware_state.uefi_variables:
            variables = await read_imported(plan.foreign, final.uefi_variables)
        state = firmware.convert(vm, final, variables)
        if not plan.kept.issubset(state):
            raise VmConflictError(
                plan.what,
                why="its UEFI variables or its TPM's state can no longer be read",
                remedy="preview the import with --dry-run, and try again",
            )
        secure_boot = variables.secure_boot if variables else vm.secure_boot
        if secure_boot and vm.chipset != "q35":
            raise VmConflictError(
                plan.what,
                why="the guest has turned Secure Boot on since the import began, which needs the chipset q35",
                remedy="import it again",
            )
        await firmware.install(self._pools, vm, state)
        plan.losses = final_losses(plan.losses, plan.variables, variables)
        if secure_boot == vm.secure_boot:
            return vm
        assert plan.original.foreign is not None
        outdated = notes_on_decision(plan.original.foreign, plan.variables)
        plan.warnings = [one for one in plan.warnings if one not in outdated]
        now = "on" if secure_boot else "off"
        plan.warnings.append(
            f"the guest turned Secure Boot {now} during the import, so it is {now} here"
        )
        return await self._inventory.update(vm.id, secure_boot=secure_boot)

    async def _commit(self, task: TaskContext, plan: Plan, vm: Vm, *, starts: bool) -> None:
        result: responses.SourceTakeResult = {
            "id": vm.id,
            "name": vm.name,
            "not_carried_over": plan.losses,
            "warnings": plan.warnings,
            "start": None,
        }
        with trio.CancelScope(shield=True):
            if starts:
                # Queued behind this task, so that no crash and no cancellation comes between them.
                start = await self._tasks.enqueue(
                    StartTask(id=vm.id),
                    vm.name,
                    caller=task.task.caller,
                    holds=[vm.id],
                    resumes=True,
                )
                result["start"] = start.id
            await task.commit(result=result)

    async def _remove(self, step: RemoveTakenVm) -> None:
        if step.id not in self._inventory.vms:
            return
        # First, or its link would guard the original again.
        await self._copies.cancel(step.id)
        vm = self._inventory.get(step.id)
        await self._provisioner.remove_files(vm)
        await self._inventory.drop(vm.id)
        await self._reservations.release_deleted(vm)


def _with_id(vm: Vm, id: str) -> Vm:
    disks = (disk.model_copy(update={"file": new_name(id, disk.name)}) for disk in vm.disks)
    return vm.model_copy(update={"id": id, "disks": tuple(disks)})
