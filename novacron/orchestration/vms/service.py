"""Operations on VMs. Requests are validated first; slow work and disk changes run as tasks."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from novacron.component import JsonObject
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.claim_rules import Use
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.promises import Change
from novacron.orchestration.vms.blueprint import apply_edit, needs_restart
from novacron.orchestration.vms.cpu_model import CpuWarnings, checked_cpu_model
from novacron.orchestration.vms.device_models import check_same_models
from novacron.orchestration.vms.ejections import VmEjections
from novacron.orchestration.vms.growth import VmGrowth
from novacron.orchestration.vms.password_expiry import PasswordExpiry
from novacron.orchestration.vms.power_commands import VmPowerCommands
from novacron.orchestration.vms.protection import check_no_import_writes, check_unprotected
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.orchestration.vms.scheduling import CpuScheduling
from novacron.orchestration.vms.secure_boot import describe_secure_boot
from novacron.orchestration.vms.stored_summaries import StoredSummaries
from novacron.orchestration.vms.views import (
    add_unconfirmed_migration,
    details,
    images_view,
    live_import_view,
    live_restore_view,
    summary,
    with_run_state,
)
from novacron.pacing import clock, stalls
from novacron.parsing.project_names import name_beside
from novacron.tasks import conditions
from novacron.tasks.queue import Task
from novacron.tasks.rollback import describe_pending
from novacron.units import VmId
from novacron.vm.devices.nic_names import notes_on_renames
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.hypervisor import START_TIMEOUT_SECONDS
from novacron.vm.live import hot_plug
from novacron.vm.live.disk_threads import describe_missing_threads
from novacron.vm.live.seed_change import insert_stored_seed
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import allocation
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pool_threads import TIMEOUT_SECONDS

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.frame.requests import DeleteVm, EditVm, OfVm


class _ConcurrentEditError(Exception):
    """The VM changed while an edit was being checked, so the edit must be retried."""


class VmService:
    """The API-facing operations on this node's VMs."""

    def __init__(
        self,
        host: Host,
        context: NodeContext,
        provisioner: VmProvisioner,
        commands: VmPowerCommands,
    ) -> None:
        self._reservations = Reservations(context.hooks)
        self._node_name = context.own.name
        self._fence = Fence(context.hooks)
        self.growth = VmGrowth(host, self._fence)
        self.ejections = VmEjections(host)
        self.scheduling = CpuScheduling(host)
        self.password_expiry = PasswordExpiry(host)
        self._inventory = host.inventory
        self._stored = StoredSummaries(host.inventory)
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._cpu_warnings = CpuWarnings(host.hypervisor)
        self._power = host.power
        self._admission = host.admission
        self._tasks = host.tasks
        self._claims = host.power.claims
        self._provisioner = provisioner
        self._commands = commands
        self._live_restores = context.hooks.live_restores
        self._outages = context.hooks.outages

    def list(self, projects: Collection[str] | None = None) -> Sequence[responses.VmSummary]:
        """List all VMs, or those of *projects*, by name. Queries no QEMU, which may hang."""
        if projects is None:
            return self.summarize(self._inventory.vms.values())
        return self.summarize(self._inventory.vms_in(projects))

    def summarize(self, vms: Iterable[Vm]) -> Sequence[responses.VmSummary]:
        """Return the list entries of *vms*, sorted by name."""
        busy, pending = self._tasks.all_busy(), self._tasks.all_pending_rollbacks()
        accelerator = self._hypervisor.accelerator_name
        found = []
        for vm in sorted(vms, key=lambda vm: vm.name.lower()):
            kind, state = busy.get(vm.id, ""), self._power.state(vm.id)
            shown = with_run_state(self._stored.of(vm), vm, state, kind, accelerator)
            self._add_node_and_failover(shown, vm, kind, pending.get(vm.id))
            found.append(shown)
        return found

    def overview(self) -> JsonObject:
        """Return the numbers of VMs by state, and the accelerator in use."""
        accelerator = self._hypervisor.accelerator
        states: Counter[str] = Counter(vm["state"] for vm in self.list())
        return {
            **{state: states[state] for state in ("running", "stopped")},
            **states,
            "accelerator": accelerator.name if accelerator else None,
            "accelerator_why": accelerator.why if accelerator else "no VM has been started yet",
        }

    async def view(self, id: VmId) -> responses.Vm:
        """Return the details of one VM, with its disks, NICs and snapshots."""
        vm = self._inventory.get(id)
        conditions.show("VM", vm)
        guest = self._power.state(vm.id).guest
        used = {disk.id: await self._used_bytes(disk) for disk in vm.disks}
        raw = {pool.name for pool in self._pools.all() if not pool.capabilities.qcow2_volumes}
        disks = [
            one.model_copy(update={"format": "raw"}) if one.pool in raw else one for one in vm.disks
        ]
        vm = vm.model_copy(update={"disks": tuple(disks)})
        busy = self._tasks.all_busy().get(vm.id, "")
        listed = summary(vm, self._power, busy, self._hypervisor.accelerator_name)
        shown = details(listed, vm, guest, used, str(self._hypervisor.directory(vm.id)))
        for disk, view in zip(vm.disks, shown["disks"], strict=True):
            if needed := allocation.by_pool(self._pools, [disk]):
                view["snapshot_bytes"] = needed.total()
        self._add_node_and_failover(
            shown, vm, self._tasks.busy(vm.id), self._tasks.pending_rollback(vm.id)
        )
        copied_at = shown["replica"]["copied_at"] if shown["replica"] else None
        if (taken := vm.last_takeover()) and taken.why:
            shown["taken_why"] = taken.why
        certificates, warning = await describe_secure_boot(self._pools, vm)
        await self.scheduling.add_to_view(shown, vm)
        imports, is_down = self._power.live_imports.loaded, "component sources is not running"
        return shown | {
            "cpu_warning": await self._cpu_warnings.describe(
                vm, self._power.state(vm.id).running_guest
            ),
            "secure_boot_certificates": certificates,
            "secure_boot_warning": warning,
            "live_restore": live_restore_view(vm, self._live_restores.loaded),
            "live_import": imports.view(vm) if imports else live_import_view(vm, is_down),
            "possible_loss_seconds": copied_at and max(0.0, clock.wall() - copied_at),
            "ejection_warning": await self.ejections.describe(vm),
            "io_threads_warning": await describe_missing_threads(self._hypervisor, vm, guest),
            "growth": await self.growth.view(vm),
            "images": images_view(vm, self._inventory.images),
        }

    async def _used_bytes(self, disk: Disk) -> int:
        """A mount that hangs must not keep the operator from reading why the VM does."""
        if disk.file and not self._pools.absence_error([disk.pool]):
            with stalls.move_on_after(TIMEOUT_SECONDS):
                return await driver_for(self._pools, disk.pool).used_bytes([disk.file])
        return 0

    def cloud_init(self, request: OfVm) -> responses.CloudInit:
        vm = self._inventory.get(request.vm)
        return {"ssh_keys": [*vm.ssh_keys], "user_data": vm.user_data}

    def _add_node_and_failover(
        self, shown: responses.VmSummary, vm: Vm, busy: str, pending: Task | None
    ) -> None:
        # That no QEMU runs here does not show that the VM is stopped.
        if not (busy or self._power.state(vm.id).has_qemu) and (doubt := self._fence.doubt(vm)):
            shown["state"], shown["why"] = "unknown", doubt
        if (outages := self._outages.loaded) and (note := outages.note_on(vm.id)):
            shown["why"] = "; ".join(filter(None, (shown["why"], note)))
            if wait := outages.wait_of(vm.id):
                shown["failover_wait"] = wait.to_json()
        shown["node"] = self._node_name
        shown["pending_rollback"] = describe_pending(pending) if pending else ""
        shown["exposed"] = self._fence.exposed(vm) or self._admission.releases.why_exposed(vm)
        if vm.move and vm.is_leaving and self._has_settle_task(vm.id):
            voters_decide = self._fence.is_open_to_takeover(vm.id)
            add_unconfirmed_migration(shown, vm, vm.move, voters_decide=voters_decide)
        shown["replica"] = self._fence.replica(vm)
        if (fencing := self._fence.fencing_of(vm)) is not None:
            shown["fence"], shown["fence_seconds"] = fencing.kind, fencing.seconds
            shown["fence_risk"] = fencing.risk

    def _has_settle_task(self, id: VmId) -> bool:
        """Return whether any task settles the VM's migration; others, such as a stop, may wait too."""
        return any(task.holding.effect == "settle" for task in self._tasks.active(id))

    def plan_delete(self, request: DeleteVm) -> Change:
        vm = self._inventory.get(request.vm)
        return Change(
            vms={vm.id: None},
            removal="trashes" if request.trash else "destroys",
            power={vm.id: "stops"} if self._power.state(vm.id).has_qemu else {},
            check=partial(self._check_delete, vm, request),
        )

    async def _check_delete(self, vm: Vm, request: DeleteVm) -> None:
        check_unprotected(vm, f"delete {vm.name}")
        await check_no_import_writes(self._power, vm)
        if self._power.state(vm.id).has_qemu and not request.force:
            raise VmConflictError(
                f"{vm.name} is running",
                remedy=f"stop the VM first, or force the deletion: novacron vm delete --force {vm.name}",
            )

    async def delete(self, request: DeleteVm, caller: str) -> Task:
        vm = self._inventory.get(request.vm)
        await self._check_delete(vm, request)
        return await self._provisioner.delete(
            vm, caller=caller, force=request.force, trash=request.trash
        )

    async def plan_edit(self, request: EditVm) -> Change:
        request = self._with_full_name(request)
        before = self._inventory.get(request.vm)
        after = apply_edit(before, request, self._inventory)

        async def check() -> None:
            _, admitted = await self._admit_edit(await self._with_checked_cpu_model(request))
            await self._reservations.check_free(admitted)

        has_qemu = self._power.state(before.id).has_qemu
        if not (has_qemu and await self.growth.leaves_restart(before, after)):
            return Change(edited=[after], check=check)
        waiting = after.model_copy(update={"restart_needed": True})
        return Change(edited=[waiting], power={after.id: "needs_restart"}, check=check)

    def _with_full_name(self, request: EditVm) -> EditVm:
        if request.name is None:
            return request
        name = name_beside(self._inventory.get(request.vm).name, request.name)
        return request.model_copy(update={"name": name})

    async def _with_checked_cpu_model(self, request: EditVm) -> EditVm:
        if request.cpu_model is None:
            return request
        model = await checked_cpu_model(self._hypervisor, request.cpu_model)
        return request.model_copy(update={"cpu_model": model})

    async def _admit_edit(self, request: EditVm) -> tuple[Vm, Vm]:
        """Return the VM before and after the edit. Raises VmError, and reserves nothing."""
        await self._claims.wait_turn(Use.EDIT, request.vm)
        before = self._inventory.get(request.vm)
        conditions.check("VM", before)  # It is saved only if the record is still this one.
        self._check_no_active_task(before)
        after = apply_edit(before, request, self._inventory)
        await self._admission.admit(after, Purpose.EDIT, before=before)
        if self._power.state(before.id).has_qemu:
            check_same_models(before, after)
            if request.cpus or request.memory_bytes:
                await self.growth.check_capacity(after)
        return before, after

    async def edit(self, request: EditVm, caller: str = "") -> responses.Vm:
        """Change a VM's spec, grow its guest if it can, and return the VM's details.

        Raises VmError, with nothing changed.
        """
        id = self._inventory.get(request.vm).id
        resizes = bool(request.cpus or request.memory_bytes)
        request = await self._with_checked_cpu_model(self._with_full_name(request))
        while True:
            before, after = await self._admit_edit(request)
            guest = self._power.state(id).guest if request.eject else None
            if guest is not None:
                if conditions.is_conditional("VM"):
                    raise VmInvalidError(
                        f"cannot eject the ISO of the running VM {before.name} with If-Match",
                        why="the guest would lose the ISO even if the edit were then refused",
                        remedy="eject it with POST /vms/VM/cdroms/DRIVE, which takes If-Match",
                    )
                await guest.wait_connected(START_TIMEOUT_SECONDS)
            running = self._power.state(id).running_guest
            with contextlib.suppress(_ConcurrentEditError):
                async with (
                    self._admission.claiming(after, Purpose.EDIT),
                    self._reservations.editing(before, after) as after,
                ):
                    apply = partial(self._apply_if_unchanged, before, after)
                    if guest is not None:
                        # Last, since it cannot be undone: the name, quota and ports are reserved.
                        apply(self._inventory.get(id))
                        await hot_plug.eject(self._hypervisor, guest, before)
                    if running is not None and before.password and not after.password:
                        apply(self._inventory.get(id))
                        await running.wait_connected(START_TIMEOUT_SECONDS)
                        await insert_stored_seed(self._pools, running, before)
                    await self._inventory.modify(id, apply)
                break
        saved = self._inventory.get(id)
        # A start that began during the write has read the old spec.
        if needs_restart(before, after) and self._tasks.busy(id) and not saved.restart_needed:
            saved = await self._inventory.update(id, restart_needed=True)
        if saved.name != before.name:
            self._power.rename_guest(id, saved.name)
        await self.scheduling.apply(id)
        await self._fence.share(saved)
        await self._inventory.wait_recoverable(id)
        growth = await self.growth.apply(before, saved, caller) if resizes else None
        shown = await self.view(id)
        notes = self._fence.risks_of(saved) if before.on_node_loss != saved.on_node_loss else []
        notes = [*notes, *notes_on_renames(before, saved)]
        if isinstance(growth, Task):
            shown["growth_task"] = growth.id
            notes = [f"the VM is still growing; see `novacron task show {growth.id[:8]}`", *notes]
        elif growth is not None:
            shown["grown"] = growth
        if notes:
            shown["notes"] = notes
        return shown

    def _apply_if_unchanged(self, before: Vm, after: Vm, current: Vm) -> Vm:
        """Return the edited VM, provided that the record has not changed since admission."""
        if current != before or self._tasks.busy(current.id):
            raise _ConcurrentEditError
        if self._power.state(current.id).has_qemu and needs_restart(before, after):
            return after.model_copy(update={"restart_needed": True})
        return after

    async def pause(self, request: OfVm) -> responses.Vm:
        await self._commands.pause(request)
        return await self.view(request.vm)

    async def resume(self, request: OfVm) -> responses.Vm:
        await self._commands.resume(request)
        return await self.view(request.vm)

    def _check_no_active_task(self, vm: Vm) -> None:
        if busy := self._tasks.busy(vm.id):
            raise VmConflictError(
                f"cannot change {vm.name} now",
                why=f"the VM is busy with a task ({busy})",
                remedy="wait for the task, or cancel it: novacron task list",
            )
