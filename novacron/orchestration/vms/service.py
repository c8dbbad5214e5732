"""Operations on VMs. Requests are validated first; slow work and disk changes run as tasks."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable, Sequence
from functools import partial

from novacron.component import JsonObject
from novacron.orchestration.requests import (
    CreateVm,
    DeleteVm,
    EditVm,
    OfVm,
)
from novacron.orchestration.tasks.queue import Task, Tasks
from novacron.orchestration.tasks.rollback import describe_pending
from novacron.orchestration.vms.admission import Admission, Purpose
from novacron.orchestration.vms.blueprint import describe, edited, needs_restart
from novacron.orchestration.vms.clones import Clones
from novacron.orchestration.vms.cpu_model import checked_cpu_model
from novacron.orchestration.vms.disks import Disks
from novacron.orchestration.vms.exports import Exports
from novacron.orchestration.vms.fence import Fence
from novacron.orchestration.vms.guest_access import GuestAccess
from novacron.orchestration.vms.imports import Imports
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power
from novacron.orchestration.vms.power_commands import PowerCommands
from novacron.orchestration.vms.protection import check_unprotected
from novacron.orchestration.vms.provisioner import Provisioner
from novacron.orchestration.vms.snapshots import Snapshots
from novacron.orchestration.vms.views import details, summary
from novacron.vm.errors import (
    VmConflictError,
)
from novacron.vm.hypervisor import START_DEADLINE, Hypervisor
from novacron.vm.live import hot_plug
from novacron.vm.spec import Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools


class _ChangedMeanwhileError(Exception):
    """The VM changed while an edit was being checked, so the edit must be retried."""


class Machines:
    """The API-facing operations on this node's VMs."""

    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        power: Power,
        admission: Admission,
        tasks: Tasks,
        provisioner: Provisioner,
        snapshots: Snapshots,
        disks: Disks,
        clones: Clones,
        exports: Exports,
        imports: Imports,
        commands: PowerCommands,
        access: GuestAccess,
        node_name: str,
        fence: Fence,
    ) -> None:
        self._node = {"node": node_name}
        self._fence = fence
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._power = power
        self._admission = admission
        self._tasks = tasks
        self._provisioner = provisioner
        # Each takes a request and its caller, and returns the task.
        self.snapshot = snapshots.take
        self.restore = snapshots.restore
        self.delete_snapshot = snapshots.delete
        self.clone = clones.clone
        self.add_disk = disks.add
        self.resize_disk = disks.resize
        self.remove_disk = disks.remove
        self.send = exports.send
        self.receive = imports.receive
        self._commands = commands
        self.start = commands.start
        self.stop = commands.stop
        self.restart = commands.restart
        self.execute = access.execute
        self.log = access.log
        self.console = access.console
        self.screen = access.screen
        self.port = access.port

    # --- Queries ---------------------------------------------------------------------------------

    def list(self) -> Sequence[JsonObject]:
        """List all VMs by name. Queries no QEMU, so a hung VM does not block the list."""
        return self.listed(self._inventory.machines.values())

    def listed(self, vms: Iterable[Vm]) -> Sequence[JsonObject]:
        """Return the list entries of *vms*, sorted by name."""
        busy = self._tasks.all_busy()
        accelerator = self._hypervisor.accelerator_name
        return [
            summary(machine, self._power, busy.get(machine.id, ""), accelerator)
            | self._in_cluster(machine)
            for machine in sorted(vms, key=lambda machine: machine.name.lower())
        ]

    def has(self, reference: str) -> bool:
        """Return whether *reference* matches a VM on this node."""
        return bool(self._inventory.matching(reference))

    async def view(self, reference: str) -> JsonObject:
        """Return the details of one VM, with its disks, NICs and snapshots."""
        machine = self._inventory.machine(reference)
        guest = self._power.guests.get(machine.id)
        used = {
            disk.id: await driver_for(self._pools, disk.pool).used_bytes(
                [disk.file] if disk.file else []
            )
            for disk in machine.disks
        }
        copied_at = (self._fence.replica(machine) or {}).get("copied_at")
        return {
            **summary(
                machine,
                self._power,
                self._tasks.all_busy().get(machine.id, ""),
                self._hypervisor.accelerator_name,
            ),
            **details(machine, guest, used, str(self._hypervisor.directory(machine.id))),
            **self._in_cluster(machine),
            "possible_loss_seconds": copied_at and max(0.0, time.time() - copied_at),
        }

    def _in_cluster(self, machine: Vm) -> JsonObject:
        pending = self._tasks.pending_rollback(machine.id)
        return {
            **self._node,
            "pending_rollback": describe_pending(pending) if pending else "",
            "exposed": self._fence.exposed(machine),
            "replica": self._fence.replica(machine),
        }

    # --- Changes ------------ ---------------------------------------------------------------------

    async def create(self, wanted: CreateVm, caller: str, machine_type: str = "") -> Task:
        """Validate a create request and queue its task. *machine_type* defaults to the newest.

        Raises VmError: the request is refused; nothing was created.
        """
        self.check_new(wanted.name)
        facts = await self._hypervisor.facts()
        if wanted.cpu_model is not None:
            model = await checked_cpu_model(self._hypervisor, wanted.cpu_model)
            wanted = wanted.model_copy(update={"cpu_model": model})
        machine = describe(wanted, self._inventory, machine_type or facts.qemu.machine_type)
        await self._admission.admit(machine, Purpose.CREATE, runs=wanted.start)
        return await self._provisioner.create(machine, start=wanted.start, caller=caller)

    async def check_name(self, name: str) -> None:
        """Raise VmConflictError if a VM on any node has this name."""
        await self._admission.names.check(name)

    def check_new(self, name: str) -> None:
        """Raise VmConflictError if the node is cordoned or the VM name is taken."""
        self._admission.check_new(name)

    async def delete(self, wanted: DeleteVm, caller: str) -> Task:
        machine = self._inventory.machine(wanted.vm)
        check_unprotected(machine, f"delete {machine.name}")
        if machine.id in self._power.guests and not wanted.force:
            raise VmConflictError(
                f"{machine.name} is running",
                remedy=f"stop the VM first, or force the deletion: novacron vm delete --force {machine.name}",
            )
        return await self._provisioner.delete(machine, caller=caller, force=wanted.force)

    async def edit(self, request: EditVm) -> JsonObject:
        """Change a VM's spec and return its details. Raises VmError, with nothing changed."""
        id = self._inventory.machine(request.vm).id
        if request.cpu_model is not None:
            model = await checked_cpu_model(self._hypervisor, request.cpu_model)
            request = request.model_copy(update={"cpu_model": model})
        while True:
            before = self._inventory.machine(id)
            self._check_idle(before)
            after = edited(before, request, self._inventory)
            await self._admission.admit(after, Purpose.EDIT, before=before)
            if request.eject and (guest := self._power.guests.get(id)) is not None:
                await guest.reached(START_DEADLINE)
                await hot_plug.eject(self._hypervisor, guest, before)
            with contextlib.suppress(_ChangedMeanwhileError):
                async with self._admission.names.reserving(after.name, id):
                    await self._inventory.modify(id, partial(self._replace, before, after))
                break
        saved = self._inventory.machine(id)
        # A start that began during the write has read the old spec.
        if needs_restart(before, after) and self._tasks.busy(id) and not saved.restart_needed:
            saved = await self._inventory.update(id, restart_needed=True)
        if saved.name != before.name:
            self._power.renamed(id, saved.name)
        await self._fence.share(saved)
        return await self.view(id)

    def _replace(self, before: Vm, after: Vm, current: Vm) -> Vm:
        """Return the edited VM, provided that the record has not changed since admission."""
        if current != before:
            raise _ChangedMeanwhileError
        self._check_idle(current)
        if current.id in self._power.guests and needs_restart(before, after):
            return after.model_copy(update={"restart_needed": True})
        return after

    async def pause(self, request: OfVm) -> JsonObject:
        await self._commands.pause(request)
        return await self.view(request.vm)

    async def resume(self, request: OfVm) -> JsonObject:
        await self._commands.resume(request)
        return await self.view(request.vm)

    def _check_idle(self, machine: Vm) -> None:
        if busy := self._tasks.busy(machine.id):
            raise VmConflictError(
                f"cannot change {machine.name} now",
                why=f"the VM is busy with a task ({busy})",
                remedy="wait for the task, or cancel it: novacron task list",
            )
