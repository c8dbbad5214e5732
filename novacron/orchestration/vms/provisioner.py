"""Creating and deleting VMs, as tasks that leave nothing half done."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Annotated

import trio

from novacron.files.stored import OMITTED_IF_EMPTY
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.costs import (
    CostlyTask,
    cost_of_disks,
    cost_of_new_vm,
)
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.hooks import Replaced
from novacron.orchestration.vms.image_hardware import notes_on_hardware, variables_from
from novacron.orchestration.vms.lifetimes import lifetime_record
from novacron.orchestration.vms.nic_warnings import as_warning
from novacron.orchestration.vms.protection import check_no_import_writes, check_unprotected
from novacron.orchestration.vms.secure_boot import notes_on_secure_boot
from novacron.orchestration.vms.trash.entries import DELETED, trash_entries_of_vm
from novacron.orchestration.vms.trash.store import TrashStore, pools_of_vm
from novacron.orchestration.vms.views import summary
from novacron.orchestration.vms.windows_setup import notes_on_windows
from novacron.record import Record
from novacron.system import presence
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import UndoStep
from novacron.tasks.requesters import describe_requester
from novacron.tasks.rollback import Trashed
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.cloud_init.conflicts import notes_on_user_data
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import variables_file
from novacron.vm.devices.registry import create_files, writable_disks
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.qemu.allowances import scaled_seconds
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.backup_chains import imported_disks
from novacron.vm.storage.drivers import driver_for

if TYPE_CHECKING:
    from novacron import responses

CREATE_DEADLINE_SECONDS = 600.0


class CreatePlan(Record):
    """All that a create will do on this node. No step after it reads the request."""

    vm: Vm
    start: bool
    note: str = ""
    """A warning for the task's result."""
    fixed_macs: Collection[str] = ()
    """The networks in which the request chose the MAC. Any other MAC is replaced if it is taken."""
    shared_images: Sequence[Image] = ()
    """Images in shared pools that this node must register before the task is queued."""


class AdmittedPlan(Record):
    """A plan that has passed :meth:`VmProvisioner.admit`, and so can be queued."""

    plan: CreatePlan


class CreateTask(CostlyTask):
    KIND = "vm.create"
    TRAITS = Traits(
        title="Creating {}",
        report="plain",
        resource=Resource("vm", id_at="machine.id", makes="vm"),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="create",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    machine: Vm
    start: bool
    note: Annotated[str, OMITTED_IF_EMPTY] = ""

    def cost(self, host: Host) -> str:
        return cost_of_new_vm(host.pools, self.machine)

    @classmethod
    def audit_facts(cls, task: Task) -> dict[str, str]:
        return {"id": task.holds[0]}


class DeleteTask(CostlyTask):
    KIND = "vm.delete"
    TRAITS = Traits(
        title="Deleting {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="delete",
            pools="not scrapped",
            needs_whole_disks=False,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=True,
        ),
    )
    id: VmId
    force: bool = True
    trash: Annotated[bool, OMITTED_IF_EMPTY] = False
    discards_writes: Annotated[bool, OMITTED_IF_EMPTY] = False
    """Whether the operator gives up what the guest of an unfinished import has written."""

    def cost(self, host: Host) -> str:
        if (vm := host.inventory.vms.get(self.id)) is None or not self.trash:
            return ""
        volumes = {(disk.pool, disk.file): disk for disk in vm.disks}
        for snapshot in vm.snapshots:
            for disk in (snapshot.hardware or vm).disks:
                volumes.setdefault((disk.pool, snapshot.disks.get(disk.id, disk.file)), disk)
        text = "the VM's disks and snapshots keep {} until they are purged from the trash"
        return cost_of_disks(host.pools, volumes.values(), text)


class UndoCreate(UndoStep):
    """Rolls back the creation of a VM or a clone."""

    KIND = "remove_machine"
    id: VmId


