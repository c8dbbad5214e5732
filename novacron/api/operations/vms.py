"""Operations on VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, operation
from novacron.orchestration.failover.component import VmFailover
from novacron.orchestration.images.component import VmImages
from novacron.orchestration.metrics.component import VmMetrics
from novacron.orchestration.migration.component import Migration
from novacron.orchestration.scheduler.component import Scheduling
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.images.requests import ChangeCdrom
    from novacron.orchestration.metrics.requests import ReadVmUsage
    from novacron.orchestration.migration.requests import MigrateVm
    from novacron.orchestration.requests import (
        CreateVm,
        DeleteVm,
        EditVm,
        Execute,
        OfVm,
        ReadLog,
        RestartVm,
        StopVm,
    )
    from novacron.orchestration.scheduler import requests as import_requests
    from novacron.orchestration.storage.requests import (
        AddDisk,
        ChangeFirmware,
        CloneVm,
        DeleteSnapshot,
        LimitDisk,
        MoveDisk,
        RemoveDisk,
        ResizeDisk,
        RestoreSnapshot,
        TakeSnapshot,
    )


class VmOperations(Group):
    orchestrated = True

    @operation("vm.list", "GET /vms", action="vm.read")
    async def list_vms(self, caller: Caller, request: Nothing) -> responses.VmList:
        """List this node's VMs, without their disks, NICs and snapshots."""
        return {"vms": list((await self._use(Vms)).vms.list())}  # type: ignore[arg-type]

    @operation("vm.read", "GET /vms/{vm}")
    async def view(self, caller: Caller, request: OfVm) -> responses.Vm:
        """Get one VM with its state, disks, NICs and snapshots."""
        vms = (await self._use(Vms)).vms
        failover = self._orchestration.feature(VmFailover).loaded
        stranded = await failover.stranded.view(request.vm) if failover else None
        return stranded or await vms.view(request.vm)  # type: ignore[return-value]

    @operation("vm.create", "POST /vms")
    async def create(self, caller: Caller, request: CreateVm) -> responses.TaskStarted:
        """Create and start a VM, on the best node unless one is given; the task's result is the VM.
        Refused at once if a name, image, port or size is unusable, or the host lacks memory."""
        scheduler = (await self._use(Scheduling)).scheduler
        return await scheduler.create(request, str(caller), caller.principal, here=caller.here)  # type: ignore[return-value]

    @operation("vm.import.plan", "POST /vms/import/plan", action="vm.create", dry_run="always")
    async def plan_import(
        self, caller: Caller, request: import_requests.PlanImport
    ) -> responses.ImportPlan:
        """Show the VM that an import from another hypervisor would create, and what it would lose."""
        return await (await self._use(Scheduling)).foreign_imports.plan(request)  # type: ignore[return-value]

    @operation("vm.edit", "PATCH /vms/{vm}")
    async def edit(self, caller: Caller, request: EditVm) -> responses.Vm:
        """Update the given settings of a VM. `restart_needed` shows whether a restart is required."""
        return await (await self._use(Scheduling)).scheduler.edit(request)  # type: ignore[return-value]

    @operation("vm.delete", "DELETE /vms/{vm}")
    async def delete(self, caller: Caller, request: DeleteVm) -> responses.TaskStarted:
        """Delete a VM with its disks and snapshots. A running VM requires `force`."""
        return self._task_response(await (await self._use(Vms)).vms.delete(request, str(caller)))

    @operation("vm.start", "POST /vms/{vm}/start")
    async def start(self, caller: Caller, request: OfVm) -> responses.TaskStarted:
        """Start a VM."""
        return self._task_response(
            await (await self._use(Vms)).commands.start(request, str(caller))
        )

    @operation("vm.stop", "POST /vms/{vm}/stop")
    async def stop(self, caller: Caller, request: StopVm) -> responses.TaskStarted:
        """Shut down the guest gracefully; with `force`, power off the VM immediately."""
        return self._task_response(await (await self._use(Vms)).commands.stop(request, str(caller)))

    @operation("vm.restart", "POST /vms/{vm}/restart")
    async def restart(self, caller: Caller, request: RestartVm) -> responses.TaskStarted:
        """Shut down a VM and start it again; with `force`, skip the graceful shutdown."""
        return self._task_response(
            await (await self._use(Vms)).commands.restart(request, str(caller))
        )

    @operation("vm.pause", "POST /vms/{vm}/pause")
    async def pause(self, caller: Caller, request: OfVm) -> responses.Vm:
        """Pause a VM's vCPUs. Its memory is preserved."""
        return await (await self._use(Vms)).vms.pause(request)  # type: ignore[return-value]

    @operation("vm.resume", "POST /vms/{vm}/resume")
    async def resume(self, caller: Caller, request: OfVm) -> responses.Vm:
        """Resume a paused VM."""
        return await (await self._use(Vms)).vms.resume(request)  # type: ignore[return-value]

    @operation("vm.snapshot", "POST /vms/{vm}/snapshots")
    async def snapshot(self, caller: Caller, request: TakeSnapshot) -> responses.TaskStarted:
        """Create a snapshot of a VM."""
        return self._task_response(
            await (await self._use(Storage)).snapshots.create(request, str(caller))
        )

    @operation("vm.restore", "POST /vms/{vm}/restore")
    async def restore(self, caller: Caller, request: RestoreSnapshot) -> responses.TaskStarted:
        """Restore a VM from a snapshot. Later writes go to the trash; see the result's `trash`."""
        return self._task_response(
            await (await self._use(Storage)).snapshots.restore(request, str(caller))
        )

    @operation("vm.snapshot.delete", "DELETE /vms/{vm}/snapshots/{snapshot}")
    async def delete_snapshot(
        self, caller: Caller, request: DeleteSnapshot
    ) -> responses.TaskStarted:
        """Delete a snapshot. The VM's current state is unchanged."""
        return self._task_response(
            await (await self._use(Storage)).snapshots.delete(request, str(caller))
        )

    @operation("vm.clone", "POST /vms/{vm}/clone")
    async def clone(self, caller: Caller, request: CloneVm) -> responses.TaskStarted:
        """Clone a VM or one of its snapshots. The task's result has the clone's `id` and `name`."""
        return self._task_response(
            await (await self._use(Storage)).clones.clone(request, str(caller))
        )

    @operation("vm.migrate", "POST /vms/{vm}/migrate")
    async def migrate(self, caller: Caller, request: MigrateVm) -> responses.TaskStarted:
        """Migrate a VM to another node of the cluster, live if it is running. The task's result has
        `seconds` and `downtime_seconds`."""
        return self._task_response(
            await (await self._use(Migration)).source.migrate(request, str(caller))
        )

    @operation(
        "vm.migrate.plan", "POST /vms/{vm}/migrate/plan", action="vm.migrate", dry_run="always"
    )
    async def plan_migration(self, caller: Caller, request: MigrateVm) -> responses.MovePlan:
        """Check whether a VM can migrate to a node, and estimate size and duration (dry run)."""
        return await (await self._use(Migration)).source.dry_run(request)  # type: ignore[return-value]

    @operation("vm.disk.add", "POST /vms/{vm}/disks")
    async def add_disk(self, caller: Caller, request: AddDisk) -> responses.TaskStarted:
        """Add an empty disk to a VM."""
        return self._task_response(await (await self._use(Storage)).disks.add(request, str(caller)))

    @operation("vm.disk.resize", "PATCH /vms/{vm}/disks/{disk}")
    async def resize_disk(self, caller: Caller, request: ResizeDisk) -> responses.TaskStarted:
        """Grow a VM's disk."""
        return self._task_response(
            await (await self._use(Storage)).disks.resize(request, str(caller))
        )

    @operation("vm.disk.move", "POST /vms/{vm}/disks/{disk}/move")
    async def move_disk(self, caller: Caller, request: MoveDisk) -> responses.TaskStarted:
        """Move a VM's disk to another storage pool, also while the VM runs."""
        return self._task_response(
            await (await self._use(Storage)).disk_moves.move(request, str(caller))
        )

    @operation("vm.disk.limit", "PATCH /vms/{vm}/disks/{disk}/limits")
    async def limit_disk(self, caller: Caller, request: LimitDisk) -> responses.TaskStarted:
        """Limit the IOPS and bandwidth of a VM's disk, at once if the VM runs."""
        return self._task_response(
            await (await self._use(Storage)).disks.limit(request, str(caller))
        )

    @operation("vm.disk.remove", "DELETE /vms/{vm}/disks/{disk}")
    async def remove_disk(self, caller: Caller, request: RemoveDisk) -> responses.TaskStarted:
        """Remove a disk from a VM. Its content goes to the trash; see the result's `trash`."""
        return self._task_response(
            await (await self._use(Storage)).disks.remove(request, str(caller))
        )

    @operation("vm.cdrom.change", "POST /vms/{vm}/cdroms/{drive}")
    async def change_cdrom(self, caller: Caller, request: ChangeCdrom) -> responses.TaskStarted:
        """Insert or eject an ISO, also while the VM runs. A stopped VM gets a drive that it lacks."""
        return self._task_response(
            await (await self._use(VmImages)).cdroms.change(request, str(caller))
        )

    @operation("vm.firmware.change", "POST /vms/{vm}/firmware")
    async def change_firmware(
        self, caller: Caller, request: ChangeFirmware
    ) -> responses.TaskStarted:
        """Change the firmware or Secure Boot of a stopped VM, or renew its keys. The earlier firmware
        and UEFI variables go to the trash; see the result's `trash`."""
        return self._task_response(
            await (await self._use(Storage)).firmware.change(request, str(caller))
        )

    @operation("vm.exec", "POST /vms/{vm}/exec", lasts="timeout")
    async def execute(self, caller: Caller, request: Execute) -> responses.Executed:
        """Run a command in the guest through the guest agent and return its output."""
        return await (await self._use(Vms)).access.execute(request)  # type: ignore[return-value]

    @operation("vm.log", "GET /vms/{vm}/log")
    async def log(self, caller: Caller, request: ReadLog) -> responses.ConsoleLog:
        """Get the tail of a VM's serial console log."""
        return await (await self._use(Vms)).access.log(request)  # type: ignore[return-value]

    @operation("vm.cloud_init", "GET /vms/{vm}/cloud-init")
    async def cloud_init(self, caller: Caller, request: OfVm) -> responses.CloudInit:
        """Get a VM's SSH keys and user data, which may hold secrets."""
        return (await self._use(Vms)).vms.cloud_init(request)  # type: ignore[return-value]

    @operation("vm.usage", "GET /vms/{vm}/usage", action="vm.read")
    async def usage(self, caller: Caller, request: ReadVmUsage) -> responses.UsageHistory:
        """Get a VM's CPU, memory, disk and network usage history on this node."""
        vm = await (await self._use(Vms)).vms.view(request.vm)
        return (await self._use(VmMetrics)).usage.view(request.span, vm["id"])  # type: ignore[return-value]