class VmProvisioner:
    def __init__(self, host: Host, trash_store: TrashStore, reservations: Reservations) -> None:
        self._reservations = reservations
        self._trash = trash_store
        self._admission = host.admission
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._tasks = host.tasks
        host.tasks.register(CreateTask, self._run_create_task)
        host.tasks.register(DeleteTask, self._run_delete_task)
        host.tasks.register_undo(UndoCreate, self._undo_create)

    async def admit(self, plan: CreatePlan, replaced: Replaced | None = None) -> AdmittedPlan:
        """Raise VmError unless this node can carry out *plan* now. Reserves nothing."""
        await self._admission.admit(
            plan.vm,
            Purpose.CREATE,
            runs=plan.start,
            shared_images=plan.shared_images,
            replaced=replaced,
        )
        return AdmittedPlan(plan)

    async def create(self, admitted: AdmittedPlan, caller: str) -> Task:
        """Reserve the VM's MACs, addresses and ports, and queue its task. Raises NovaCronError."""
        plan = admitted.plan
        async with self._reservations.creating(plan.vm, plan.fixed_macs) as vm:
            return await self._tasks.enqueue(
                CreateTask(machine=vm, start=plan.start, note=plan.note),
                vm.name,
                caller=caller,
                holds=[vm.id],
                deadline_seconds=scaled_seconds(CREATE_DEADLINE_SECONDS, vm.memory_bytes),
            )

    async def delete(
        self,
        vm: Vm,
        *,
        caller: str,
        force: bool = True,
        trash: bool = False,
        discards_writes: bool = False,
    ) -> Task:
        """Queue a task that deletes *vm*; with *force*, even if it is running by then."""
        return await self._tasks.enqueue(
            DeleteTask(id=vm.id, force=force, trash=trash, discards_writes=discards_writes),
            vm.name,
            caller=caller,
            holds=[vm.id],
            resumes=True,
        )

    async def _run_create_task(self, context: TaskContext, arguments: CreateTask) -> None:
        vm = arguments.machine
        # The task may have waited behind other creates, or through a restart of the node.
        await self.admit(CreatePlan(vm, arguments.start))
        # Recorded from here on: the name is taken, and the VM is listed.
        async with self._admission.claiming(vm, Purpose.CREATE):
            with trio.CancelScope(shield=True):
                await context.record_undo(UndoCreate(id=vm.id), self._inventory.to_record(vm))
                self._inventory.cache(vm)
        context.progress("creating disks")
        # An image from another pool is copied, which can take hours.
        await self.create_vm_files(vm, progress=lambda _: context.renew_deadline())
        root = vm.root_disk()
        image = self._inventory.images[root.image] if root and root.image else None
        if variables := await variables_from(self._pools, image, vm):
            await state_files.write(self._pools, variables_file(vm), variables)
        if arguments.start:
            context.progress("starting the VM")
            await self._power.start(vm)
        wanted = {"wanted": "running"} if arguments.start else {}
        vm = self._inventory.get(vm.id).model_copy(update=wanted)
        shown = summary(vm, self._power, "", self._hypervisor.accelerator_name)
        notes = [*notes_on_user_data(vm), *await notes_on_secure_boot(self._pools, vm)]
        notes += [*notes_on_windows(vm), *notes_on_hardware(vm, image)]
        if not vm.nics:
            notes.append("the VM has no NIC, because its project has no network")
        if arguments.note:
            notes.append(arguments.note)
        notes += self._power.fence.risks_of(vm)
        result: responses.NewVmResult = {"vm": shown}
        async with context.committing(result | as_warning(notes)) as commit:
            await self._inventory.modify(vm.id, lambda now: now.model_copy(update=wanted), commit)

    async def _undo_create(self, undo: UndoCreate) -> Trashed:
        vm = self._inventory.vms.get(undo.id)
        if vm is None:
            return None
        trashed = []
        await self._power.stop(vm, force=True, timeout_seconds=0)
        await self._trash.require_pools(pools_of_vm(vm))
        # The guest may have run for a long time if the node was killed before the task finished.
        launched = await trio.to_thread.run_sync(presence.is_dir, self._hypervisor.directory(vm.id))
        # If the VM's directory is missing, an interrupted move to the trash must be completed.
        if launched and (
            await self._trash.any_written(writable_disks(vm))
            or not await self._trash.has_directories(vm)
        ):
            trashed = await self._trash.add_vm(vm, "rollback")
        await self.remove_files(vm)
        await self._inventory.drop(vm.id)
        await self._reservations.release_deleted(vm)
        return [entry.summary() for entry in trashed]

    async def create_vm_files(
        self,
        vm: Vm,
        skip_pools: Collection[str] = (),
        progress: Callable[[float], None] | None = None,
    ) -> None:
        """Create the disks, cloud-init seed and state files of *vm*, except in *skip_pools*."""
        if vm.pool not in skip_pools:
            await driver_for(self._pools, vm.pool).create_vm(vm.id)
        for disk in writable_disks(vm):
            if disk.pool in skip_pools:
                continue
            driver = driver_for(self._pools, disk.pool)
            if disk.image:
                image = self._inventory.images[disk.image]
                await driver.create_disk_from_image(disk.file, image, disk.size_bytes, progress)
            else:
                await driver.create(disk.file, disk.size_bytes)
        await create_files(self._pools, vm, skip_pools)

    async def _run_delete_task(self, context: TaskContext, arguments: DeleteTask) -> None:
        if context.task.attempts > 1 and arguments.id not in self._inventory.vms:
            # The node stopped after removing the record but before finishing this task.
            await self._inventory.forget_dependency(arguments.id)
            await context.commit()
            return
        vm = self._inventory.get(arguments.id)
        check_unprotected(vm, f"delete {vm.name}")
        if self._power.state(vm.id).has_qemu and not arguments.force:
            raise VmConflictError(
                f"cannot delete {vm.name}",
                why=f"{vm.name} was started while this task was queued",
                remedy=f"stop the VM first, or run: novacron vm delete --force {vm.name}",
            )
        if not arguments.discards_writes:
            await check_no_import_writes(self._power, vm)
        await self._trash.require_pools(pools_of_vm(vm))
        leaves_trash = arguments.trash or trash_entries_of_vm(vm)
        async with (
            self._admission.projects.trashing(vm) if leaves_trash else contextlib.nullcontext()
        ):
            await self._delete(context, vm, to_trash=arguments.trash)

    async def _delete(self, context: TaskContext, vm: Vm, *, to_trash: bool) -> None:
        notes = []
        if imported_disks(vm):
            notes.append(await (await self._power.live_imports.use()).cancel(vm.id))
            vm = self._inventory.get(vm.id)
        await self._power.stop(vm, force=True, timeout_seconds=0)
        # Too late to cancel: the VM would stay on record without its disks.
        with trio.CancelScope(shield=True):
            # Without an entry, nothing would ever free what is in the trash already.
            if to_trash or await self._trash.was_moved_late(vm):
                by = describe_requester(context.task.caller, context.task.requester)
                trashed = await self._trash.add_vm(vm, DELETED, deleted_by=by)
            else:
                has_disks = any(entry.kind != "firmware" for entry in trash_entries_of_vm(vm))
                trashed = await self._trash.add_entries_of(vm) if has_disks else []
            await self.remove_files(vm)
            await self._inventory.drop(vm.id)
            await self._reservations.release_deleted(vm)
            await self._inventory.forget_dependency(vm.id)
            trash = [entry.summary() for entry in trashed]
            result: responses.VmResult = {"id": vm.id, "name": vm.name, "trash": trash}
            if warning := "; ".join(filter(None, notes)):
                result["warning"] = warning
            await context.commit(lifetime_record(vm), result=result)

    async def remove_files(self, vm: Vm, skip_pools: Collection[str] = ()) -> None:
        """Stop *vm* and delete its files, except those in *skip_pools*. The record remains.

        Raises VmError: one of its pools is unavailable; nothing was deleted.
        """
        await self._power.stop(vm, force=True, timeout_seconds=0)
        # The skipped files are in use on another node, under whatever name this one has for them.
        twins = [await self._pools.twins(name, pools_of_vm(vm)) for name in skip_pools]
        skip_pools = set(skip_pools).union(*twins)
        for pool in await self._trash.require_pools(pools_of_vm(vm) - skip_pools):
            await driver_for(self._pools, pool.name).delete_vm(vm.id)
        # Any other pool may once have had a disk. Skip new ones: a write would initialise them.
        for pool in self._pools.all():
            other = pool.name not in {*pools_of_vm(vm), *skip_pools}
            if other and self._pools.status(pool).state == "available":
                with contextlib.suppress(VmError):
                    await driver_for(self._pools, pool.name).delete_empty_vm_directory(vm.id)
        await self._hypervisor.remove_directory(vm.id)
